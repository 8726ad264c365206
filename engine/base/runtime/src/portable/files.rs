//! File operations, each run as a blocking system call on a pool thread.

use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, PoisonError};

use crate::doorbell::Doorbell;
use crate::operation::Request;
use crate::pool::{FILE_THREADS, Pool};

/// Completed operations, as key and result.
type Results = Vec<(usize, i32)>;

#[derive(Debug)]
pub(super) struct Files {
    threads: Pool,
    completions: Arc<Mutex<Results>>,
}

/// A request that is passed to a pool thread.
struct SendRequest(Request);

// SAFETY: the pointers refer to memory owned by the shard's operation table, which neither moves
// nor drops it until the result arrives.
unsafe impl Send for SendRequest {}

impl SendRequest {
    fn execute(self) -> i32 {
        execute(self.0)
    }
}

impl Files {
    pub(super) fn new() -> Self {
        Self {
            threads: Pool::new(FILE_THREADS),
            completions: Arc::default(),
        }
    }

    /// Starts an operation and rings the doorbell when it completes.
    pub(super) fn begin(&self, key: usize, request: Request, doorbell: &Arc<Doorbell>) {
        let (done, doorbell, sent) = (
            Arc::clone(&self.completions),
            Arc::clone(doorbell),
            SendRequest(request),
        );
        self.threads.run(Box::new(move || {
            let result = sent.execute();
            let mut done = done.lock().unwrap_or_else(PoisonError::into_inner);
            done.push((key, result));
            drop(done);
            doorbell.ring();
        }));
    }

    pub(super) fn scale_threads(&self, factor: usize) {
        self.threads.set_limit(FILE_THREADS * factor);
    }

    pub(super) fn close(&self, file: OwnedFd) {
        self.threads.run(Box::new(move || drop(file)));
    }

    /// Moves the completed operations to `results`.
    pub(super) fn collect(&self, results: &mut Results) {
        let mut done = self
            .completions
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        results.append(&mut done);
    }
}

/// Executes a request. As with io_uring, the result is a byte count, a descriptor or a negated
/// error number.
fn execute(request: Request) -> i32 {
    loop {
        let result = call(request);
        if result >= 0 {
            return i32::try_from(result).unwrap_or(i32::MAX);
        }
        let error = std::io::Error::last_os_error();
        if error.kind() != std::io::ErrorKind::Interrupted {
            return -error.raw_os_error().unwrap_or(libc::EIO);
        }
    }
}

fn call(request: Request) -> isize {
    let position = |at: u64| libc::off_t::try_from(at).unwrap_or(libc::off_t::MAX);
    // SAFETY: the files stay open and the memory stays valid until the operation completes.
    unsafe {
        match request {
            Request::Poll { .. } => unreachable!("epoll handles readiness requests"),
            Request::Read {
                file,
                buffer,
                len,
                at,
            } => libc::pread(file, buffer.cast(), len as usize, position(at)),
            Request::Write {
                file,
                from,
                len,
                at,
            } => libc::pwrite(file, from.cast(), len as usize, position(at)),
            Request::Sync {
                file,
                with_metadata: true,
            } => libc::fsync(file) as isize,
            Request::Sync {
                file,
                with_metadata: false,
            } => libc::fdatasync(file) as isize,
            Request::Allocate { file, len } => {
                libc::fallocate(file, libc::FALLOC_FL_KEEP_SIZE, 0, position(len)) as isize
            }
            Request::Open { path, flags } => libc::open(path, flags, crate::file::MODE) as isize,
        }
    }
}
