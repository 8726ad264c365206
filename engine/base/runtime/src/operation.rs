//! A shard's I/O operations and the futures that wait for them.

use std::any::Any;
use std::ffi::{c_char, c_int, c_short};
use std::io;
use std::os::fd::{FromRawFd as _, OwnedFd, RawFd};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use slab::Slab;

use crate::shard_runtime::{ShardRuntime, current};

/// An I/O request. Its descriptors and pointers stay valid until the operation completes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Request {
    Poll {
        descriptor: RawFd,
        events: c_short,
    },
    Read {
        file: RawFd,
        buffer: *mut u8,
        len: u32,
        at: u64,
    },
    Write {
        file: RawFd,
        from: *const u8,
        len: u32,
        at: u64,
    },
    /// Makes data durable, and with `with_metadata` the remaining metadata too.
    Sync {
        file: RawFd,
        with_metadata: bool,
    },
    /// Reserves space without changing a file's length.
    Allocate {
        file: RawFd,
        len: u64,
    },
    Open {
        path: *const c_char,
        flags: c_int,
    },
}

/// Operations that are in progress, or complete but not yet collected.
#[derive(Default)]
pub(crate) struct Operations {
    table: Slab<Operation>,
    /// The number of incomplete operations on files, including abandoned ones.
    file_operations: usize,
}

struct Operation {
    waker: Option<Waker>,
    result: Option<i32>,
    /// Whether the waiting future has been dropped.
    is_abandoned: bool,
    /// The buffer and the file handle, kept alive for the kernel.
    memory: Option<Box<dyn Any>>,
    /// Whether the result is a descriptor that has not been claimed yet.
    returns_descriptor: bool,
    /// False for a wait for readiness.
    is_on_file: bool,
}

impl Operation {
    /// Returns the descriptor that the operation opened, if the caller never claimed it.
    fn orphan(&self) -> Option<OwnedFd> {
        let descriptor = self
            .result
            .filter(|result| self.returns_descriptor && *result >= 0)?;
        // SAFETY: the descriptor was opened for this operation and has not been claimed.
        Some(unsafe { OwnedFd::from_raw_fd(descriptor) })
    }
}

impl Operations {
    fn insert(&mut self, operation: Operation) -> usize {
        self.file_operations += usize::from(operation.is_on_file);
        self.table.insert(operation)
    }

    /// Records the result of an operation and returns the waker to notify.
    pub(crate) fn complete(&mut self, key: usize, result: i32) -> CompletedOperation {
        let Some(operation) = self.table.get_mut(key) else {
            return CompletedOperation::default();
        };
        if operation.result.replace(result).is_none() && operation.is_on_file {
            self.file_operations -= 1;
        }
        if operation.is_abandoned {
            let removed = self.table.remove(key);
            return CompletedOperation {
                waker: None,
                _orphan: removed.orphan(),
                _memory: removed.memory,
            };
        }
        CompletedOperation {
            waker: operation.waker.take(),
            ..CompletedOperation::default()
        }
    }

    pub(crate) fn has_file_operation_in_flight(&self) -> bool {
        self.file_operations > 0
    }

    /// Returns whether any incomplete operation holds a buffer.
    pub(crate) fn holds_buffers(&self) -> bool {
        let mut operations = self.table.iter().map(|(_, operation)| operation);
        operations.any(|operation| operation.memory.is_some() && operation.result.is_none())
    }
}

/// The waker of a completed operation, or the resources of an abandoned one. Drop it only when no
/// runtime state is borrowed, because that may close a file.
#[derive(Default)]
pub(crate) struct CompletedOperation {
    pub(crate) waker: Option<Waker>,
    _memory: Option<Box<dyn Any>>,
    _orphan: Option<OwnedFd>,
}

/// A handle that waits for an operation.
pub(crate) struct OperationHandle {
    runtime: Rc<ShardRuntime>,
    key: usize,
    /// The polled descriptor, if this is a readiness wait. Such a wait is cancelled on drop.
    polled: Option<RawFd>,
}

type Outcome = (io::Result<usize>, Option<Box<dyn Any>>);

impl OperationHandle {
    /// Starts an operation that owns `memory`, whose address stays fixed.
    pub(crate) fn begin(request: Request, memory: Option<Box<dyn Any>>) -> Self {
        let runtime = current();
        let polled = match request {
            Request::Poll { descriptor, .. } => Some(descriptor),
            _ => None,
        };
        let key = runtime.operations().insert(Operation {
            waker: None,
            result: None,
            is_abandoned: false,
            memory,
            returns_descriptor: matches!(request, Request::Open { .. }),
            is_on_file: polled.is_none(),
        });
        runtime.begin(key, request);
        Self {
            runtime,
            key,
            polled,
        }
    }

    pub(crate) fn runtime(&self) -> &ShardRuntime {
        &self.runtime
    }

    fn poll(&self, cx: &Context<'_>) -> Poll<Outcome> {
        let mut operations = self.runtime.operations();
        let Some(operation) = operations.table.get_mut(self.key) else {
            // The runtime has ended.
            return Poll::Pending;
        };
        let Some(result) = operation.result else {
            let is_same_waker = |waker: &Waker| waker.will_wake(cx.waker());
            if !operation.waker.as_ref().is_some_and(is_same_waker) {
                let before = operation.waker.replace(cx.waker().clone());
                // Release the borrow first: dropping a task's last waker drops the task and its
                // operations.
                drop(operations);
                drop(before);
            }
            return Poll::Pending;
        };
        operation.returns_descriptor = false;
        let transferred =
            usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result));
        Poll::Ready((transferred, operation.memory.take()))
    }

    pub(crate) async fn outcome(self) -> Outcome {
        std::future::poll_fn(|cx| self.poll(cx)).await
    }
}

impl Drop for OperationHandle {
    fn drop(&mut self) {
        let mut operations = self.runtime.operations();
        let Some(operation) = operations.table.get_mut(self.key) else {
            return;
        };
        if operation.result.is_some() {
            let done = operations.table.remove(self.key);
            drop(operations);
            drop(done.orphan());
            return;
        }
        operation.is_abandoned = true;
        let waker = operation.waker.take();
        drop(operations);
        drop(waker);
        if let Some(descriptor) = self.polled {
            self.runtime.cancel(descriptor, self.key);
        }
    }
}

/// Resolves when a descriptor is ready. Polling it again afterwards starts a new wait.
pub struct Ready {
    descriptor: RawFd,
    events: c_short,
    operation: Option<OperationHandle>,
}

/// Resolves when the descriptor is readable, the peer has closed or an error is pending.
#[must_use]
pub fn readable(descriptor: RawFd) -> Ready {
    Ready {
        descriptor,
        events: libc::POLLIN,
        operation: None,
    }
}

/// Resolves when the descriptor is writable or an error is pending.
#[must_use]
pub fn writable(descriptor: RawFd) -> Ready {
    Ready {
        descriptor,
        events: libc::POLLOUT,
        operation: None,
    }
}

impl Future for Ready {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let (descriptor, events) = (self.descriptor, self.events);
        let operation = self.operation.get_or_insert_with(|| {
            OperationHandle::begin(Request::Poll { descriptor, events }, None)
        });
        // Errors surface when the descriptor is used.
        let ready = operation.poll(cx).map(drop);
        if ready.is_ready() {
            self.operation = None;
        }
        ready
    }
}

impl std::fmt::Debug for Ready {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ready")
            .field("descriptor", &self.descriptor)
            .finish_non_exhaustive()
    }
}
