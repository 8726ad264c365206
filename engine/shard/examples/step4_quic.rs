//! Step 4 of `docs/engine`: a durable log behind a QUIC stream.
//!
//! The server and the client each run on a shard. The client sends frames in their on-disk format,
//! and the server answers each with an acknowledgement of 32 bytes once it is durable. This is the
//! native produce stream without its opening message, limits and channels. `support/quic.rs` starts
//! quinn on the shards.
//!
//! ```sh
//! cargo run --release -p millrace-shard --example step4_quic [RECORDS]
//! ```

mod support;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::Offset;
use millrace_shard::notice::Notify;
use millrace_storage::Appended;
use millrace_wire::{ACK_LEN, Ack, AckBatch};
use support::histogram::measure;
use support::log::{DurableLog, frame, read_back};
use support::quic::{self, FrameStream, Listener, Server};
use support::{IN_FLIGHT, Result, Setup};

fn main() -> Result {
    let setup = Setup::new(5_000)?;
    let (listener, server) = quic::bind(&setup)?;
    let serving = setup.start_shard(0, |setup| serve(setup, listener))?;
    let producing = setup.start_shard(1, |setup| produce(setup, server))?;
    producing.join()?;
    serving.join()?;
    read_back(&setup, "data", IN_FLIGHT.len())?;
    Ok(())
}

/// The server: appends the frames of one stream, and acknowledges them in order.
async fn serve(setup: Setup, listener: Listener) -> Result {
    let log = DurableLog::open(setup.path("data")).await?;
    let (endpoint, connection) = listener.accept().await?;
    let (mut send, receive) = connection.accept_bi().await?;
    let unacknowledged = RefCell::new(VecDeque::<Appended>::new());

    // The reader never waits for the disk, so the frames of one stream can share a write.
    let reading = async {
        let mut frames = FrameStream::new(receive);
        while let Some(frame) = frames.receive().await? {
            unacknowledged.borrow_mut().push_back(log.append(&frame)?);
        }
        Result::Ok(())
    };

    // All frames that a disk write has made durable are acknowledged with one network write.
    let acknowledging = async {
        let (mut acks, mut end) = (AckBatch::default(), Offset::ZERO);
        loop {
            log.durable(end.plus(1)).await?;
            end = log.log.durable_end();
            let is_durable = |frame: &mut Appended| frame.next_offset <= end;
            while let Some(frame) = unacknowledged.borrow_mut().pop_front_if(is_durable) {
                let (offset, time) = (frame.base_offset, frame.append_timestamp);
                acks.push(&Ack::appended(offset, time, log.log.log_start()));
            }
            send.write_chunk(acks.take()).await?;
        }
    };

    // The client ends its stream only after its last acknowledgement.
    or(reading, acknowledging).await?;
    endpoint.shut_down("done", Duration::from_secs(1)).await;
    Ok(())
}

/// The client: several producers share one stream.
async fn produce(setup: Setup, server: Server) -> Result {
    let connection = server.connect().await?;
    let (mut send, mut receive) = connection.open_bi().await?;
    let (outbox, frames) = flume::unbounded();
    let (sent, acknowledged, progress) = (Cell::new(0), Cell::new(0), Notify::default());

    let produce_one = async |number| -> Result {
        let position = sent.replace(sent.get() + 1);
        outbox.send(frame(number)?)?;
        while acknowledged.get() <= position {
            progress.notified().await;
        }
        Ok(())
    };
    let measuring = async {
        for in_flight in IN_FLIGHT {
            measure("over QUIC", setup.records, in_flight, &produce_one).await?;
        }
        Result::Ok(())
    };

    // quinn keeps each frame by reference until the server has confirmed its packets.
    let sending = async {
        while let Ok(frame) = frames.recv_async().await {
            send.write_chunk(frame).await?;
        }
        Result::Ok(())
    };
    let receiving = async {
        while let Some(bytes) = quic::read_array::<ACK_LEN>(&mut receive).await? {
            let expected = Offset(acknowledged.replace(acknowledged.get() + 1));
            assert_eq!(Ack::from_bytes(&bytes).base_offset, expected);
            progress.notify();
        }
        Result::<()>::Err("the server has ended the stream".into())
    };

    or(measuring, or(sending, receiving)).await?;
    send.finish()?;
    connection.closed().await;
    Ok(())
}
