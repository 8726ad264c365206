//! Reloads the certificates when their files change or on SIGHUP, and sends them to the shards.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use millrace_config::config::Config;
use millrace_shard::audit::{AuditFile, ChangeKind, Origin};
use millrace_shard::clock;
use millrace_shard::shard::mesh::{Message, round_trip_blocking};

use super::certificates::CertificateLoader;
use super::expiry::ExpiryLog;
use super::file_watch::{FileWatch, Outcome};

const CERTIFICATE_CHANGED: ChangeKind = ChangeKind {
    message: "certificate changed",
    operation: "Alter",
    resource: "certificate",
};

/// Keeps the certificates of a running broker current.
pub(super) struct Renewal {
    reloader: Arc<Mutex<CertificateReloader>>,
    /// `None` if no file is configured.
    watch: Mutex<Option<(Vec<PathBuf>, FileWatch)>>,
}

struct CertificateReloader {
    loader: CertificateLoader,
    inboxes: Vec<flume::Sender<Message>>,
    audit_file: Arc<AuditFile>,
    expiries: ExpiryLog,
}

/// The reason for a reload.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trigger {
    Signal,
    File,
}

impl Renewal {
    /// Starts watching the configured files, if there are any.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(super) fn start(
        loader: CertificateLoader,
        inboxes: Vec<flume::Sender<Message>>,
        audit_file: Arc<AuditFile>,
    ) -> io::Result<Self> {
        let reloader = CertificateReloader {
            loader,
            inboxes,
            audit_file,
            expiries: ExpiryLog::default(),
        };
        let renewal = Self {
            reloader: Arc::new(Mutex::new(reloader)),
            watch: Mutex::default(),
        };
        renewal.watch_files()?;
        Ok(renewal)
    }

    /// Loads the files that `config` names, and watches these from now on.
    pub(super) fn reconfigure(&self, config: &Config) {
        {
            let mut reloader = lock(&self.reloader);
            reloader.loader.configure(config);
            reloader.reload(Trigger::Signal);
        }
        if let Err(error) = self.watch_files() {
            tracing::error!(%error, "cannot watch the certificate files; send SIGHUP after changing them");
        }
    }

    /// Stops watching. Call this before the shards stop, because a reload waits for them.
    pub(super) fn stop(&self) {
        lock(&self.watch).take();
    }

    fn watch_files(&self) -> io::Result<()> {
        let files = lock(&self.reloader).loader.files();
        let mut watch = lock(&self.watch);
        watch.take_if(|(watched, _)| *watched != files);
        if watch.is_none() && !files.is_empty() {
            let reloader = Arc::clone(&self.reloader);
            let started = FileWatch::start(files.clone(), move || lock(&reloader).check())?;
            *watch = Some((files, started));
        }
        Ok(())
    }
}

impl CertificateReloader {
    /// Reloads after a change, and also after a failure: a certificate may have become valid since.
    fn check(&mut self) -> Outcome {
        if self.loader.is_outdated() || !self.loader.reload_errors().is_empty() {
            self.reload(Trigger::File);
        }
        let expiries = self.loader.for_shards().expiries;
        let next = self.expiries.check(expiries, clock::timestamp().0 / 1000);
        match self.loader.reload_errors().is_empty() {
            true => Outcome::Loaded(next),
            false => Outcome::Failed,
        }
    }

    fn reload(&mut self, trigger: Trigger) {
        let known_errors = self.loader.reload_errors().to_vec();
        let changed = self.loader.reload();
        let loaded = self.loader.for_shards();
        for inbox in &self.inboxes {
            let loaded = loaded.clone();
            // Ignoring the result is safe: the broker stops if a shard has exited.
            round_trip_blocking(inbox, |reply| {
                Message::Work(Box::new(move |shard| {
                    shard.certificates().replace(loaded);
                    reply.send(());
                }))
            });
        }
        let (cause, protocol) = match trigger {
            Trigger::Signal => ("SIGHUP", "signal"),
            Trigger::File => ("a file has changed", "file"),
        };
        for name in &changed {
            let origin = Origin {
                protocol: Some(protocol),
                ..Origin::default()
            };
            self.audit_file
                .record_change(origin, CERTIFICATE_CHANGED, name);
        }
        let is_new = |error: &&String| trigger == Trigger::Signal || !known_errors.contains(error);
        for error in loaded.load_errors.iter().filter(is_new) {
            tracing::error!(%error, "{cause}: the new certificate cannot be used; the old one remains in use");
        }
        if loaded.load_errors.is_empty() {
            let changed = (!changed.is_empty()).then(|| changed.join(", "));
            tracing::info!(changed, "{cause}: the certificates were reloaded");
        }
    }
}

/// A reload that panicked has left each certificate either old or new, so its state is still usable.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
