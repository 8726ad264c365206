//! The handle of a running broker: its addresses, reconfiguration and shutdown.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use millrace_config::config::Config;
use millrace_config::data_dir::DataDir;
use millrace_model::ShardCount;
use millrace_shard::audit::{AuditFile, ChangeKind, Origin};
use millrace_shard::metrics::Counter;
use millrace_shard::shard::Shard;
use millrace_shard::shard::mesh::{Message, round_trip_blocking};

use super::renewal::Renewal;
use super::sockets::Addresses;
use super::threads::Threads;
use super::{ShutdownError, opening};
use crate::reader_memory::ReaderMemory;
use crate::watchdog::Watchdog;

/// Interval at which the stop message is resent until a shard exits.
const STOP_INTERVAL: Duration = Duration::from_millis(2);

/// A running broker. Dropping it without [`RunningBroker::shutdown`] also shuts it down.
#[must_use = "the broker shuts down when this is dropped"]
pub struct RunningBroker {
    pub(super) addresses: Addresses,
    pub(super) shards: ShardCount,
    pub(super) renewal: Renewal,
    pub(super) data_dir: DataDir,
    pub(super) inboxes: Vec<flume::Sender<Message>>,
    pub(super) threads: Threads,
    pub(super) audit_file: Arc<AuditFile>,
    pub(super) _store_threads: Option<millrace_bucket::StoreThreads>,
    pub(super) _watchdog: Option<Watchdog>,
    pub(super) _reader_memory: Option<ReaderMemory>,
}

impl RunningBroker {
    /// Returns the address of the native protocol listener.
    #[must_use]
    pub fn quic(&self) -> SocketAddr {
        self.addresses.quic
    }

    /// Returns the address of the first Kafka listener.
    #[must_use]
    pub fn kafka(&self) -> Option<SocketAddr> {
        self.addresses.kafka.first().map(|it| it.address)
    }

    /// Returns the address of the Kafka listener with this name.
    #[must_use]
    pub fn kafka_listener(&self, name: &str) -> Option<SocketAddr> {
        let mut listeners = self.addresses.kafka.iter();
        let listener = listeners.find(|it| it.settings.name.eq_ignore_ascii_case(name));
        listener.map(|it| it.address)
    }

    /// Returns the address of the HTTP listener (metrics and health).
    #[must_use]
    pub fn http(&self) -> Option<SocketAddr> {
        self.addresses.http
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
        round_trip_blocking(self.inboxes.first()?, |reply| {
            Message::Work(Box::new(move |shard: &Rc<Shard>| {
                let work = work(Rc::clone(shard));
                shard.spawn(async move { reply.send(work.await) });
            }))
        })
    }

    /// Completes startup in the background ([`opening::open`]) and then calls `callback` on shard 0.
    pub(crate) fn once_open(&self, callback: impl FnOnce() + Send + 'static) {
        let open = move |shard: &Rc<Shard>| {
            let opening = opening::open(Rc::clone(shard));
            shard.spawn(async move {
                opening.await;
                callback();
            });
        };
        if let Some(inbox) = self.inboxes.first() {
            // Ignoring the error is safe: the broker stops if a shard has exited.
            let _ = inbox.send(Message::Work(Box::new(open)));
        }
    }

    /// Returns the sum of a counter over all shards, without the cost of a full scrape.
    #[must_use]
    pub fn count(&self, counter: Counter) -> u64 {
        let count_on_shard = |inbox| {
            round_trip_blocking(inbox, |reply| {
                Message::Work(Box::new(move |shard| {
                    reply.send(shard.metrics().counter(counter));
                }))
            })
        };
        self.inboxes.iter().filter_map(count_on_shard).sum()
    }

    /// Returns the number of shards.
    #[must_use]
    pub fn shards(&self) -> ShardCount {
        self.shards
    }

    /// Applies a configuration produced by [`Config::updated`], and reloads the certificates that it
    /// names. If one is unusable, the old one remains in use and `/troubles` reports the reason.
    /// Returns the changed settings that have no effect because a dynamic setting overrides them.
    pub fn reconfigure(&self, config: &Config) -> Vec<&'static str> {
        self.renewal.reconfigure(config);
        let mut overridden = Vec::new();
        for inbox in &self.inboxes {
            let config = config.clone();
            // Ignoring a missing reply is safe: the broker stops if a shard has exited.
            let result = round_trip_blocking(inbox, |reply| {
                Message::Work(Box::new(move |shard| reply.send(shard.reconfigure(config))))
            });
            overridden = result.unwrap_or_default();
        }
        overridden
    }

    /// Opens the audit file named in `config`. Reopens it if it is already open, because it may
    /// have been rotated.
    pub(crate) fn reopen_audit(&self, config: &Config) {
        if let Err(error) = self.audit_file.switch_to(config.audit_file.0.as_deref()) {
            tracing::error!(%error, "cannot start the audit file thread");
        }
    }

    /// Records a change caused by SIGHUP in the audit file.
    pub(crate) fn audit_signal_change(
        &self,
        change_kind: ChangeKind,
        description: &dyn std::fmt::Display,
    ) {
        let origin = Origin {
            protocol: Some("signal"),
            ..Origin::default()
        };
        self.audit_file
            .record_change(origin, change_kind, description);
    }

    /// Shuts down cleanly: transfers leadership where possible, stops accepting requests, completes
    /// and acknowledges received ones, flushes every log, and marks the data directory as clean.
    ///
    /// # Errors
    /// [`ShutdownError`]. The broker is stopped in any case.
    pub fn shutdown(mut self) -> Result<(), ShutdownError> {
        let first = self.inboxes.first();
        let broker_epoch =
            first.and_then(|inbox| round_trip_blocking(inbox, Message::PrepareToStop));
        self.drain_and_stop()?;
        match broker_epoch.flatten() {
            Some(broker_epoch) => self.data_dir.mark_clean_with_epoch(broker_epoch)?,
            None => self.data_dir.mark_clean()?,
        }
        Ok(())
    }

    /// Sends the stop message to every shard repeatedly until all have exited. One message should
    /// suffice, but an executor has been observed to miss a wakeup that arrived as it went to
    /// sleep.
    fn stop_shards(&mut self) {
        let inboxes = std::mem::take(&mut self.inboxes);
        while !self.threads.have_exited() {
            for inbox in &inboxes {
                // A full inbox wakes its shard anyway, and a closed one means that the shard has
                // exited.
                let _ = inbox.try_send(Message::Stop);
            }
            std::thread::sleep(STOP_INTERVAL);
        }
    }

    fn drain_and_stop(&mut self) -> Result<(), ShutdownError> {
        self.renewal.stop();
        // Drain all shards concurrently, because a stream can span two of them.
        std::thread::scope(|scope| {
            for inbox in &self.inboxes {
                scope.spawn(|| round_trip_blocking(inbox, Message::Drain));
            }
        });
        self.stop_shards();
        let failed = std::mem::take(&mut self.threads).join();
        self.audit_file.close();
        failed
            .into_iter()
            .next()
            .map_or(Ok(()), |reason| Err(ShutdownError::Shard(reason)))
    }
}

impl Drop for RunningBroker {
    fn drop(&mut self) {
        if let Err(error) = self.drain_and_stop() {
            tracing::error!(%error, "the broker was dropped and did not shut down cleanly");
        }
    }
}

impl std::fmt::Debug for RunningBroker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RunningBroker")
            .field("quic", &self.addresses.quic)
            .finish_non_exhaustive()
    }
}
