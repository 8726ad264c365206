//! SIGTERM and SIGINT: the first asks for a clean shutdown, the second ends the process at
//! once. SIGHUP asks to read the configuration again, as it does of other servers; a terminal that is closed sends it
//! too, and the broker serves on.
//!
//! The signals are blocked in the first thread before it starts any other, so that every
//! thread inherits the mask; one thread waits for them (`sigwait`). Only fatal signals have a
//! handler, in [`fatal`].

mod fatal;

use std::io;
use std::mem::MaybeUninit;
use std::thread;
use std::time::{Duration, Instant};

pub use fatal::Format;

/// Signals that are waited for.
const SIGNALS: [libc::c_int; 3] = [libc::SIGTERM, libc::SIGINT, libc::SIGHUP];

/// What a signal asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asked {
    /// To shut down cleanly; the name of the signal.
    Stop(&'static str),
    /// To read the configuration and the certificates again.
    Reload,
}

/// A second signal this soon is the first once more: `timeout` and terminals send it to the
/// process and to its group.
const ECHO: Duration = Duration::from_millis(200);

/// The signals, blocked. To be made before any other thread starts.
pub struct Signals {
    set: libc::sigset_t,
}

impl Signals {
    /// Blocks the signals in this thread and those that it starts from now on.
    ///
    /// # Errors
    /// The system refuses.
    pub fn block() -> io::Result<Self> {
        let mut set = MaybeUninit::<libc::sigset_t>::uninit();
        // SAFETY: sigemptyset initialises the set that it is given.
        let set = unsafe {
            libc::sigemptyset(set.as_mut_ptr());
            set.assume_init_mut()
        };
        for signal in SIGNALS {
            // SAFETY: the set is initialised, and the signal is one of the system's.
            unsafe { libc::sigaddset(set, signal) };
        }
        // SAFETY: the set is initialised; the old mask is not asked for.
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

    /// Waits in a thread of its own: tells what is asked for, up to the first signal to stop, and
    /// ends the process at the second, as a shell would report it.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn listen(self, tell: impl Fn(Asked) + Send + 'static) -> io::Result<()> {
        let wait = move || {
            let first = loop {
                match self.wait() {
                    libc::SIGHUP => tell(Asked::Reload),
                    signal => break signal,
                }
            };
            tell(Asked::Stop(name(first)));
            let asked = Instant::now();
            let second = loop {
                let signal = self.wait();
                // Who closes the terminal of a broker that stops does not want it to stop worse.
                if signal != libc::SIGHUP && asked.elapsed() > ECHO {
                    break signal;
                }
            };
            tracing::warn!(signal = name(second), "stopping at once");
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
