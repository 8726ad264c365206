//! The audit file, written by a dedicated thread.
//!
//! A shard queues a line and never waits for the file. Lines are lost if the queue is full or a
//! write fails. Lost lines are counted, and the count is written to the file as soon as a write
//! succeeds.
//!
//! Untrusted clients control the number of logins and denials, so these events get a bounded share
//! of the queue and the disk. A flood of them cannot displace change events.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use millrace_model::BrokerId;

use super::event::{Event, Kind, Origin};
use super::recent::RecentChanges;
use crate::clock;

/// Capacity of the write queue, in lines.
const MAX_QUEUED: usize = 8_192;

/// Queue capacity reserved for change events.
const RESERVED_FOR_CHANGES: usize = MAX_QUEUED / 8;

/// Maximum number of lines per write.
const MAX_LINES_PER_WRITE: usize = 1_000;

/// Burst limit for login and denial events. It allows for all clients of a large broker
/// reconnecting after a restart.
const BURST: f64 = 10_000.0;

/// Sustained limit for login and denial events per second, which is at most a few GB per day.
const EVENTS_PER_SECOND: f64 = 100.0;

/// Maximum time that shutdown waits for queued lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// File mode: readable by the owner and the group.
const MODE: u32 = 0o640;

/// The handle to the audit file, shared by all shards of a broker.
#[derive(Debug, Default)]
pub struct AuditFile {
    broker: BrokerId,
    writer: Mutex<Option<Writer>>,
    shared: Arc<Shared>,
    pub(super) recent: RecentChanges,
}

#[derive(Debug)]
struct Writer {
    commands: flume::Sender<Command>,
    /// Disconnects when the writer thread exits.
    ended: flume::Receiver<()>,
}

/// State shared between the writer thread and the shards.
#[derive(Debug, Default)]
struct Shared {
    lost: AtomicU64,
    /// The path to open before the next write. The current path causes a reopen.
    next_path: Mutex<Option<PathBuf>>,
}

#[derive(Debug)]
enum Command {
    Write { line: String, is_change: bool },
    Open,
}

/// Locks a mutex and ignores poisoning: these mutexes guard only assignments, which do not panic.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl AuditFile {
    pub fn new(broker: BrokerId) -> Self {
        Self {
            broker,
            ..Self::default()
        }
    }

    /// Switches to the given file. Reopens it if it is the current one, because it may have been
    /// rotated.
    ///
    /// # Errors
    /// The writer thread cannot be spawned.
    pub fn switch_to(&self, path: Option<&Path>) -> io::Result<()> {
        let mut writer = lock(&self.writer);
        let Some(path) = path else {
            // The thread writes the queued lines and exits.
            *writer = None;
            return Ok(());
        };
        *lock(&self.shared.next_path) = Some(path.to_owned());
        if let Some(writer) = &*writer {
            // If the queue is full, the thread still opens the file before its next write.
            let _ = writer.commands.try_send(Command::Open);
            return Ok(());
        }
        let (commands, receiver) = flume::bounded(MAX_QUEUED);
        let (alive, ended) = flume::bounded(0);
        let mut audit_writer = AuditWriter::new(self.broker, Arc::clone(&self.shared));
        let thread = std::thread::Builder::new().name("audit".to_owned());
        thread.spawn(move || {
            let _alive: flume::Sender<()> = alive;
            audit_writer.run(&receiver);
        })?;
        let _ = commands.try_send(Command::Open);
        *writer = Some(Writer { commands, ended });
        Ok(())
    }

    /// Returns whether an audit file is configured.
    pub(crate) fn is_enabled(&self) -> bool {
        lock(&self.writer).is_some()
    }

    /// Returns the number of lines lost since startup, or `None` if no file is configured.
    pub fn lost(&self) -> Option<u64> {
        let lost = self.shared.lost.load(Ordering::Relaxed);
        self.is_enabled().then_some(lost)
    }

    /// Queues an event. Never waits for the file.
    pub fn record(&self, event: &Event<'_>) {
        let commands = lock(&self.writer).as_ref().map(|it| it.commands.clone());
        let Some(commands) = commands else {
            return;
        };
        let is_change = event.event == Kind::Change;
        let has_room = event.has_priority || commands.len() < MAX_QUEUED - RESERVED_FOR_CHANGES;
        let line = event.line(clock::timestamp(), self.broker);
        if !has_room
            || commands
                .try_send(Command::Write { line, is_change })
                .is_err()
        {
            self.shared.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Stops the writer thread and waits briefly for queued lines to be written.
    pub fn close(&self) {
        let writer = lock(&self.writer).take();
        if let Some(Writer { commands, ended }) = writer {
            drop(commands);
            // Nothing is ever sent: the channel disconnects when the thread exits.
            let _ = ended.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}

/// The state of the writer thread.
struct AuditWriter {
    broker: BrokerId,
    shared: Arc<Shared>,
    path: PathBuf,
    file: Option<File>,
    /// Number of lost lines already reported in the file.
    reported_lost: u64,
    has_failed: bool,
    rate_limit: TokenBucket,
}

/// A token bucket that limits login and denial events.
struct TokenBucket {
    tokens: f64,
    at: Instant,
}

impl TokenBucket {
    fn take(&mut self, now: Instant) -> bool {
        let refill = now.saturating_duration_since(self.at).as_secs_f64() * EVENTS_PER_SECOND;
        self.tokens = (self.tokens + refill).min(BURST);
        self.at = now;
        let has_token = self.tokens >= 1.0;
        self.tokens -= if has_token { 1.0 } else { 0.0 };
        has_token
    }
}

impl AuditWriter {
    fn new(broker: BrokerId, shared: Arc<Shared>) -> Self {
        Self {
            broker,
            shared,
            path: PathBuf::new(),
            file: None,
            reported_lost: 0,
            has_failed: false,
            rate_limit: TokenBucket {
                tokens: BURST,
                at: Instant::now(),
            },
        }
    }

    fn run(&mut self, commands: &flume::Receiver<Command>) {
        while let Ok(first) = commands.recv() {
            let (mut text, mut lines) = (String::new(), 0);
            let queued = commands.try_iter().take(MAX_LINES_PER_WRITE);
            for command in std::iter::once(first).chain(queued) {
                let Command::Write { line, is_change } = command else {
                    continue;
                };
                if is_change || self.rate_limit.take(Instant::now()) {
                    text += &line;
                    lines += 1;
                } else {
                    self.shared.lost.fetch_add(1, Ordering::Relaxed);
                }
            }
            self.write(&text, lines);
        }
    }

    fn write(&mut self, text: &str, lines: u64) {
        if let Some(path) = lock(&self.shared.next_path).take() {
            (self.path, self.file) = (path, None);
        }
        let lost = self.shared.lost.load(Ordering::Relaxed);
        let missing = match lost - self.reported_lost {
            0 => String::new(),
            times => {
                let event = Event {
                    times: Some(times),
                    ..Event::new(Kind::Lost, Origin::default())
                };
                event.line(clock::timestamp(), self.broker)
            }
        };
        let written = self.append(&(missing + text));
        let file = self.path.display();
        match written {
            Ok(()) => {
                self.reported_lost = lost;
                if std::mem::take(&mut self.has_failed) {
                    millrace_log::info!(%file, "writing to the audit file has resumed");
                }
            }
            Err(error) => {
                self.shared.lost.fetch_add(lines, Ordering::Relaxed);
                if !std::mem::replace(&mut self.has_failed, true) {
                    millrace_log::error!(%file, %error, "the audit file cannot be written; events are being lost");
                }
                // Reopen the file on the next attempt.
                self.file = None;
            }
        }
    }

    /// Appends the whole text or nothing.
    fn append(&mut self, text: &str) -> io::Result<()> {
        let file = match self.file.take() {
            Some(file) => file,
            None => OpenOptions::new()
                .create(true)
                .append(true)
                .mode(MODE)
                .open(&self.path)?,
        };
        let file = self.file.insert(file);
        let before = file.metadata()?.len();
        let written = file.write_all(text.as_bytes());
        if written.is_err() {
            // A pipe or device cannot be truncated and keeps the partial write.
            let _ = file.set_len(before);
        }
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(name: &str) -> Event<'_> {
        Event {
            name: Some(name.into()),
            ..Event::new(Kind::Change, Origin::default())
        }
    }

    /// Returns the event names in a file, interleaved with the counts of lost events.
    fn read(path: &Path) -> Vec<String> {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        let parse = |line: &str| {
            let line: serde_json::Value = serde_json::from_str(line).unwrap();
            match line["event"] == "lost" {
                true => format!("{} lost", line["times"]),
                false => line["name"].as_str().unwrap().to_owned(),
            }
        };
        text.lines().map(parse).collect()
    }

    #[test]
    fn a_moved_file_is_reopened() {
        let directory = tempfile::tempdir().unwrap();
        let (path, old) = (
            directory.path().join("audit"),
            directory.path().join("audit.1"),
        );
        let audit_file = AuditFile::new(BrokerId(0));
        audit_file.record(&change("before there is a file"));
        audit_file.switch_to(Some(&path)).unwrap();
        audit_file.record(&change("a"));
        while read(&path).is_empty() {
            std::thread::yield_now();
        }
        std::fs::rename(&path, &old).unwrap();
        audit_file.switch_to(Some(&path)).unwrap();
        audit_file.record(&change("b"));
        audit_file.close();
        assert_eq!(
            (read(&old), read(&path)),
            (vec!["a".into()], vec!["b".into()])
        );
        assert_eq!(audit_file.lost(), None);
    }

    #[test]
    fn unwritten_lines_are_counted_and_reported_later() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("later/audit");
        let audit_file = AuditFile::new(BrokerId(0));
        audit_file.switch_to(Some(&path)).unwrap();
        for name in ["a", "b"] {
            audit_file.record(&change(name));
        }
        while audit_file.lost() != Some(2) {
            std::thread::yield_now();
        }
        std::fs::create_dir(directory.path().join("later")).unwrap();
        audit_file.record(&change("c"));
        audit_file.close();
        assert_eq!(read(&path), ["2 lost", "c"]);
    }

    #[test]
    fn unauthenticated_clients_fill_only_part_of_the_file() {
        let started_at = Instant::now();
        let mut bucket = TokenBucket {
            tokens: BURST,
            at: started_at,
        };
        let mut admitted = |seconds| {
            let now = started_at + Duration::from_secs(seconds);
            (0..20_000).filter(|_| bucket.take(now)).count()
        };
        assert_eq!([admitted(0), admitted(1), admitted(3)], [10_000, 100, 200]);
    }

    /// A pipe without a reader simulates a hung disk.
    #[test]
    fn a_blocked_file_does_not_block_callers() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pipe");
        let name = std::ffi::CString::new(path.as_os_str().as_encoded_bytes()).unwrap();
        // SAFETY: `name` is NUL-terminated and outlives the call.
        assert_eq!(unsafe { libc::mkfifo(name.as_ptr(), 0o600) }, 0);
        let audit_file = AuditFile::new(BrokerId(0));
        audit_file.switch_to(Some(&path)).unwrap();
        for _ in 0..2 * MAX_QUEUED {
            audit_file.record(&Event::new(Kind::Refusal, Origin::default()));
        }
        let lost = audit_file.lost().unwrap();
        assert!(lost >= MAX_QUEUED as u64, "{lost}");
        // Change events have reserved queue capacity, which routine ones cannot use.
        for _ in 0..MAX_QUEUED {
            audit_file.record(&Event {
                has_priority: false,
                ..change("routine")
            });
        }
        let lost = audit_file.lost();
        audit_file.record(&change("a"));
        assert_eq!(audit_file.lost(), lost);
    }
}
