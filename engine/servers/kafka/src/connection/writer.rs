//! Writes responses in order, combining all ready ones into one write.

use std::io;
use std::rc::Rc;

use bytes::BytesMut;
use futures_lite::future::or;
use millrace_net::Rope;
use millrace_shard::metrics::Counter;
use millrace_shard::stall::{HeldMemory, PROGRESS_BYTES};

use super::{Connection, EncodedResponse, MAX_IN_FLIGHT, MAX_UNWRITTEN};

/// Writes until the lane is closed and empty, or the connection is broken.
pub(super) async fn run(connection: &Rc<Connection>) {
    let mut responses = Vec::new();
    let mut rope = Rope::default();
    while connection.responses.settled().await {
        connection
            .responses
            .take_settled(&mut responses, MAX_IN_FLIGHT);
        let fetches = gather(&mut responses, &mut rope);
        connection.is_writing.set(true);
        let metrics = connection.shard.metrics();
        let len = rope.len();
        metrics.add(Counter::KafkaBytesOut, len as u64);
        if let Err(error) = write(connection, &mut rope).await {
            let peer = connection.socket.peer();
            millrace_log::debug!(%peer, %error, "closed a Kafka connection");
            return;
        }
        connection.is_writing.set(false);
        connection.fetches.set(connection.fetches.get() - fetches);
        let unwritten = connection.unwritten.get();
        connection.set_unwritten(unwritten - len);
        if fetches > 0 || unwritten >= MAX_UNWRITTEN {
            connection.freed.notify();
        }
    }
}

/// Moves responses to `rope`, and returns the number of Fetch responses among them.
fn gather(responses: &mut Vec<EncodedResponse>, rope: &mut Rope) -> usize {
    let (mut joined, mut fetches) = (BytesMut::new(), 0);
    for reply in responses.drain(..) {
        match reply {
            // This copies only responses that are not adjacent in memory.
            EncodedResponse::Produce(response) => joined.unsplit(response),
            EncodedResponse::Other { chunks, is_fetch } => {
                rope.push(std::mem::take(&mut joined).freeze());
                rope.extend(chunks);
                fetches += usize::from(is_fetch);
            }
        }
    }
    rope.push(joined.freeze());
    fetches
}

async fn write(connection: &Connection, rope: &mut Rope) -> io::Result<()> {
    if connection.socket.try_write_all(rope)? {
        return Ok(());
    }
    let watch = connection.shard.stalls().watch();
    while !rope.is_empty() {
        watch.begin(millrace_runtime::now());
        watch.set_memory(HeldMemory::Unbudgeted(rope.len()));
        let writing = connection.socket.write(rope, PROGRESS_BYTES);
        let stalled = async {
            watch.stalled().await;
            Err(io::ErrorKind::TimedOut.into())
        };
        or(writing, stalled).await?;
    }
    Ok(())
}
