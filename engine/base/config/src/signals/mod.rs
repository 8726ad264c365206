//! Signal handling. The first SIGTERM or SIGINT starts a clean shutdown, and the second exits
//! immediately. SIGHUP reloads the configuration, so the broker keeps running when its terminal is
//! closed.
//!
//! The main thread blocks these signals before it spawns any other thread, so that all threads
//! inherit the mask. One thread waits for them with `sigwait`. Only fatal signals have a handler,
//! in [`fatal`].

mod fatal;

use std::io;
use std::mem::MaybeUninit;
use std::thread;
use std::time::{Duration, Instant};

pub use fatal::Format;

/// The signals handled with `sigwait`.
const SIGNALS: [libc::c_int; 3] = [libc::SIGTERM, libc::SIGINT, libc::SIGHUP];

/// The action that a signal requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignalAction {
    /// Shut down cleanly. Contains the signal's name.
    Stop(&'static str),
    /// Reload the configuration and the certificates.
    Reload,
}

/// A second signal within this time is a duplicate: `timeout` and terminals signal both the process
/// and its group.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(200);

/// The set of blocked signals. Must be created before any other thread is spawned.
pub struct Signals {
    set: libc::sigset_t,
}

impl Signals {
    /// Blocks the signals in this thread and in threads that it spawns later.
    ///
    /// # Errors
    /// `pthread_sigmask` failed.
    pub fn block() -> io::Result<Self> {
        let mut set = MaybeUninit::<libc::sigset_t>::uninit();
        // SAFETY: sigemptyset initialises the set that it is given.
        let set = unsafe {
            libc::sigemptyset(set.as_mut_ptr());
            set.assume_init_mut()
        };
        for signal in SIGNALS {
            // SAFETY: the set is initialised, and the signal number is valid.
            unsafe { libc::sigaddset(set, signal) };
        }
        // SAFETY: the set is initialised, and the pointer for the old mask may be null.
        match unsafe { libc::pthread_sigmask(libc::SIG_BLOCK, set, std::ptr::null_mut()) } {
            0 => Ok(Self { set: *set }),
            error => Err(io::Error::from_raw_os_error(error)),
        }
    }

    /// Makes fatal signals log the version and a backtrace. It starts a thread, which must inherit the mask.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn log_fatal(self, format: Format) -> io::Result<Self> {
        fatal::install(format).map(|()| self)
    }

    /// Spawns a thread that passes signals to `notify`, up to the first stop signal. A second stop
    /// signal exits the process with status 128 plus the signal number.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn listen(self, notify: impl Fn(SignalAction) + Send + 'static) -> io::Result<()> {
        let wait = move || {
            let first = loop {
                match self.wait() {
                    libc::SIGHUP => notify(SignalAction::Reload),
                    signal => break signal,
                }
            };
            notify(SignalAction::Stop(name(first)));
            let requested_at = Instant::now();
            let second = loop {
                let signal = self.wait();
                // Closing the terminal must not abort a clean shutdown.
                if signal != libc::SIGHUP && requested_at.elapsed() > DUPLICATE_WINDOW {
                    break signal;
                }
            };
            millrace_log::warn!(signal = name(second), "stopping at once");
            std::process::exit(128 + second);
        };
        thread::Builder::new()
            .name("signals".to_owned())
            .spawn(wait)
            .map(drop)
    }

    fn wait(&self) -> libc::c_int {
        let mut signal = 0;
        // SAFETY: the set is initialised, and the pointer is to a writable integer.
        let code = unsafe { libc::sigwait(&self.set, &mut signal) };
        assert_eq!(code, 0, "sigwait fails only for a set with unknown signals");
        signal
    }
}

fn name(signal: libc::c_int) -> &'static str {
    match signal {
        libc::SIGTERM => "SIGTERM",
        libc::SIGINT => "SIGINT",
        _ => "signal",
    }
}
