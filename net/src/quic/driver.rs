//! The task that sends a connection's packets and serves its timers.
//!
//! It sends *trains*: datagrams of equal length that the kernel takes in one system call (GSO). Most
//! of the kernel's cost, on both ends, is per train.

use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Instant;

use millrace_runtime::now;
use millrace_wire::MAX_TRAIN_LEN;
use quinn::AsyncTimer;
use quinn_proto::{ConnectionHandle, Transmit};

use super::connection::State;
use super::endpoint::{Endpoint, datagrams};
use crate::runtime::{ShardTimer, Writability};

/// The bytes after which the task lets the shard's other tasks run.
const SENT_PER_POLL: usize = 2 * MAX_TRAIN_LEN;

struct Driver {
    endpoint: Endpoint,
    handle: ConnectionHandle,
    state: Rc<State>,
    timer: ShardTimer,
    writability: Writability,
    /// A train that waits for its turn or for room in the socket. quinn counts it as sent, so
    /// dropping it would look like congestion.
    unsent: Option<(Transmit, Vec<u8>)>,
}

/// Runs until the connection is closed and its peer has had time to notice.
pub(super) async fn run(endpoint: Endpoint, handle: ConnectionHandle, state: Rc<State>) {
    let mut driver = Driver {
        endpoint,
        handle,
        state,
        timer: ShardTimer::new(now()),
        writability: Writability::default(),
        unsent: None,
    };
    poll_fn(|cx| driver.poll(cx)).await;
}

impl Driver {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let now = now();
        if self.deadline().is_some_and(|at| at <= now) {
            self.state.proto().handle_timeout(now);
        }
        let mut has_more = self.send(now, cx);
        has_more |= self.inform_endpoint();
        self.state.wake_waiters();
        if self.state.proto().is_drained() {
            return Poll::Ready(());
        }
        if let Some(at) = self.deadline() {
            Pin::new(&mut self.timer).reset(at);
            has_more |= Pin::new(&mut self.timer).poll(cx).is_ready();
        }
        self.state.driver.set(Some(cx.waker().clone()));
        if has_more {
            self.state.wake_driver();
        }
        Poll::Pending
    }

    fn deadline(&self) -> Option<Instant> {
        self.state.proto().poll_timeout()
    }

    /// Returns whether there may be more to send at once.
    fn send(&mut self, now: Instant, cx: &mut Context<'_>) -> bool {
        let (socket, mut proto) = (self.endpoint.socket(), self.state.proto());
        let (mut buffer, mut sent) = (self.endpoint.send_buffer(), 0);
        while sent < SENT_PER_POLL {
            let transmit = if let Some((transmit, bytes)) = self.unsent.take() {
                *buffer = bytes;
                transmit
            } else {
                let count = MAX_TRAIN_LEN / usize::from(proto.current_mtu());
                buffer.clear();
                match proto.poll_transmit(now, count.min(socket.max_segments()), &mut buffer) {
                    Some(transmit) => transmit,
                    None => return false,
                }
            };
            let is_admitted = socket.poll_writable(&mut self.writability, cx).is_ready();
            if !is_admitted || socket.send_in_turn(&datagrams(&transmit, &buffer)).is_err() {
                self.unsent = Some((transmit, std::mem::take(&mut buffer)));
                // After a failed send, the next poll starts the wait for room.
                return is_admitted;
            }
            sent += transmit.size;
        }
        true
    }

    /// Tells the endpoint about new and retired connection IDs, and about the connection's end.
    /// Returns whether it has responded.
    fn inform_endpoint(&self) -> bool {
        let (mut proto, mut has_response) = (self.state.proto(), false);
        while let Some(event) = proto.poll_endpoint_events() {
            if let Some(response) = self.endpoint.handle_event(self.handle, event) {
                proto.handle_event(response);
                has_response = true;
            }
        }
        has_response
    }
}
