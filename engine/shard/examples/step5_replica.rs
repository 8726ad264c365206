//! Step 5 of `docs/engine`: a replica.
//!
//! A follower connects to a leader over QUIC, and each has its own log and shard. The leader sends
//! its pages by reference while it writes them, and the follower reports what it has made durable.
//! A record is committed when both have it. Elections, epochs and truncation are left out; the
//! `millrace-replication` crate has them. Both logs are on one disk here, so their writes compete.
//!
//! ```sh
//! cargo run --release -p millrace-shard --example step5_replica [RECORDS]
//! ```

#![allow(clippy::print_stdout, reason = "that is what it shows")]

mod support;

use std::cell::Cell;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::Offset;
use millrace_net::transport::{RecvStream, SendStream};
use millrace_shard::notice::Notify;
use millrace_shard::pages::Frames;
use millrace_shard::pages::local_page::share;
use support::histogram::measure;
use support::log::{DurableLog, frame, read_back};
use support::quic::{self, FrameStream, Listener, Server};
use support::{IN_FLIGHT, Result, Setup};

/// The most bytes that the leader reads at once.
const RUN_LEN: usize = 256 << 10;

fn main() -> Result {
    let setup = Setup::new(5_000)?;
    let (listener, server) = quic::bind(&setup)?;
    let leader = setup.start_shard(0, |setup| lead(setup, listener))?;
    let follower = setup.start_shard(1, |setup| follow(setup, server))?;
    leader.join()?;
    follower.join()?;
    let original = read_back(&setup, "leader", IN_FLIGHT.len())?;
    let copy = read_back(&setup, "follower", IN_FLIGHT.len())?;
    assert!(original == copy, "the replicas have the same frames");
    println!("\nboth replicas have the same {} bytes", copy.len());
    Ok(())
}

/// The leader, with its producers.
async fn lead(setup: Setup, listener: Listener) -> Result {
    let log = DurableLog::open(setup.path("leader")).await?;
    // Frames may be sent as soon as their write starts, so that the two disks work at once.
    log.log.stream_writes(true);
    let (endpoint, connection) = listener.accept().await?;
    let (mut send, mut receive) = connection.accept_bi().await?;

    // The follower's first report says where its log ends. It never asks again.
    let start = next_report(&mut receive).await?;
    let (follower_end, progress) = (Cell::new(start), Notify::default());
    let receiving = async {
        loop {
            follower_end.set(next_report(&mut receive).await?);
            progress.notify();
        }
    };

    // The high watermark is the lower of the two durable ends. This waits for it, as `acks=all` does.
    let commit_one = async |number| {
        let end = log.append(&[frame(number)?])?.next_offset;
        log.durable(end).await?;
        while follower_end.get() < end {
            progress.notified().await;
        }
        Ok(())
    };
    let measuring = async {
        for in_flight in IN_FLIGHT {
            measure("on two replicas", setup.records, in_flight, &commit_one).await?;
        }
        Ok(())
    };

    let sending = send_frames(&log, start, &mut send);
    or(or(receiving, measuring), sending).await?;
    send.finish()?;
    // The follower ends its half of the stream when it has seen the end of this one.
    while receive.read_chunk(usize::MAX).await?.is_some() {}
    endpoint.shut_down("done", Duration::from_secs(1)).await;
    Ok(())
}

/// Pushes all frames from `next` on. Returns only after an error.
async fn send_frames(log: &DurableLog, mut next: Offset, send: &mut SendStream) -> Result {
    loop {
        let changed = log.log.changed();
        let end = log.log.ends().streamable;
        let runs = log.log.read_for_replica(next, RUN_LEN, end).await?;
        if runs.is_empty() {
            changed.await;
        }
        for run in runs {
            next = run.next;
            // quinn gets a reference to the page that the disk is writing.
            send.write_chunk(share(Frames(run))).await?;
        }
    }
}

async fn next_report(receive: &mut RecvStream) -> Result<Offset> {
    let bytes = quic::read_array(receive).await?;
    let bytes = bytes.ok_or("the follower has ended its stream")?;
    Ok(Offset(u64::from_le_bytes(bytes)))
}

/// The follower.
async fn follow(setup: Setup, leader: Server) -> Result {
    let log = DurableLog::open(setup.path("follower")).await?;
    let connection = leader.connect().await?;
    let (mut send, receive) = connection.open_bi().await?;

    // The frames are validated and stored as they are, with the leader's offsets and checksums.
    let storing = async {
        let mut frames = FrameStream::new(receive);
        while let Some(frame) = frames.receive().await? {
            log.append_replica(frame)?;
        }
        Result::Ok(())
    };
    let reporting = async {
        loop {
            let end = log.log.durable_end();
            send.write_chunk(end.0.to_le_bytes().to_vec().into())
                .await?;
            log.durable(end.plus(1)).await?;
        }
    };

    or(storing, reporting).await?;
    send.finish()?;
    connection.closed().await;
    Ok(())
}
