//! One direction of a connection's stream.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;

use super::connection::{CloseReason, Connection};
use crate::simulated::counts::{Cost, count, count_many, uncounted};

/// Maximum bytes sent but not yet read.
const WINDOW: usize = 1 << 20;

/// Maximum bytes per part.
const PART_LEN: usize = 64 << 10;

/// The reason why a stream can no longer be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamWriteError {
    /// The peer stopped the stream with this code.
    Stopped(u64),
    /// The connection is lost.
    Lost(CloseReason),
    /// This end finished or reset the stream.
    Closed,
}

/// The reason why a stream can no longer be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamReadError {
    /// The peer reset the stream with this code.
    Reset(u64),
    /// The connection is lost.
    Lost(CloseReason),
}

/// A part of a stream.
enum Part {
    Bytes(Bytes),
    End,
}

/// The shared state of one direction of a stream.
#[derive(Default)]
pub(super) struct Pipe(Mutex<State>);

#[derive(Default)]
struct State {
    /// The number of parts sent.
    sent: u64,
    /// Bytes sent that the sender does not know to have been read.
    unread: usize,
    /// Whether the sender has ended the stream.
    is_ended: bool,
    /// Whether the sender knows that all data has arrived.
    is_received: bool,
    stopped: Option<u64>,
    /// Tasks that wait for the peer to read or to receive all data.
    senders: Vec<Waker>,

    /// Parts that have arrived, possibly out of order. `next` is the first unread part.
    arrived: BTreeMap<u64, Part>,
    next: u64,
    /// The number of parts that have arrived. `end` is the number of the final part.
    count: u64,
    end: Option<u64>,
    /// Bytes read since the last window update.
    unreported: usize,
    reset: Option<u64>,
    receivers: Vec<Waker>,
}

fn wait(waiting: &mut Vec<Waker>, cx: &Context<'_>) {
    if !waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
        waiting.push(cx.waker().clone());
    }
}

impl Pipe {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes all senders and receivers.
    pub(super) fn wake_all(&self) {
        self.change(|state| {
            let mut wakers = std::mem::take(&mut state.senders);
            wakers.append(&mut state.receivers);
            wakers
        });
    }

    /// Changes the state, then calls the returned wakers after releasing the lock.
    fn change(&self, change: impl FnOnce(&mut State) -> Vec<Waker>) {
        let woken = change(&mut self.state());
        woken.into_iter().for_each(Waker::wake);
    }

    /// Stores a part and returns whether the stream is now complete.
    fn arrive(&self, number: u64, part: Part) -> bool {
        let mut is_complete = false;
        self.change(|state| {
            if let Part::End = part {
                state.end = Some(number);
            }
            state.arrived.insert(number, part);
            state.count += 1;
            is_complete = state.end.is_some_and(|end| state.count > end);
            std::mem::take(&mut state.receivers)
        });
        is_complete
    }

    fn notify_sender(&self, update: impl FnOnce(&mut State)) {
        self.change(|state| {
            update(state);
            std::mem::take(&mut state.senders)
        });
    }
}

/// The sending half of a stream.
pub struct Outgoing {
    pipe: Arc<Pipe>,
    connection: Connection,
    /// Whether the stream has been announced to the peer.
    is_announced: AtomicBool,
    /// The opposite direction, which the announcement includes.
    reverse: Arc<Pipe>,
}

impl Outgoing {
    pub(super) fn new(
        connection: Connection,
        pipe: Arc<Pipe>,
        reverse: Arc<Pipe>,
        is_announced: bool,
    ) -> Self {
        Self {
            pipe,
            connection,
            is_announced: AtomicBool::new(is_announced),
            reverse,
        }
    }

    /// Returns the stream's connection.
    #[must_use]
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    fn check(&self, state: &State) -> Result<(), StreamWriteError> {
        match (state.stopped, self.connection.close_reason()) {
            (Some(code), _) => Err(StreamWriteError::Stopped(code)),
            (None, Some(lost)) => Err(StreamWriteError::Lost(lost)),
            (None, None) if state.is_ended => Err(StreamWriteError::Closed),
            (None, None) => Ok(()),
        }
    }

    /// Sends as much of `bytes` as the window allows and returns the number of bytes sent.
    ///
    /// # Errors
    /// The stream is stopped or closed, or the connection is lost.
    pub fn try_write(&self, bytes: &[u8]) -> Result<usize, StreamWriteError> {
        count(Cost::Send);
        uncounted(|| self.send_bytes(bytes)).inspect(|len| count_many(Cost::SentByte, *len))
    }

    fn send_bytes(&self, bytes: &[u8]) -> Result<usize, StreamWriteError> {
        let (mut written, mut parts) = (0, Vec::new());
        {
            let mut state = self.pipe.state();
            self.check(&state)?;
            let available = WINDOW - state.unread;
            for part in bytes[..available.min(bytes.len())].chunks(PART_LEN) {
                parts.push((state.sent, Bytes::copy_from_slice(part)));
                state.sent += 1;
                written += part.len();
            }
            state.unread += written;
        }
        for (number, part) in parts {
            self.send(number, Part::Bytes(part));
        }
        Ok(written)
    }

    /// Waits until the window has room or a write would fail.
    pub async fn writable(&self) {
        poll_fn(|cx| {
            let mut state = self.pipe.state();
            if state.unread < WINDOW || self.check(&state).is_err() {
                return Poll::Ready(());
            }
            wait(&mut state.senders, cx);
            Poll::Pending
        })
        .await;
    }

    /// Sends all of `bytes`.
    ///
    /// # Errors
    /// The stream is stopped or closed, or the connection is lost.
    pub async fn write(&self, mut bytes: &[u8]) -> Result<(), StreamWriteError> {
        while !bytes.is_empty() {
            let written = self.try_write(bytes)?;
            bytes = &bytes[written..];
            if !bytes.is_empty() {
                self.writable().await;
            }
        }
        Ok(())
    }

    fn send(&self, number: u64, part: Part) {
        if !self.is_announced.swap(true, Relaxed) {
            let other = (Arc::clone(&self.pipe), Arc::clone(&self.reverse));
            self.connection.announce(other);
        }
        let (pipe, return_path) = (Arc::clone(&self.pipe), self.connection.return_path());
        self.connection.transmit(move |shared| {
            if pipe.arrive(number, part) {
                return_path.transmit(shared, move |_| {
                    pipe.notify_sender(|state| state.is_received = true)
                });
            }
        });
    }

    /// Ends the stream after the data written so far. Returns false if it was no longer writable.
    pub fn finish(&self) -> bool {
        let number = {
            let mut state = self.pipe.state();
            if self.check(&state).is_err() {
                return false;
            }
            state.is_ended = true;
            state.sent
        };
        self.send(number, Part::End);
        true
    }

    /// Aborts the stream and discards unread data. Returns whether it was still open.
    pub fn reset(&self, code: u64) -> bool {
        let was_open = {
            let mut state = self.pipe.state();
            let is_open = self.check(&state).is_ok() || state.is_ended && !state.is_received;
            state.is_ended = true;
            is_open
        };
        if was_open {
            let pipe = Arc::clone(&self.pipe);
            self.connection.transmit(move |_| {
                pipe.change(|state| {
                    state.reset = Some(code);
                    std::mem::take(&mut state.receivers)
                });
            });
        }
        was_open
    }

    /// Waits until the peer has received all data (`None`) or has stopped the stream with a code.
    ///
    /// # Errors
    /// The connection is lost.
    pub fn stopped(&self) -> impl Future<Output = Result<Option<u64>, CloseReason>> + use<> {
        let (pipe, connection) = (Arc::clone(&self.pipe), self.connection.clone());
        poll_fn(move |cx| {
            let mut state = pipe.state();
            if state.stopped.is_some() || state.is_received {
                return Poll::Ready(Ok(state.stopped));
            }
            if let Some(lost) = connection.close_reason() {
                return Poll::Ready(Err(lost));
            }
            wait(&mut state.senders, cx);
            Poll::Pending
        })
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        self.finish();
    }
}

/// The receiving half of a stream.
pub struct Incoming {
    pipe: Arc<Pipe>,
    connection: Connection,
}

impl Incoming {
    pub(super) fn new(connection: Connection, pipe: Arc<Pipe>) -> Self {
        Self { pipe, connection }
    }

    /// Returns up to `len` bytes, or `None` if none are available yet. Empty bytes mean the end of
    /// the stream.
    ///
    /// # Errors
    /// The stream was reset, or the connection is lost.
    pub fn try_read(&self, len: usize) -> Result<Option<Bytes>, StreamReadError> {
        let mut state = self.pipe.state();
        if let Some(code) = state.reset {
            return Err(StreamReadError::Reset(code));
        }
        let next = state.next;
        let bytes = match state.arrived.get_mut(&next) {
            Some(Part::End) => return Ok(Some(Bytes::new())),
            Some(Part::Bytes(bytes)) => {
                let read = bytes.split_to(len.min(bytes.len()));
                if bytes.is_empty() {
                    state.arrived.remove(&next);
                    state.next += 1;
                }
                read
            }
            None => {
                return match self.connection.close_reason() {
                    Some(lost) => Err(StreamReadError::Lost(lost)),
                    None => Ok(None),
                };
            }
        };
        state.unreported += bytes.len();
        if state.unreported >= WINDOW / 4 {
            let read = std::mem::take(&mut state.unreported);
            let pipe = Arc::clone(&self.pipe);
            drop(state);
            self.connection.transmit(move |_| {
                pipe.notify_sender(|state| state.unread -= read);
            });
        }
        Ok(Some(bytes))
    }

    /// Waits until data, the end of the stream or an error is available.
    pub async fn readable(&self) {
        poll_fn(|cx| {
            let mut state = self.pipe.state();
            let is_ready = state.reset.is_some()
                || state.arrived.contains_key(&state.next)
                || self.connection.close_reason().is_some();
            if is_ready {
                return Poll::Ready(());
            }
            wait(&mut state.receivers, cx);
            Poll::Pending
        })
        .await;
    }

    /// Reads up to `len` bytes, or returns `None` at the end of the stream.
    ///
    /// # Errors
    /// The stream was reset, or the connection is lost.
    pub async fn read(&self, len: usize) -> Result<Option<Bytes>, StreamReadError> {
        loop {
            match self.try_read(len)? {
                Some(bytes) if bytes.is_empty() => return Ok(None),
                Some(bytes) => return Ok(Some(bytes)),
                None => self.readable().await,
            }
        }
    }

    /// Asks the peer to stop sending, with an error code.
    pub fn stop(&self, code: u64) {
        let pipe = Arc::clone(&self.pipe);
        self.connection.transmit(move |_| {
            pipe.notify_sender(|state| {
                if !state.is_received {
                    state.stopped = state.stopped.or(Some(code));
                }
            });
        });
    }

    fn is_at_end(&self) -> bool {
        let state = self.pipe.state();
        state.reset.is_some() || matches!(state.arrived.get(&state.next), Some(Part::End))
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        if !self.is_at_end() {
            self.stop(0);
        }
    }
}

impl std::fmt::Debug for Outgoing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Outgoing").field(&self.connection).finish()
    }
}

impl std::fmt::Debug for Incoming {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Incoming").field(&self.connection).finish()
    }
}
