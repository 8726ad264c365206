//! Broker startup and shutdown, used by the binary, the benchmark and the tests.
//!
//! The calling thread opens the data directory, binds the sockets in shard order, and starts one
//! executor per core. It keeps only a [`RunningBroker`] handle. The only global state is the logger
//! and the adjustable clock of `millrace dev`, so several brokers can run in one process.

mod certificates;
mod directories;
mod error;
mod expiry;
mod file_watch;
mod identity;
mod inputs;
mod lifecycle;
pub(crate) mod opening;
mod registration;
mod renewal;
mod running;
#[cfg(feature = "simulated")]
pub mod simulated;
mod slice;
mod sockets;
mod stores;
mod threads;

use std::sync::Arc;

use millrace_config::config::Config;
use millrace_config::host::Host;
use millrace_config::placement::{Topology, place};
use millrace_model::BrokerId;
use millrace_runtime::affinity;
use millrace_shard::audit::AuditFile;
use millrace_shard::shard::ShardRegistry;
use millrace_shard::shard::mesh::Message;

use crate::reader_memory::ReaderMemory;
use certificates::CertificateLoader;
pub use error::{ShutdownError, StartError};
use inputs::SharedShardInputs;
use registration::{StartupInfo, controller_identity};
use renewal::Renewal;
pub use running::RunningBroker;
use sockets::Sockets;
use stores::SharedStores;
use threads::{Threads, abort_on_shard_panic};

/// Starts brokers.
#[derive(Debug)]
pub struct Broker;

impl Broker {
    /// Starts a broker and returns when all shards are running. Kafka clients can connect at once,
    /// and are served when the broker has joined its cluster and has its users and token keys.
    ///
    /// # Errors
    /// [`StartError`]. No shard is left running.
    pub fn start(config: Config) -> Result<RunningBroker, StartError> {
        Self::start_with(config, None)
    }

    /// Starts a broker for `millrace dev`, whose clock any HTTP client can advance.
    pub(crate) fn start_in_dev(
        config: Config,
        registry: &Arc<ShardRegistry>,
    ) -> Result<RunningBroker, StartError> {
        let broker = Self::start_with(config, Some(Arc::clone(registry)))?;
        registry.register(&broker.inboxes);
        Ok(broker)
    }

    fn start_with(
        config: Config,
        dev: Option<Arc<ShardRegistry>>,
    ) -> Result<RunningBroker, StartError> {
        abort_on_shard_panic();
        let broker = BrokerId(config.node_id);
        let allowed = affinity::allowed().map_err(StartError::Cores)?;
        let cpus = config.cpu_list.select(allowed.into_iter().collect())?;
        let data_dir = config.open_data_dir()?;
        let shards = config.cores.shards(cpus.as_slice().len());
        let placements = place(&Topology::read(&Host::local(), &cpus, &config), &config);
        let sockets = Sockets::bind(&config, shards)?;
        let addresses = sockets.addresses.clone();
        let endpoints = registration::endpoints(&config, &addresses)?;
        let certificates = CertificateLoader::load(&config)?;
        let (stores, store_threads) = SharedStores::open(&config, shards)?;
        let audit_writer = Arc::new(AuditFile::new(broker));
        let all_inputs = SharedShardInputs {
            shards,
            broker,
            controller: controller_identity(
                &config,
                &StartupInfo::of(&data_dir, endpoints, shards)?,
            ),
            identity: certificates.identity().clone(),
            certificates: certificates.for_shards(),
            directories: Arc::clone(data_dir.directories()),
            epoch: data_dir.epoch(),
            cluster_id: data_dir.cluster_id().into(),
            stores,
            config: Arc::new(config),
            audit_file: Arc::clone(&audit_writer),
            dev,
            task_watches: (0..shards.get()).map(|_| Arc::default()).collect(),
        };
        let watchdog = all_inputs.watchdog()?;
        let config = Arc::clone(&all_inputs.config);
        let audit_file = config.audit_file.0.as_deref();
        audit_writer
            .switch_to(audit_file)
            .map_err(StartError::Audit)?;
        let (all_inputs, inboxes, ready) =
            all_inputs.into_shard_inputs(sockets.shard_listeners(shards));
        let mut threads = Threads::default();
        let io = match threads.start(all_inputs, &config, &placements) {
            Ok(io) => io,
            Err(error) => return Err(abort_startup(threads, inboxes, error, &ready)),
        };
        for _ in 0..shards.get() {
            match ready.recv() {
                Ok(Ok(())) => {}
                Ok(Err(error)) => return Err(abort_startup(threads, inboxes, error, &ready)),
                Err(_) => {
                    return Err(abort_startup(
                        threads,
                        inboxes,
                        StartError::FirstShardFailed,
                        &ready,
                    ));
                }
            }
        }
        let start_services = || {
            let memory = ReaderMemory::start(&config, &inboxes, placements)
                .map_err(StartError::ReaderMemory)?;
            let renewal = Renewal::start(certificates, inboxes.clone(), Arc::clone(&audit_writer));
            Ok((memory, renewal.map_err(StartError::CertificateWatch)?))
        };
        let (reader_memory, renewal) = match start_services() {
            Ok(started) => started,
            Err(error) => return Err(abort_startup(threads, inboxes, error, &ready)),
        };
        registration::log_listeners(&config, &addresses);
        let kafka = addresses
            .kafka
            .first()
            .map(|it| tracing::field::display(it.address));
        tracing::info!(quic = %addresses.quic, kafka, shards, %io, epoch = data_dir.epoch().0, "serving");
        Ok(RunningBroker {
            addresses,
            shards,
            renewal,
            data_dir,
            inboxes,
            threads,
            audit_file: audit_writer,
            _watchdog: watchdog,
            _store_threads: store_threads,
            _reader_memory: reader_memory,
        })
    }
}

/// Stops the shards that started and returns the error to report.
fn abort_startup(
    threads: Threads,
    inboxes: Vec<flume::Sender<Message>>,
    error: StartError,
    ready: &flume::Receiver<Result<(), StartError>>,
) -> StartError {
    for inbox in &inboxes {
        // A failed shard has dropped its inbox.
        let _ = inbox.try_send(Message::Stop);
    }
    drop(inboxes);
    threads.join();
    // Report the root cause, not the errors of the shards that failed because of it.
    match error {
        StartError::FirstShardFailed => {
            let others = ready.drain().filter_map(Result::err);
            let mut others = others.filter(|other| !matches!(other, StartError::FirstShardFailed));
            others.next().unwrap_or(StartError::FirstShardFailed)
        }
        error => error,
    }
}
