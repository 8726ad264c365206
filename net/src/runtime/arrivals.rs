//! Finds when the data of a QUIC stream reached the machine.
//!
//! quinn does not report which datagram carried a chunk. A chunk is therefore matched with the
//! oldest recent datagram of its peer that is large enough and not yet matched. Datagrams expire
//! when the socket has been empty, so data that waited in quinn for longer has no arrival time.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Instant;

use quinn::udp::RecvMeta;

/// Peers are spread over this many queues by their port, which keeps searches short.
const QUEUES: usize = 31;

/// Maximum messages in a queue: as many as the socket reads in one turn.
const MAX_QUEUED: usize = 512;

/// Turns for which a message is kept. Its stream's task may yield before it reads.
const RETAINED_TURNS: u64 = 3;

/// The minimum size of a packet's header and tag and of a stream frame's header.
const OVERHEAD: usize = 28;

/// A smaller payload or remainder is taken for acknowledgements.
const MIN_PAYLOAD: usize = 32;

/// A larger chunk may have been joined from several datagrams.
const MAX_MATCH: usize = 1024;

struct Message {
    peer: SocketAddr,
    arrival: Instant,
    turn: u64,
    unmatched: usize,
}

thread_local! {
    static TURN: Cell<u64> = const { Cell::new(0) };
    static MESSAGES: RefCell<[VecDeque<Message>; QUEUES]> = RefCell::default();
}

/// Returns when a chunk of `len` bytes that was just read from a stream of `peer` arrived.
#[must_use]
pub fn chunk_arrival(peer: SocketAddr, len: usize) -> Option<Instant> {
    with_queue(peer, |queue| {
        let matches = |it: &Message| it.unmatched >= len.min(MAX_MATCH) && it.peer == peer;
        let at = queue.iter().position(matches)?;
        let message = &mut queue[at];
        let arrival = message.arrival;
        message.unmatched = message.unmatched.saturating_sub(len);
        if message.unmatched < MIN_PAYLOAD {
            queue.remove(at);
        }
        Some(arrival)
    })
}

pub(super) fn record(meta: &RecvMeta, arrival: Instant) {
    let unmatched = meta
        .len
        .saturating_sub(OVERHEAD * super::socket::segments(meta));
    if unmatched < MIN_PAYLOAD {
        return;
    }
    with_queue(meta.addr, |queue| {
        if queue.len() == MAX_QUEUED {
            queue.pop_front();
        }
        queue.push_back(Message {
            peer: meta.addr,
            arrival,
            turn: TURN.get(),
            unmatched,
        });
    });
}

/// Records that the socket yields to other tasks.
pub(super) fn next_turn() {
    TURN.set(TURN.get() + 1);
}

/// Forgets all messages.
pub(super) fn expire() {
    TURN.set(TURN.get() + RETAINED_TURNS);
}

fn with_queue<T>(peer: SocketAddr, work: impl FnOnce(&mut VecDeque<Message>) -> T) -> T {
    MESSAGES.with_borrow_mut(|queues| {
        let queue = &mut queues[usize::from(peer.port()) % QUEUES];
        while queue
            .front()
            .is_some_and(|it| it.turn + RETAINED_TURNS <= TURN.get())
        {
            queue.pop_front();
        }
        work(queue)
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn chunks_match_the_data_of_their_peer_in_order() {
        let [peer, other] = [1, 2].map(|host| SocketAddr::from(([127, 0, 0, host], 9)));
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        for (ms, (addr, len)) in (0..).zip([(peer, 40), (other, 240), (peer, 440), (peer, 240)]) {
            record(
                &RecvMeta {
                    addr,
                    len,
                    stride: len,
                    ..RecvMeta::default()
                },
                at(ms),
            );
        }
        let arrivals = [200; 4].map(|len| chunk_arrival(peer, len));
        assert_eq!(arrivals, [Some(at(2)), Some(at(2)), Some(at(3)), None]);
        expire();
        assert_eq!(chunk_arrival(other, 200), None);
    }
}
