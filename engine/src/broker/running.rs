//! The handle of a running broker: its addresses, reconfiguration and shutdown.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use millrace_config::config::Config;
use millrace_config::data_dir::DataDir;
use millrace_model::ShardCount;
use millrace_net::tls::TlsError;
use millrace_shard::audit::{ChangeKind, Origin, Trail};
use millrace_shard::metrics::Counter;
use millrace_shard::shard::Shard;
use millrace_shard::shard::certificates::CertificateFiles;
use millrace_shard::shard::mesh::{Message, ask_blocking};

use super::ShutdownError;
use super::identity::Identity;
use super::threads::Threads;
use crate::reader_memory::ReaderMemory;
use crate::watchdog::Watchdog;

/// Interval at which the stop message is resent until a shard exits.
const STOP_INTERVAL: Duration = Duration::from_millis(2);

/// A running broker. Dropping it without [`RunningBroker::shutdown`] also shuts it down.
#[must_use = "the broker shuts down when this is dropped"]
pub struct RunningBroker {
    pub(super) quic: SocketAddr,
    pub(super) kafka: Option<SocketAddr>,
    pub(super) http: Option<SocketAddr>,
    pub(super) shards: ShardCount,
    pub(super) config: Arc<Config>,
    pub(super) identity: Identity,
    pub(super) data_dir: DataDir,
    pub(super) inboxes: Vec<flume::Sender<Message>>,
    pub(super) threads: Threads,
    pub(super) trail: Arc<Trail>,
    pub(super) _watchdog: Option<Watchdog>,
    pub(super) _reader_memory: Option<ReaderMemory>,
}

impl RunningBroker {
    /// Returns the address of the native protocol listener.
    #[must_use]
    pub fn quic(&self) -> SocketAddr {
        self.quic
    }

    /// Returns the address of the Kafka protocol listener.
    #[must_use]
    pub fn kafka(&self) -> Option<SocketAddr> {
        self.kafka
    }

    /// Returns the address of the HTTP listener (metrics and health).
    #[must_use]
    pub fn http(&self) -> Option<SocketAddr> {
        self.http
    }

    /// Runs `work` on shard 0 and blocks until it completes. Returns `None` if the shard has
    /// exited.
    pub(crate) fn on_first_shard<T, F>(
        &self,
        work: impl FnOnce(Rc<Shard>) -> F + Send + 'static,
    ) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
    {
        ask_blocking(self.inboxes.first()?, |reply| {
            Message::Work(Box::new(move |shard: &Rc<Shard>| {
                let work = work(Rc::clone(shard));
                shard.spawn(async move { reply.send(work.await) });
            }))
        })
    }

    /// Returns the sum of a counter over all shards, without the cost of a full scrape.
    #[must_use]
    pub fn count(&self, counter: Counter) -> u64 {
        let of_one = |inbox| {
            ask_blocking(inbox, |reply| {
                Message::Work(Box::new(move |shard| {
                    reply.send(shard.metrics().counter(counter));
                }))
            })
        };
        self.inboxes.iter().filter_map(of_one).sum()
    }

    /// Returns the number of shards.
    #[must_use]
    pub fn shards(&self) -> ShardCount {
        self.shards
    }

    /// Reloads the certificates from the files named in `config` and returns the certificate's
    /// path. New connections use the new certificates, and existing connections stay open.
    ///
    /// # Errors
    /// The certificates are invalid, expired, or belong to another broker. The old ones remain in
    /// use, and `/troubles` reports the reason.
    pub fn renew_certificates(&self, config: &Config) -> Result<PathBuf, TlsError> {
        let renewed = self.exchange_certificates(config);
        let refused = renewed.as_ref().err().map(ToString::to_string);
        for inbox in &self.inboxes {
            let refused = refused.clone();
            // Ignoring the result is safe: the broker stops if a shard has exited.
            ask_blocking(inbox, |reply| {
                Message::Work(Box::new(move |shard| {
                    shard.certificates().note(CertificateFiles::Own, refused);
                    reply.send(());
                }))
            });
        }
        renewed
    }

    fn exchange_certificates(&self, config: &Config) -> Result<PathBuf, TlsError> {
        let running = &*self.config;
        // Switching between cluster and standalone mode requires a restart.
        let files = match config.cluster().is_some() == running.cluster().is_some() {
            true => Config {
                tls_certificate: config.tls_certificate.clone(),
                tls_key: config.tls_key.clone(),
                tls_ca: config.tls_ca.clone(),
                ..running.clone()
            },
            false => running.clone(),
        };
        let before = self.identity.server().fingerprint();
        match (&self.identity, Identity::of(&files)?) {
            (Identity::Member(own), Identity::Member(new)) => own.exchange(&new),
            (own, new) => {
                let new = new.server();
                // Do not reject the certificate already in use for having expired: there is no
                // alternative.
                if new.fingerprint() != before {
                    new.check_time()?;
                }
                own.server().exchange(new);
            }
        }
        let certificate = self.identity.server().certificate();
        if self.identity.server().fingerprint() != before {
            let deed = ChangeKind {
                message: "certificate changed",
                operation: "Alter",
                resource: "certificate",
            };
            self.changed_by_signal(deed, &certificate.display());
        }
        Ok(certificate)
    }

    /// Applies a configuration produced by [`Config::updated`]. Returns the changed settings that
    /// have no effect because a dynamic setting overrides them.
    pub fn reconfigure(&self, config: &Config) -> Vec<&'static str> {
        let mut outranked = Vec::new();
        for inbox in &self.inboxes {
            let config = config.clone();
            // Ignoring a missing reply is safe: the broker stops if a shard has exited.
            let told = ask_blocking(inbox, |reply| {
                Message::Work(Box::new(move |shard| reply.send(shard.reconfigure(config))))
            });
            outranked = told.unwrap_or_default();
        }
        outranked
    }

    /// Opens the audit file named in `config`. Reopens it if it is already open, because it may
    /// have been rotated.
    pub(crate) fn reopen_audit(&self, config: &Config) {
        if let Err(error) = self.trail.follow(config.audit_file.0.as_deref()) {
            tracing::error!(%error, "cannot start the audit file thread");
        }
    }

    /// Records a change caused by SIGHUP in the audit file.
    pub(crate) fn changed_by_signal(&self, deed: ChangeKind, what: &dyn std::fmt::Display) {
        let origin = Origin {
            protocol: Some("signal"),
            ..Origin::default()
        };
        self.trail.changed(origin, deed, what);
    }

    /// Shuts down cleanly: transfers leadership where possible, stops accepting requests, completes
    /// and acknowledges received ones, flushes every log, and marks the data directory as clean.
    ///
    /// # Errors
    /// [`ShutdownError`]. The broker is stopped in any case.
    pub fn shutdown(mut self) -> Result<(), ShutdownError> {
        let first = self.inboxes.first();
        let broker_epoch = first.and_then(|inbox| ask_blocking(inbox, Message::PrepareToStop));
        self.end()?;
        match broker_epoch.flatten() {
            Some(broker_epoch) => self.data_dir.mark_clean_of(broker_epoch)?,
            None => self.data_dir.mark_clean()?,
        }
        Ok(())
    }

    /// Sends the stop message to every shard repeatedly until all have exited. One message should
    /// suffice, but an executor has been observed to miss a wakeup that arrived as it went to
    /// sleep.
    fn stop_shards(&mut self) {
        let inboxes = std::mem::take(&mut self.inboxes);
        while !self.threads.have_ended() {
            for inbox in &inboxes {
                // A full inbox wakes its shard anyway, and a closed one means that the shard has
                // exited.
                let _ = inbox.try_send(Message::Stop);
            }
            std::thread::sleep(STOP_INTERVAL);
        }
    }

    fn end(&mut self) -> Result<(), ShutdownError> {
        // Drain all shards concurrently, because a stream can span two of them.
        std::thread::scope(|scope| {
            for inbox in &self.inboxes {
                scope.spawn(|| ask_blocking(inbox, Message::Drain));
            }
        });
        self.stop_shards();
        let failed = std::mem::take(&mut self.threads).join();
        self.trail.close();
        failed
            .into_iter()
            .next()
            .map_or(Ok(()), |reason| Err(ShutdownError::Shard(reason)))
    }
}

impl Drop for RunningBroker {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            tracing::error!(%error, "the broker was dropped and did not shut down cleanly");
        }
    }
}

impl std::fmt::Debug for RunningBroker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RunningBroker")
            .field("quic", &self.quic)
            .finish_non_exhaustive()
    }
}
