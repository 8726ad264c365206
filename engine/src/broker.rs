//! Broker startup and shutdown, used by the binary, the benchmark and the tests.
//!
//! The calling thread opens the data directory, binds the sockets in shard order, and starts one
//! executor per core. It keeps only a [`RunningBroker`] handle. The only global state is the logger
//! and the adjustable clock of `millrace dev`, so several brokers can run in one process.
//!
//! **Invariant:** a broker never runs with some shards missing. A panic on a shard aborts the
//! process after the panic message is printed. Otherwise that shard's partitions would be
//! unavailable while the broker appeared to be up.

pub(crate) mod cores;
mod life;
#[cfg(feature = "simulated")]
pub mod simulated;
mod slice;

use std::cell::Cell;
use std::convert::Infallible;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::{Arc, Once};
use std::time::Duration;

use millrace_config::checks;
use millrace_config::config::{Config, Period};
use millrace_config::data_dir::{DataDir, DataDirError};
use millrace_controller::{
    ControllerError, ControllerIdentity, KAFKA_LISTENER, QUIC_LISTENER, random_incarnation,
};
use millrace_model::{
    BrokerEpoch, BrokerId, ClusterId, IncarnationId, LeaderEpoch, ShardCount, ShardId,
};
use millrace_net::task_watch::TaskWatch;
use millrace_net::tls::TlsError;
use millrace_net::{
    BindError, Forwarding, PeerIdentity, ServerIdentity, SocketOptions, Steering, bind_group,
    bind_tcp_group,
};
use millrace_replication::cluster::{Endpoint, LeaseSettings};
use millrace_runtime::{Kind, Running, Start};
use millrace_shard::audit::{ChangeKind, Origin, Trail};
use millrace_shard::metrics::Counter;
use millrace_shard::partition::replicas::Throttle;
use millrace_shard::peers;
use millrace_shard::shard::access::SharedRules;
use millrace_shard::shard::certificates::CertificateFiles;
use millrace_shard::shard::journal::JournalError;
use millrace_shard::shard::mesh::{self, Message, ask_blocking};
use millrace_shard::shard::quotas::Accounts;
use millrace_shard::shard::{Shard, Switchboard, bound, controller_settings};
use millrace_storage::disk::DiskError;

use crate::reader_memory::ReaderMemory;
use crate::watchdog::{self, Watchdog};
use life::{ShardInputs, ShardListeners, ShardSockets, StartupRole};

/// Interval at which the stop message is resent until a shard exits.
const STOP_INTERVAL: Duration = Duration::from_millis(2);

/// Starts brokers.
#[derive(Debug)]
pub struct Broker;

/// The reason a broker failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The native or Kafka port cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The HTTP address cannot be bound.
    #[error("http: {0}")]
    Http(BindError),
    /// A shard cannot be started: a resource limit is too low, or io_uring is required but
    /// unavailable.
    #[error("shard {shard} failed to start: {reason}")]
    Executor {
        /// The shard.
        shard: ShardId,
        /// The reason.
        reason: String,
    },
    /// The watchdog thread cannot be spawned.
    #[error("cannot start the watchdog thread: {0}")]
    Watchdog(std::io::Error),
    /// The thread that distributes reader memory cannot be spawned.
    #[error("cannot start the reader memory thread: {0}")]
    ReaderMemory(std::io::Error),
    /// The audit file's writer thread cannot be spawned.
    #[error("cannot start the audit file thread: {0}")]
    Audit(std::io::Error),
    /// The CPU affinity of the process cannot be read.
    #[error("cannot read the CPU affinity of the process: {0}")]
    Cores(std::io::Error),
    /// The file system does not support direct I/O.
    #[error(
        "the file system of {} has no direct I/O ({source}); for development, set disk.mode = buffered", data_dir.display()
    )]
    NoDirectIo {
        /// The data directory.
        data_dir: PathBuf,
        /// The operating system error.
        source: std::io::Error,
    },
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The operating system failed to provide random bytes.
    #[error("cannot get random bytes from the operating system: {0}")]
    Random(std::io::Error),
    /// The metadata cannot be read. The cause is a string because the original error cannot leave
    /// its shard.
    #[error("{0}")]
    Metadata(String),
    /// A journal cannot be read.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// A shard's QUIC endpoint failed.
    #[error("the QUIC endpoint: {source}")]
    Endpoint {
        /// The operating system error.
        source: std::io::Error,
    },
    /// Shard 0, which loads the metadata, failed. It reports the cause separately.
    #[error("shard 0 did not start")]
    FounderFailed,
}

impl From<ControllerError> for StartError {
    fn from(error: ControllerError) -> Self {
        Self::Metadata(error.to_string())
    }
}

impl Broker {
    /// Starts a broker and returns when all shards are serving.
    ///
    /// # Errors
    /// [`StartError`]. No shard is left running.
    pub fn start(config: Config) -> Result<RunningBroker, StartError> {
        Self::start_with(config, None)
    }

    /// Starts a broker for `millrace dev`, whose clock any HTTP client can advance.
    pub(crate) fn start_in_dev(
        config: Config,
        switchboard: &Arc<Switchboard>,
    ) -> Result<RunningBroker, StartError> {
        let broker = Self::start_with(config, Some(Arc::clone(switchboard)))?;
        switchboard.connect(&broker.inboxes);
        Ok(broker)
    }

    fn start_with(
        config: Config,
        dev: Option<Arc<Switchboard>>,
    ) -> Result<RunningBroker, StartError> {
        end_process_on_panic_of_a_shard();
        let broker = BrokerId(config.node_id);
        let cluster = config.cluster().map(|cluster| cluster.id);
        let data_dir = DataDir::open_in(&config.data_dir, broker, cluster)?;
        let cores = cores::allowed().map_err(StartError::Cores)?;
        let shards = config.cores.shards(cores.len());
        let sockets = Sockets::bind(&config, shards)?;
        let (quic, kafka, http) = (sockets.quic, sockets.kafka_addr, sockets.http_addr);
        let identity = Identity::of(&config)?;
        let trail = Arc::new(Trail::new(broker));
        let all_inputs = SharedShardInputs {
            shards,
            broker,
            controller: controller_identity(
                &config,
                &StartupInfo::of(&data_dir, &sockets, shards)?,
            ),
            identity: identity.clone(),
            epoch: data_dir.epoch(),
            cluster_id: data_dir.cluster_id().into(),
            config: Arc::new(config),
            trail: Arc::clone(&trail),
            dev,
            task_watches: (0..shards.get()).map(|_| Arc::default()).collect(),
        };
        let pinned = all_inputs.config.shard_pinned;
        let watchdog = all_inputs.watchdog()?;
        let config = Arc::clone(&all_inputs.config);
        let audit_file = config.audit_file.0.as_deref();
        trail.follow(audit_file).map_err(StartError::Audit)?;
        let (all_inputs, inboxes, ready) = all_inputs.all(sockets.entrances(shards));
        let mut threads = Threads(Vec::new());
        let io = checks::runtime(&config);
        if let Err(error) = threads.start(all_inputs, io, pinned.then_some(cores.as_slice())) {
            return Err(give_up(threads, inboxes, error, &ready));
        }
        for _ in 0..shards.get() {
            match ready.recv() {
                Ok(Ok(())) => {}
                Ok(Err(error)) => return Err(give_up(threads, inboxes, error, &ready)),
                Err(_) => return Err(give_up(threads, inboxes, StartError::FounderFailed, &ready)),
            }
        }
        let reader_memory = match ReaderMemory::start(&config, &inboxes) {
            Ok(reader_memory) => reader_memory,
            Err(error) => {
                let error = StartError::ReaderMemory(error);
                return Err(give_up(threads, inboxes, error, &ready));
            }
        };
        tracing::info!(%quic, kafka = kafka.map(tracing::field::display), shards, %io, epoch = data_dir.epoch().0, "serving");
        Ok(RunningBroker {
            quic,
            kafka,
            http,
            shards,
            config,
            identity,
            data_dir,
            inboxes,
            threads,
            trail,
            _watchdog: watchdog,
            _reader_memory: reader_memory,
        })
    }
}

/// Stops the shards that started and returns the error to report.
fn give_up(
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
        StartError::FounderFailed => {
            let others = ready.drain().filter_map(Result::err);
            let mut others = others.filter(|other| !matches!(other, StartError::FounderFailed));
            others.next().unwrap_or(StartError::FounderFailed)
        }
        error => error,
    }
}

/// Broker properties derived from the data directory and the bound sockets.
struct StartupInfo {
    cluster_id: ClusterId,
    /// The broker epoch of the previous run, if it shut down cleanly.
    clean_from: Option<BrokerEpoch>,
    shards: ShardCount,
    quic: SocketAddr,
    kafka: Option<SocketAddr>,
    /// Identifies this run of the process.
    incarnation: IncarnationId,
}

impl StartupInfo {
    fn of(data_dir: &DataDir, sockets: &Sockets, shards: ShardCount) -> Result<Self, StartError> {
        let cluster_id = data_dir.cluster_id().parse().map_err(|_| {
            StartError::Metadata(format!(
                "cluster.id `{}` in {} is invalid: expected 32 hexadecimal digits",
                data_dir.cluster_id(),
                data_dir.path().display()
            ))
        })?;
        Ok(Self {
            cluster_id,
            clean_from: data_dir.clean_from(),
            shards,
            quic: sockets.quic,
            kafka: sockets.kafka_addr,
            incarnation: random_incarnation().map_err(StartError::Random)?,
        })
    }
}

/// Builds the broker's identity for the controller, in a cluster or standalone.
fn controller_identity(config: &Config, startup: &StartupInfo) -> ControllerIdentity {
    let endpoint = |listener: &str, (host, port)| Endpoint {
        listener: listener.to_owned(),
        host,
        port,
    };
    let quic = endpoint(QUIC_LISTENER, config.quic_endpoint(startup.quic));
    let kafka = startup.kafka.map(|bound| {
        let advertised = config.advertised_listeners.0.clone();
        let (host, _) = config.quic_endpoint(startup.quic);
        endpoint(KAFKA_LISTENER, advertised.unwrap_or((host, bound.port())))
    });
    let millis = |period: Period| u64::try_from(period.0.as_millis()).unwrap_or(u64::MAX);
    let cluster = config.cluster();
    let voters = cluster.iter().flat_map(|cluster| cluster.voters);
    let identity = ControllerIdentity {
        clean_from: startup.clean_from,
        voters: voters.map(|voter| voter.broker).collect(),
        rack: config.broker_rack.0.clone(),
        endpoints: std::iter::once(quic).chain(kafka).collect(),
        shards: startup.shards.get(),
        has_peers: cluster.is_some(),
        leases: LeaseSettings {
            session_timeout_ms: millis(config.broker_session_timeout),
        },
        heartbeat_interval_ms: millis(config.broker_heartbeat_interval),
        ..ControllerIdentity::alone(
            BrokerId(config.node_id),
            startup.cluster_id,
            startup.incarnation,
        )
    };
    identity.with(controller_settings(config))
}

/// The TLS identity that the broker presents.
#[derive(Clone)]
enum Identity {
    /// A cluster member presents the same certificate to peers and clients, and requests a client
    /// certificate.
    Member(PeerIdentity),
    Alone(ServerIdentity),
}

impl Identity {
    /// Loads the identity from the configured files, or else from the data directory.
    fn of(config: &Config) -> Result<Self, TlsError> {
        if let Some(peer) = peers::identity(config)? {
            return Ok(Self::Member(peer));
        }
        match (&config.tls_certificate.0, &config.tls_key.0) {
            (Some(certificate), Some(key)) => ServerIdentity::from_files(certificate, key),
            _ => ServerIdentity::in_data_dir(&config.data_dir),
        }
        .map(Self::Alone)
    }

    fn server(&self) -> &ServerIdentity {
        match self {
            Self::Member(peer) => peer.server(),
            Self::Alone(server) => server,
        }
    }

    fn peer(&self) -> Option<&PeerIdentity> {
        match self {
            Self::Member(peer) => Some(peer),
            Self::Alone(_) => None,
        }
    }
}

/// All listening sockets of a broker.
struct Sockets {
    quic: SocketAddr,
    shards: Vec<std::net::UdpSocket>,
    /// One listener per shard, or empty if the Kafka protocol is disabled.
    kafka: Vec<TcpListener>,
    kafka_addr: Option<SocketAddr>,
    http: Option<TcpListener>,
    http_addr: Option<SocketAddr>,
}

impl Sockets {
    fn bind(config: &Config, shards: ShardCount) -> Result<Self, StartError> {
        let group = bind_group(config.quic, shards, &SocketOptions::default())?;
        if let Steering::Refused(error) = &group.steering {
            tracing::warn!(%error, "the kernel does not steer datagrams; shards forward them");
        }
        let kafka = match config.kafka.0 {
            Some(addr) => Some(bind_tcp_group(addr, shards)?),
            None => None,
        };
        let kafka_addr = kafka.as_ref().map(|group| group.addr);
        let mut http = None;
        let mut http_addr = None;
        if let Some(addr) = config.http.0 {
            let group = bind_tcp_group(addr, ShardCount::MIN).map_err(StartError::Http)?;
            http_addr = Some(group.addr);
            http = group.listeners.into_iter().next();
        }
        Ok(Self {
            quic: group.addr,
            shards: group.sockets,
            kafka: kafka.map_or_else(Vec::new, |group| group.listeners),
            kafka_addr,
            http,
            http_addr,
        })
    }
}

impl Sockets {
    /// Distributes the sockets among the shards.
    fn entrances(self, shards: ShardCount) -> Vec<ShardListeners> {
        let (mut kafka, mut http) = (self.kafka.into_iter(), self.http);
        let sockets = self.shards.into_iter().zip(Forwarding::between(shards));
        let entrances = sockets.map(|(quic, forwarding)| {
            ShardListeners::Sockets(ShardSockets {
                quic,
                forwarding,
                kafka: kafka.next(),
                http: http.take(),
            })
        });
        entrances.collect()
    }
}

/// Startup inputs common to all shards.
struct SharedShardInputs {
    shards: ShardCount,
    broker: BrokerId,
    identity: Identity,
    epoch: LeaderEpoch,
    cluster_id: Arc<str>,
    controller: ControllerIdentity,
    config: Arc<Config>,
    /// The audit file.
    trail: Arc<Trail>,
    dev: Option<Arc<Switchboard>>,
    task_watches: Vec<Arc<TaskWatch>>,
}

type Ready = flume::Receiver<Result<(), StartError>>;

impl SharedShardInputs {
    /// Starts the watchdog for all shards, unless it is disabled in the configuration.
    fn watchdog(&self) -> Result<Option<Watchdog>, StartError> {
        let bound = self.config.shard_stall.0;
        if bound.is_zero() {
            return Ok(None);
        }
        let watchdog = Watchdog::start(self.task_watches.clone(), bound, watchdog::log);
        watchdog.map(Some).map_err(StartError::Watchdog)
    }

    fn all(
        self,
        entrances: Vec<ShardListeners>,
    ) -> (Vec<ShardInputs>, Vec<flume::Sender<Message>>, Ready) {
        let (say_ready, ready) = flume::unbounded();
        let mesh_endpoints = mesh::mesh(self.shards.get());
        let inboxes = mesh_endpoints
            .first()
            .map(mesh::MeshEndpoint::inboxes)
            .unwrap_or_default();
        let mut founding = founding_roles(self.shards, self.controller.clone());
        let throttle = Throttle::new(None, None);
        bound(&throttle, &self.config);
        let throttle = Arc::new(throttle);
        let rules = Arc::<SharedRules>::default();
        let accounts = Arc::<Accounts>::default();
        let all_inputs = (0..).zip(mesh_endpoints.into_iter().zip(entrances)).map(
            |(id, (mesh_endpoint, entrance))| ShardInputs {
                id: ShardId(id),
                shards: self.shards,
                broker: self.broker,
                epoch: self.epoch,
                cluster_id: Arc::clone(&self.cluster_id),
                config: Arc::clone(&self.config),
                mesh_endpoint,
                entrance,
                identity: self.identity.server().clone(),
                peer: self.identity.peer().cloned(),
                founding: founding.remove(0),
                throttle: Arc::clone(&throttle),
                rules: Arc::clone(&rules),
                accounts: Arc::clone(&accounts),
                trail: Arc::clone(&self.trail),
                dev: self.dev.clone(),
                task_watch: Arc::clone(&self.task_watches[usize::from(id)]),
                ready: say_ready.clone(),
            },
        );
        (all_inputs.collect(), inboxes, ready)
    }
}

fn founding_roles(shards: ShardCount, identity: ControllerIdentity) -> Vec<StartupRole> {
    let (tell, told): (Vec<_>, Vec<_>) = (1..shards.get()).map(|_| flume::bounded(1)).unzip();
    let members = told.into_iter().map(StartupRole::Member);
    std::iter::once(StartupRole::Founder(Box::new(identity), tell))
        .chain(members)
        .collect()
}

/// The shard threads, each with a channel that disconnects when the shard exits. Each thread
/// returns the number of logs that failed to write accepted records.
struct Threads(Vec<(Running<usize>, flume::Receiver<Infallible>)>);

impl Threads {
    /// Starts the shards, pinned to `cores` if given.
    fn start(
        &mut self,
        all_inputs: Vec<ShardInputs>,
        kind: Kind,
        cores: Option<&[usize]>,
    ) -> Result<(), StartError> {
        for inputs in all_inputs {
            let id = inputs.id;
            let how = Start {
                name: format!("shard-{id}"),
                core: cores.map(|cores| cores[usize::from(id.0) % cores.len()]),
                kind,
            };
            let (alive, ended) = flume::bounded(0);
            let started = millrace_runtime::start(&how, move || async move {
                SHARD.set(Some(id));
                let _alive: flume::Sender<Infallible> = alive;
                if let Err(error) = slice::shorten() {
                    tracing::debug!(%error, "cannot set the time slice of this shard; it keeps the default");
                }
                life::run(inputs, None, |_| {}).await
            });
            let started = started.map_err(|error| StartError::Executor {
                shard: id,
                reason: error.to_string(),
            });
            // On error, dropping the remaining inputs closes the channels that started shards wait
            // on.
            self.0.push((started?, ended));
        }
        Ok(())
    }

    fn have_ended(&self) -> bool {
        self.0.iter().all(|(_, ended)| ended.is_disconnected())
    }

    fn join(self) -> Vec<String> {
        let failed = self
            .0
            .into_iter()
            .filter_map(|(thread, _)| match thread.join() {
                Ok(0) => None,
                Ok(logs) => Some(format!(
                    "{logs} logs have records that could not be written"
                )),
                Err(reason) => Some(reason),
            });
        failed.collect()
    }
}

thread_local! {
    /// The shard running on this thread, if any.
    static SHARD: Cell<Option<ShardId>> = const { Cell::new(None) };
}

/// Installs a panic hook that aborts the process after a shard's panic message is printed. A hook
/// is needed because an executor may catch a task's panic and continue without the task.
fn end_process_on_panic_of_a_shard() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let say = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            say(panic);
            if let Some(shard) = SHARD.get() {
                tracing::error!(%shard, "a shard has panicked; aborting the broker");
                std::process::abort();
            }
        }));
    });
}

/// A running broker. Dropping it without [`RunningBroker::shutdown`] also shuts it down.
#[must_use = "the broker shuts down when this is dropped"]
pub struct RunningBroker {
    quic: SocketAddr,
    kafka: Option<SocketAddr>,
    http: Option<SocketAddr>,
    shards: ShardCount,
    config: Arc<Config>,
    identity: Identity,
    data_dir: DataDir,
    inboxes: Vec<flume::Sender<Message>>,
    threads: Threads,
    trail: Arc<Trail>,
    _watchdog: Option<Watchdog>,
    _reader_memory: Option<ReaderMemory>,
}

/// The reason a shutdown was not clean. The next start runs crash recovery.
#[derive(Debug, thiserror::Error)]
pub enum ShutdownError {
    /// A shard exited abnormally.
    #[error("a shard did not shut down cleanly: {0}")]
    Shard(String),
    /// The clean-shutdown marker cannot be written.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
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
        let failed = std::mem::replace(&mut self.threads, Threads(Vec::new())).join();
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
