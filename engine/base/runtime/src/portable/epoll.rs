//! Socket readiness through epoll, which is also where the shard sleeps.

use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_short};
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::ptr;
use std::time::Duration;

use super::files::Files;
use crate::doorbell::Doorbell;
use crate::operation::Request;
use crate::shard_runtime::ShardRuntime;

/// Maximum events per wait.
const MAX_EVENTS: usize = 256;

/// The epoll token of the doorbell.
const DOORBELL: u64 = u64::MAX;

/// The epoll backend: pending operations and their completions.
pub(crate) struct Epoll {
    epoll: OwnedFd,
    /// The waiters, indexed by descriptor.
    sockets: RefCell<Vec<Socket>>,
    /// Incremented on every registration.
    generation: Cell<u32>,
    events: RefCell<Vec<libc::epoll_event>>,
    completions: RefCell<Vec<(usize, i32)>>,
    files: Files,
    /// Whether `epoll_pwait2`, with its nanosecond timeout, is available.
    has_pwait2: Cell<bool>,
}

/// The operations that wait for one descriptor.
#[derive(Clone, Debug, Default)]
struct Socket {
    waiters: Vec<(usize, c_short)>,
    /// The generation of the latest registration. Older events belong to a previous user of this
    /// descriptor number: a connection that moved to another shard can produce events until it
    /// closes.
    generation: u32,
    is_registered: bool,
}

impl Socket {
    fn interest(&self) -> u32 {
        let events = self.waiters.iter().map(|(_, events)| *events);
        events.fold(0, |mask, events| mask | u32::from(events.cast_unsigned()))
    }
}

impl Epoll {
    pub(crate) fn new(doorbell: &Doorbell) -> io::Result<Self> {
        // SAFETY: a system call with plain numbers.
        let epoll = unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) };
        if epoll < 0 {
            return Err(io::Error::last_os_error());
        }
        let epoll = Self {
            // SAFETY: the descriptor was just created and has no other owner.
            epoll: unsafe { OwnedFd::from_raw_fd(epoll) },
            sockets: RefCell::default(),
            generation: Cell::default(),
            events: RefCell::new(Vec::with_capacity(MAX_EVENTS)),
            completions: RefCell::default(),
            files: Files::new(),
            has_pwait2: Cell::new(true),
        };
        epoll.control(
            libc::EPOLL_CTL_ADD,
            doorbell.descriptor(),
            libc::EPOLLIN as u32,
            DOORBELL,
        )?;
        Ok(epoll)
    }

    fn control(
        &self,
        operation: c_int,
        descriptor: RawFd,
        events: u32,
        token: u64,
    ) -> io::Result<()> {
        let mut event = libc::epoll_event { events, u64: token };
        let epoll = self.epoll.as_raw_fd();
        // SAFETY: the pointer refers to one valid event.
        match unsafe { libc::epoll_ctl(epoll, operation, descriptor, &raw mut event) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }

    pub(crate) fn begin(&self, runtime: &ShardRuntime, key: usize, request: Request) {
        match request {
            Request::Poll { descriptor, events } => self.wait_for(descriptor, key, events),
            request => self.files.begin(key, request, &runtime.doorbell),
        }
    }

    pub(crate) fn close(&self, file: OwnedFd) {
        self.files.close(file);
    }

    pub(crate) fn scale_threads(&self, factor: usize) {
        self.files.scale_threads(factor);
    }

    fn wait_for(&self, descriptor: RawFd, key: usize, events: c_short) {
        let mut sockets = self.sockets.borrow_mut();
        let Ok(at) = usize::try_from(descriptor) else {
            self.completions.borrow_mut().push((key, -libc::EBADF));
            return;
        };
        if at >= sockets.len() {
            sockets.resize(at + 1, Socket::default());
        }
        sockets[at].waiters.push((key, events));
        self.watch(descriptor, &mut sockets[at]);
    }

    /// Registers a descriptor for one event (`EPOLLONESHOT`).
    fn watch(&self, descriptor: RawFd, socket: &mut Socket) {
        self.generation.set(self.generation.get().wrapping_add(1));
        socket.generation = self.generation.get();
        let token = u64::from(socket.generation) << 32 | u64::from(descriptor.cast_unsigned());
        let events = socket.interest() | libc::EPOLLONESHOT as u32;
        let change = |operation| self.control(operation, descriptor, events, token);
        let (first, second) = match socket.is_registered {
            true => (libc::EPOLL_CTL_MOD, libc::EPOLL_CTL_ADD),
            false => (libc::EPOLL_CTL_ADD, libc::EPOLL_CTL_MOD),
        };
        // The number may now belong to another socket, or the socket may have moved back to this
        // shard.
        let changed = change(first).or_else(|error| match error.raw_os_error() {
            Some(libc::ENOENT | libc::EEXIST) => change(second),
            _ => Err(error),
        });
        socket.is_registered = changed.is_ok();
        if changed.is_err() {
            // Report it as ready: errors surface on use, and a regular file is always ready.
            let waiting = socket.waiters.drain(..).map(|(key, _)| (key, 0));
            self.completions.borrow_mut().extend(waiting);
        }
    }

    /// Removes a waiter and returns whether it was registered. A later event for it is ignored.
    pub(crate) fn cancel(&self, descriptor: RawFd, key: usize) -> bool {
        let mut sockets = self.sockets.borrow_mut();
        let at = usize::try_from(descriptor).ok();
        let Some(socket) = at.and_then(|at| sockets.get_mut(at)) else {
            return false;
        };
        let before = socket.waiters.len();
        socket.waiters.retain(|(waiting, _)| *waiting != key);
        socket.waiters.len() < before
    }

    /// Collects the file operations that the threads have completed.
    pub(super) fn collect_files(&self) {
        self.files.collect(&mut self.completions.borrow_mut());
    }

    /// Takes the completions since the last call.
    pub(super) fn take_completions(&self) -> Vec<(usize, i32)> {
        self.completions.take()
    }

    /// Returns the emptied list of [`Self::take_completions`], so that its memory is used again.
    pub(super) fn recycle_completions(&self, emptied: Vec<(usize, i32)>) {
        let mut done = self.completions.borrow_mut();
        if done.is_empty() {
            *done = emptied;
        }
    }

    pub(super) fn has_completions(&self) -> bool {
        !self.completions.borrow().is_empty()
    }

    /// Waits for events, up to `time` or indefinitely. Returns whether there were any.
    pub(super) fn wait(&self, doorbell: &Doorbell, time: Option<Duration>) -> bool {
        let mut events = self.events.borrow_mut();
        self.wait_into(&mut events, time);
        let has_events = !events.is_empty();
        for event in events.drain(..) {
            match event.u64 {
                DOORBELL => doorbell.drain(),
                token => self.handle_event(token, event.events),
            }
        }
        has_events
    }

    fn handle_event(&self, token: u64, events: u32) {
        // The token holds the generation in its upper half and the descriptor in its lower half.
        let (generation, at) = ((token >> 32) as u32, (token as u32) as usize);
        let mut sockets = self.sockets.borrow_mut();
        let Some(socket) = sockets.get_mut(at) else {
            return;
        };
        if socket.generation != generation {
            return;
        }
        let is_closed = events & (libc::EPOLLHUP | libc::EPOLLERR) as u32 != 0;
        let is_met =
            |interest: c_short| is_closed || events & u32::from(interest.cast_unsigned()) != 0;
        let mut done = self.completions.borrow_mut();
        let ready = socket
            .waiters
            .extract_if(.., |(_, interest)| is_met(*interest));
        done.extend(ready.map(|(key, _)| (key, 0)));
        drop(done);
        if !socket.waiters.is_empty() {
            self.watch(at as RawFd, socket);
        }
    }

    fn wait_into(&self, events: &mut Vec<libc::epoll_event>, time: Option<Duration>) {
        let count = match time {
            Some(Duration::ZERO) => self.wait_millis(events, 0),
            None => self.wait_millis(events, -1),
            Some(time) => {
                let time = libc::timespec {
                    tv_sec: libc::time_t::try_from(time.as_secs()).unwrap_or(libc::time_t::MAX),
                    tv_nsec: time.subsec_nanos().into(),
                };
                self.wait_nanos(events, &time)
            }
        };
        // An interrupted wait counts as a wait without events.
        let count = usize::try_from(count).unwrap_or_default();
        // SAFETY: the kernel has initialized `count` events, which is at most the capacity.
        unsafe { events.set_len(count) };
    }

    fn wait_millis(&self, events: &mut Vec<libc::epoll_event>, millis: c_int) -> c_int {
        let (epoll, max_events) = (self.epoll.as_raw_fd(), MAX_EVENTS as c_int);
        // SAFETY: the buffer has capacity for `max_events` events.
        unsafe { libc::epoll_wait(epoll, events.as_mut_ptr(), max_events, millis) }
    }

    /// Waits with a nanosecond timeout. Rounding to milliseconds would either wake early and spin,
    /// or wake much too late.
    fn wait_nanos(&self, events: &mut Vec<libc::epoll_event>, time: &libc::timespec) -> c_int {
        let epoll = self.epoll.as_raw_fd();
        if self.has_pwait2.get() {
            let (call, max_events) = (libc::SYS_epoll_pwait2, MAX_EVENTS as c_int);
            let no_sigmask = ptr::null::<libc::sigset_t>();
            // SAFETY: the buffer has capacity for `max_events` events, and `time` outlives the call.
            let count = unsafe {
                libc::syscall(
                    call,
                    epoll,
                    events.as_mut_ptr(),
                    max_events,
                    time,
                    no_sigmask,
                    0,
                )
            };
            let errno = io::Error::last_os_error().raw_os_error();
            if count >= 0 || !matches!(errno, Some(libc::ENOSYS | libc::EPERM)) {
                return count as c_int;
            }
            // The kernel is older than Linux 5.11, or a system call filter denies the call.
            self.has_pwait2.set(false);
        }
        let mut watched = libc::pollfd {
            fd: epoll,
            events: libc::POLLIN,
            revents: 0,
        };
        // SAFETY: the pointers refer to one valid entry and to a time that outlives the call.
        unsafe { libc::ppoll(&raw mut watched, 1, time, ptr::null()) };
        self.wait_millis(events, 0)
    }

    /// Waits at shutdown until the threads have returned all buffers.
    pub(crate) fn shut_down(&self, runtime: &ShardRuntime) {
        const POLL_TIMEOUT: Duration = Duration::from_micros(100);
        loop {
            self.collect_files();
            for (key, result) in self.take_completions() {
                let mut done = runtime.operations().complete(key, result);
                std::mem::forget(done.waker.take());
            }
            if !runtime.operations().holds_buffers() {
                return;
            }
            std::thread::sleep(POLL_TIMEOUT);
        }
    }
}

impl std::fmt::Debug for Epoll {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Epoll")
            .field("epoll", &self.epoll)
            .finish_non_exhaustive()
    }
}
