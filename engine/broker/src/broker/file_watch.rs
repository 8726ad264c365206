//! A thread that reports when files may have changed, using inotify.
//!
//! A file can be rewritten, replaced by a rename, or redirected by replacing a symbolic link or a
//! directory on its path, as Kubernetes does. Every step of the path is therefore watched, and the
//! path is resolved again after each event. The thread polls only if a file failed to load or inotify
//! is unavailable.

use std::ffi::{CString, OsString};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::os::fd::{AsRawFd as _, FromRawFd as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// Time without events after which a change counts as complete. A certificate and its key are
/// usually written one after the other.
const SETTLE_TIME: Duration = Duration::from_millis(200);

/// Maximum number of waits for a change to complete, so that a busy directory cannot postpone it.
const MAX_SETTLE_ROUNDS: usize = 10;

/// Interval between checks after a failure, or without inotify.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The kernel's limit of symbolic links in one path.
const MAX_LINKS: usize = 40;

/// Events of a directory that is only passed through.
const MOVED: u32 = libc::IN_MOVE_SELF | libc::IN_DELETE_SELF;
/// Events of a directory that contains the file or a link to it.
const ENTRIES: u32 = libc::IN_CREATE | libc::IN_MOVED_TO | libc::IN_DELETE | libc::IN_MOVED_FROM;
/// Events of the file. They also arrive if only the file is mounted into a container.
const CONTENT: u32 = MOVED | libc::IN_MODIFY | libc::IN_CLOSE_WRITE | libc::IN_ATTRIB;

/// A handle to the thread. Dropping it stops the thread and waits for it.
pub(super) struct FileWatch(Option<(UnixStream, JoinHandle<()>)>);

/// The result of checking the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The check is repeated after this time.
    Loaded(Duration),
    /// The check is repeated periodically.
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wakeup {
    Event,
    Timeout,
    Stop,
}

struct Inotify(File);

impl FileWatch {
    /// Calls `check` once the files are watched, and whenever they may have changed.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(super) fn start(
        files: Vec<PathBuf>,
        check: impl FnMut() -> Outcome + Send + 'static,
    ) -> io::Result<Self> {
        let (handle, stop) = UnixStream::pair()?;
        let thread = thread::Builder::new().name("certificates".to_owned());
        let thread = thread.spawn(move || run(&files, &stop, check))?;
        Ok(Self(Some((handle, thread))))
    }
}

impl Drop for FileWatch {
    fn drop(&mut self) {
        if let Some((handle, thread)) = self.0.take() {
            // Unlike closing, this also works while a forked child holds a copy of the socket.
            let _ = handle.shutdown(std::net::Shutdown::Both);
            // A panic of the thread has already been printed.
            let _ = thread.join();
        }
    }
}

fn run(files: &[PathBuf], stop: &UnixStream, mut check: impl FnMut() -> Outcome) {
    let inotify = Inotify::new();
    let mut has_warned = false;
    loop {
        let failure = match &inotify {
            Ok(inotify) => inotify.watch(files).err().map(|error| error.to_string()),
            Err(error) => Some(error.to_string()),
        };
        if let Some(error) = &failure
            && !std::mem::replace(&mut has_warned, true)
        {
            let seconds = RETRY_INTERVAL.as_secs();
            tracing::info!(%error, "cannot watch the certificate files with inotify; checking them every {seconds} s");
        }
        let pause = match check() {
            Outcome::Loaded(pause) if failure.is_none() => pause,
            _ => RETRY_INTERVAL,
        };
        let inotify = inotify.as_ref().ok();
        let mut wakeup = wait(stop, inotify, Some(pause));
        for _ in 0..MAX_SETTLE_ROUNDS {
            if wakeup != Wakeup::Event {
                break;
            }
            // Sleep through further events, and then see whether there were any.
            wakeup = match wait(stop, None, Some(SETTLE_TIME)) {
                Wakeup::Stop => Wakeup::Stop,
                _ => wait(stop, inotify, Some(Duration::ZERO)),
            };
        }
        if wakeup == Wakeup::Stop {
            return;
        }
    }
}

/// Waits for the stop request, an event or the timeout. Events are discarded.
fn wait(stop: &UnixStream, inotify: Option<&Inotify>, timeout: Option<Duration>) -> Wakeup {
    // `poll` ignores a negative descriptor.
    let events = inotify.map_or(-1, |inotify| inotify.0.as_raw_fd());
    let mut polled = [stop.as_raw_fd(), events].map(|fd| libc::pollfd {
        fd,
        events: libc::POLLIN,
        revents: 0,
    });
    let timeout_ms = timeout.map_or(-1, |it| i32::try_from(it.as_millis()).unwrap_or(i32::MAX));
    // SAFETY: the pointer and the length are those of `polled`. After an error, `revents` stays 0,
    // which causes one unnecessary check.
    unsafe { libc::poll(polled.as_mut_ptr(), 2, timeout_ms) };
    match (polled.map(|it| it.revents != 0), inotify) {
        ([true, _], _) => Wakeup::Stop,
        ([_, true], Some(inotify)) => {
            while (&inotify.0).read(&mut [0; 4096]).is_ok_and(|len| len > 0) {}
            Wakeup::Event
        }
        _ => Wakeup::Timeout,
    }
}

impl Inotify {
    fn new() -> io::Result<Self> {
        // SAFETY: the call takes no pointers.
        let fd = unsafe { libc::inotify_init1(libc::IN_CLOEXEC | libc::IN_NONBLOCK) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor is open, and nothing else owns it.
        Ok(Self(unsafe { File::from_raw_fd(fd) }))
    }

    /// Watches the current paths of the files. The kernel removes the watches of deleted files.
    fn watch(&self, files: &[PathBuf]) -> io::Result<()> {
        let resolve = || -> Vec<_> { files.iter().flat_map(|file| steps(file)).collect() };
        loop {
            let steps = resolve();
            let mut result = Ok(());
            for (path, events) in &steps {
                // A directory on the way may be searchable without being readable.
                if let (Err(error), true) = (self.add(path, *events), *events != MOVED) {
                    result = Err(error);
                }
            }
            // A path that changed before its watch was added would cause no event.
            if resolve() == steps {
                return result;
            }
        }
    }

    fn add(&self, path: &Path, events: u32) -> io::Result<()> {
        let path = CString::new(path.as_os_str().as_bytes())?;
        let (fd, events) = (self.0.as_raw_fd(), events | libc::IN_MASK_ADD);
        // SAFETY: `path` is a C string that outlives the call.
        match unsafe { libc::inotify_add_watch(fd, path.as_ptr(), events) } {
            ..0 => Err(io::Error::last_os_error()),
            _ => Ok(()),
        }
    }
}

/// Resolves a path like the kernel, and returns what to watch at each step.
fn steps(file: &Path) -> Vec<(PathBuf, u32)> {
    let names = |path: &Path| -> Vec<OsString> { path.iter().rev().map(Into::into).collect() };
    let (mut directory, mut rest) = (PathBuf::from("."), names(file));
    let (mut steps, mut links) = (Vec::new(), 0);
    while let Some(name) = rest.pop() {
        // Joining the first name of an absolute path starts again at the root.
        let path = directory.join(name);
        match fs::read_link(&path) {
            Ok(target) if links < MAX_LINKS => {
                links += 1;
                steps.push((directory.clone(), ENTRIES));
                rest.extend(names(&target));
            }
            // The path exists and is not a link.
            Err(error) if error.kind() == ErrorKind::InvalidInput && rest.is_empty() => {
                steps.extend([(directory, ENTRIES), (path, CONTENT)]);
                break;
            }
            Err(error) if error.kind() == ErrorKind::InvalidInput => {
                steps.push((path.clone(), MOVED));
                directory = path;
            }
            _ => {
                steps.push((directory, ENTRIES));
                break;
            }
        }
    }
    steps
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// Watches `file`, and returns a function that waits until a check has seen this content.
    fn watch(file: PathBuf) -> impl Fn(&str) {
        let (send, events) = flume::unbounded();
        let watch = FileWatch::start(vec![file.clone()], move || {
            let _ = send.send(fs::read_to_string(&file).unwrap_or_default());
            Outcome::Loaded(Duration::from_secs(86_400))
        });
        let watch = watch.unwrap();
        move |content| {
            let _running = &watch;
            while events.recv_timeout(Duration::from_secs(60)).unwrap() != content {}
        }
    }

    #[test]
    fn every_kind_of_file_replacement_is_detected() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        let expect_change = watch(at("tls/cert"));
        expect_change("");
        fs::create_dir(at("tls")).unwrap();
        fs::write(at("tls/cert"), "created").unwrap();
        expect_change("created");
        fs::write(at("tls/cert"), "rewritten").unwrap();
        expect_change("rewritten");
        fs::write(at("new"), "renamed").unwrap();
        fs::rename(at("new"), at("tls/cert")).unwrap();
        expect_change("renamed");
        fs::rename(at("tls"), at("old")).unwrap();
        fs::create_dir(at("tls")).unwrap();
        fs::write(at("tls/cert"), "in a new directory").unwrap();
        expect_change("in a new directory");
    }

    #[test]
    fn a_kubernetes_secret_update_is_detected() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        symlink("..data/cert", at("cert")).unwrap();
        let expect_change = watch(at("cert"));
        for version in ["..1", "..2", "..3"] {
            fs::create_dir(at(version)).unwrap();
            fs::write(at(version).join("cert"), version).unwrap();
            symlink(version, at("..data_tmp")).unwrap();
            fs::rename(at("..data_tmp"), at("..data")).unwrap();
            expect_change(version);
        }
    }

    #[test]
    fn a_symlink_loop_terminates() {
        let root = tempfile::tempdir().unwrap();
        symlink("loop", root.path().join("loop")).unwrap();
        let last = steps(&root.path().join("loop")).pop().unwrap();
        assert_eq!(last, (root.path().canonicalize().unwrap(), ENTRIES));
    }
}
