//! Logs the version and a backtrace when a fatal signal arrives. The process then dies of that signal.
//!
//! The handler runs on the small alternate stack that the standard library gives each thread, possibly while the thread holds
//! the lock of the allocator or of standard error. It therefore only records addresses. A reporter thread logs them without
//! allocating, and then looks up their names, which does allocate.
//!
//! **Invariant:** the handler sets an alarm before anything that can block. The process ends within [`DEADLINE_S`] seconds,
//! even if the unwinder, the allocator or the log hangs.

use std::ffi::{CStr, c_int, c_void};
use std::fmt::{self, Write as _};
use std::io;
use std::ops::Range;
use std::ptr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU8, AtomicUsize, Ordering::SeqCst};
use std::thread::{self, Thread};

use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};

const SIGNALS: [(c_int, &str); 6] = [
    (libc::SIGSEGV, "SIGSEGV"),
    (libc::SIGBUS, "SIGBUS"),
    (libc::SIGILL, "SIGILL"),
    (libc::SIGFPE, "SIGFPE"),
    (libc::SIGABRT, "SIGABRT"),
    // The trap instruction of AArch64 raises this one instead of SIGILL.
    (libc::SIGTRAP, "SIGTRAP"),
];

/// Time for the report. Other threads keep running meanwhile, and other brokers take over only when the process has ended.
const DEADLINE_S: u32 = 5;

/// Maximum number of frames logged, starting from the innermost.
const MAX_FRAMES: usize = 128;

/// Longer lines are truncated. A pipe does not interleave writes of this size.
const MAX_LINE_LEN: usize = 4096;

/// A fault this close to a frame's stack pointer has hit the guard page.
const GUARD_DISTANCE: usize = 16 << 10;

/// The reporter's stack size. Parsing debug information needs a deep stack, regardless of
/// `RUST_MIN_STACK`.
const REPORTER_STACK: usize = 2 << 20;

static REPORTER: OnceLock<Thread> = OnceLock::new();
static CRASH: Crash = Crash {
    thread_id: AtomicI32::new(0),
    thread_name: [const { AtomicU8::new(0) }; 16],
    signal: AtomicI32::new(0),
    fault_address: AtomicUsize::new(0),
    is_stack_overflow: AtomicBool::new(false),
    frames: [const { AtomicUsize::new(0) }; MAX_FRAMES],
    frame_count: AtomicUsize::new(0),
    is_recorded: AtomicBool::new(false),
    is_logged: AtomicBool::new(false),
};

/// The first fatal signal of the process.
struct Crash {
    /// Zero until a thread claims the record.
    thread_id: AtomicI32,
    thread_name: [AtomicU8; 16],
    signal: AtomicI32,
    fault_address: AtomicUsize,
    is_stack_overflow: AtomicBool,
    frames: [AtomicUsize; MAX_FRAMES],
    frame_count: AtomicUsize,
    is_recorded: AtomicBool,
    is_logged: AtomicBool,
}

/// The format of the report, which is that of the log.
#[derive(Clone, Copy, Debug)]
pub enum Format {
    /// Plain lines.
    Text,
    /// One JSON object per line.
    Json,
}

/// Starts the reporter thread and installs the handler for all threads.
pub(super) fn install(format: Format) -> io::Result<()> {
    let reporter = thread::Builder::new()
        .name("crash-report".to_owned())
        .stack_size(REPORTER_STACK)
        .spawn(move || {
            while !CRASH.is_recorded.load(SeqCst) {
                thread::park();
            }
            CRASH.log(format);
            CRASH.is_logged.store(true, SeqCst);
        })?;
    REPORTER.get_or_init(|| reporter.thread().clone());
    // The unwinder initialises itself on first use, for which the alternate stack is too small.
    backtrace::trace(|_| true);
    for (signal, _) in SIGNALS {
        set_handler(signal, on_fatal_signal)?;
    }
    Ok(())
}

type Handler = extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void);

fn set_handler(signal: c_int, handler: Handler) -> io::Result<()> {
    // SAFETY: zeros are a valid `sigaction` with an empty mask, and the handler has the signature that SA_SIGINFO requires.
    let code = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler as usize;
        // Without SA_NODEFER a fault of the unwinder would end the process before anything is logged.
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK | libc::SA_NODEFER;
        libc::sigaction(signal, &raw const action, ptr::null_mut())
    };
    match code {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

extern "C" fn on_fatal_signal(signal: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    // SAFETY: a system call without arguments.
    let thread_id = unsafe { libc::gettid() };
    let claim = CRASH
        .thread_id
        .compare_exchange(0, thread_id, SeqCst, SeqCst);
    if claim.is_ok() {
        CRASH.signal.store(signal, SeqCst);
        set_deadline();
        // SAFETY: the kernel passes a valid `siginfo_t`. A positive code means a fault, which has an address.
        let address = unsafe { ((*info).si_code > 0).then(|| (*info).si_addr().addr()) };
        CRASH.record(address);
    }
    // The same thread re-enters if the unwinder faults on a corrupt stack. The frames collected so
    // far are logged.
    if claim.is_ok() || claim == Err(thread_id) {
        CRASH.is_recorded.store(true, SeqCst);
        // On Linux this is an atomic swap and a futex call.
        REPORTER.get().map(Thread::unpark);
        while !CRASH.is_logged.load(SeqCst) {
            // SAFETY: without descriptors `poll` only sleeps.
            unsafe { libc::poll(ptr::null_mut(), 0, 1) };
        }
        die();
    }
    loop {
        // SAFETY: a system call without arguments. The first thread or its alarm ends the process.
        unsafe { libc::pause() };
    }
}

fn set_deadline() {
    extern "C" fn on_alarm(_: c_int, _: *mut libc::siginfo_t, _: *mut c_void) {
        die();
    }
    // On failure the default action of SIGALRM ends the process.
    let _ = set_handler(libc::SIGALRM, on_alarm);
    // The parent process may have left it blocked.
    unblock(libc::SIGALRM);
    // SAFETY: a system call with a plain number.
    unsafe { libc::alarm(DEADLINE_S) };
}

fn unblock(signal: c_int) {
    // SAFETY: zeros are an empty signal set, and the pointer for the old mask may be null.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigaddset(&raw mut set, signal);
        libc::pthread_sigmask(libc::SIG_UNBLOCK, &raw const set, ptr::null_mut());
    }
}

/// Ends the process by the first fatal signal, with a core dump where those are enabled.
fn die() -> ! {
    let signal = CRASH.signal.load(SeqCst);
    unblock(signal);
    // SAFETY: async-signal-safe calls with plain numbers.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
        // The first process of a container ignores signals that it sends to itself.
        libc::_exit(128 + signal)
    }
}

impl Crash {
    /// Runs in the signal handler.
    fn record(&self, fault_address: Option<usize>) {
        self.fault_address.store(fault_address.unwrap_or(0), SeqCst);
        // SAFETY: the kernel writes at most 16 bytes, and no thread reads them before `is_recorded` is set.
        unsafe { libc::prctl(libc::PR_GET_NAME, self.thread_name.as_ptr()) };
        let record_frame = |frame: &backtrace::Frame| {
            if fault_address.is_some_and(|it| it.abs_diff(frame.sp().addr()) < GUARD_DISTANCE) {
                self.is_stack_overflow.store(true, SeqCst);
            }
            let index = self.frame_count.load(SeqCst);
            self.frames[index].store(frame.ip().addr(), SeqCst);
            self.frame_count.store(index + 1, SeqCst);
            index + 1 < MAX_FRAMES
        };
        // SAFETY: the unwinder of Linux is thread-safe; the lock that this call omits is for other systems.
        unsafe { backtrace::trace_unsynchronized(record_frame) };
    }

    fn log(&self, format: Format) {
        let signal = self.signal.load(SeqCst);
        let signal = SIGNALS.iter().find(|(number, _)| *number == signal);
        let signal = signal.map_or("unknown", |(_, name)| name);
        let name = self.thread_name.each_ref().map(|byte| byte.load(SeqCst));
        let name = CStr::from_bytes_until_nul(&name).ok();
        let name = name
            .and_then(|name| name.to_str().ok())
            .unwrap_or("unknown");
        let cause = match self.is_stack_overflow.load(SeqCst) {
            true => " (stack overflow)",
            false => "",
        };
        let (version, address) = (crate::version::VERSION, self.fault_address.load(SeqCst));
        format.log(format_args!(
            "millrace {version} received fatal signal {signal}{cause} on thread {name}, fault address {address:#x}"
        ));
        let frames = self.frames[..self.frame_count.load(SeqCst)].iter();
        let frames = frames.map(|it| it.load(SeqCst)).filter(|&it| it != 0);
        let all_frames = fmt::from_fn(|f| {
            frames
                .clone()
                .try_for_each(|it| write!(f, " {}", Address(it)))
        });
        format.log(format_args!("backtrace:{all_frames}"));
        // Loading the debug information of a system library can take longer than the deadline.
        let executable_frames = frames
            .enumerate()
            .filter(|(_, it)| executable_code().contains(it));
        for (index, address) in executable_frames {
            backtrace::resolve(ptr::without_provenance_mut(address), |symbol| {
                let Some(name) = symbol.name() else { return };
                let source = fmt::from_fn(|f| match (symbol.filename(), symbol.lineno()) {
                    (Some(file), Some(line)) => write!(f, " at {}:{line}", file.display()),
                    _ => Ok(()),
                });
                format.log(format_args!(
                    "#{index} {} {name:#}{source}",
                    Address(address)
                ));
            });
        }
    }
}

fn executable_code() -> Range<usize> {
    // The linker defines both.
    unsafe extern "C" {
        static __executable_start: u8;
        static etext: u8;
    }
    (&raw const __executable_start).addr()..(&raw const etext).addr()
}

/// A code address. One inside the executable is shown as an offset, which `addr2line` accepts.
struct Address(usize);

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let code = executable_code();
        match code.contains(&self.0) {
            true => write!(f, "+{:#x}", self.0 - code.start),
            false => write!(f, "{:#x}", self.0),
        }
    }
}

impl Format {
    /// Writes a line to standard error without allocating or locking.
    fn log(self, message: fmt::Arguments<'_>) {
        let time = fmt::from_fn(|f| SystemTime.format_time(&mut Writer::new(f)));
        let target = module_path!();
        let mut line = Line {
            bytes: [0; MAX_LINE_LEN],
            len: 0,
            escapes_json: false,
        };
        // The only error is a full line.
        let _ = match self {
            Self::Text => write!(line, "{time} ERROR {target}: "),
            Self::Json => write!(
                line,
                r#"{{"timestamp":"{time}","level":"ERROR","target":"{target}","fields":{{"message":""#
            ),
        };
        line.escapes_json = matches!(self, Self::Json);
        let _ = line.write_fmt(message);
        line.push(match self {
            Self::Text => "\n",
            Self::Json => "\"}}\n",
        });
        // SAFETY: the pointer is to `len` initialised bytes.
        unsafe { libc::write(libc::STDERR_FILENO, line.bytes.as_ptr().cast(), line.len) };
    }
}

/// A line of the log, on the stack.
struct Line {
    bytes: [u8; MAX_LINE_LEN],
    len: usize,
    /// Whether text is written into a JSON string.
    escapes_json: bool,
}

impl Line {
    /// Room for one more character and the end of the line.
    const RESERVE: usize = 16;

    fn push(&mut self, text: &str) {
        self.bytes[self.len..][..text.len()].copy_from_slice(text.as_bytes());
        self.len += text.len();
    }
}

impl fmt::Write for Line {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for character in text.chars().filter(|it| !it.is_control()) {
            if self.len + Self::RESERVE > MAX_LINE_LEN {
                return Err(fmt::Error);
            }
            if self.escapes_json && matches!(character, '"' | '\\') {
                self.push("\\");
            }
            self.push(character.encode_utf8(&mut [0; 4]));
        }
        Ok(())
    }
}
