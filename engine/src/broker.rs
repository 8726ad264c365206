//! A broker from start to shutdown, as the binary, the benchmark and the tests run it.
//!
//! The caller's thread opens the data directory, binds the sockets in shard order, and starts
//! one executor a core. It keeps nothing but the handle: a [`RunningBroker`]. There is no
//! global state but the log's, and the clock that `millrace dev` turns, so several brokers can run in one process.
//!
//! **Invariant:** no half-alive broker. A shard that panics ends the process, after the panic's
//! message: its partitions would otherwise be gone while others pretend to serve.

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
use millrace_storage::disk::DiskError;

use crate::audit::{Deed, Origin, Trail};
use crate::checks;
use crate::config::{Config, Period};
use crate::data_dir::{DataDir, DataDirError};
use crate::metrics::Counter;
use crate::partition::replicas::Throttle;
use crate::peers;
use crate::reader_memory::ReaderMemory;
use crate::shard::access::SharedRules;
use crate::shard::certificates::CertificateFiles;
use crate::shard::journal::JournalError;
use crate::shard::mesh::{self, Message, ask_blocking};
use crate::shard::quotas::Accounts;
use crate::shard::{Shard, Switchboard, bound, controller_settings};
use crate::watchdog::{self, Watchdog};
use life::{Birth, Entrance, FoundingRole, ShardSockets};

/// How often a shard is told to stop until it has.
const STOP_INTERVAL: Duration = Duration::from_millis(2);

/// Starts brokers.
#[derive(Debug)]
pub struct Broker;

/// Why a broker did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The port of the native or of the Kafka protocol is not to be had.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The address for HTTP is not to be had.
    #[error("http: {0}")]
    Http(BindError),
    /// A shard cannot be started: a limit is too low, or io_uring is missing where it is asked for.
    #[error("shard {shard} does not start: {reason}")]
    Executor {
        /// The shard.
        shard: ShardId,
        /// The reason.
        reason: String,
    },
    /// The thread that watches the shards cannot be made.
    #[error("the watchdog has no thread: {0}")]
    Watchdog(std::io::Error),
    /// The thread that shares out memory among readers cannot be made.
    #[error("the memory for readers has no thread: {0}")]
    ReaderMemory(std::io::Error),
    /// The thread that writes the audit file cannot be made.
    #[error("the audit file has no thread: {0}")]
    Audit(std::io::Error),
    /// The cores of this process are not known.
    #[error("the cores that this process may use are not known: {0}")]
    Cores(std::io::Error),
    /// The file system has no direct I/O.
    #[error(
        "the file system of {} has no direct I/O ({source}); for development, disk.mode = \
         buffered does without", data_dir.display()
    )]
    NoDirectIo {
        /// The data directory.
        data_dir: PathBuf,
        /// The system's reason.
        source: std::io::Error,
    },
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The system gives no random bytes.
    #[error("the system gives no random bytes: {0}")]
    Random(std::io::Error),
    /// The metadata cannot be read: why, as text, for the cause stays on its shard.
    #[error("{0}")]
    Metadata(String),
    /// A journal cannot be read.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// A shard's QUIC endpoint failed.
    #[error("the QUIC endpoint: {source}")]
    Endpoint {
        /// The system's reason.
        source: std::io::Error,
    },
    /// Shard 0, which reads the metadata, has failed, and says itself why.
    #[error("shard 0 did not start")]
    FounderFailed,
}

impl From<ControllerError> for StartError {
    fn from(error: ControllerError) -> Self {
        Self::Metadata(error.to_string())
    }
}

impl Broker {
    /// Starts a broker and returns when all its shards serve.
    ///
    /// # Errors
    /// [`StartError`]; nothing runs then.
    pub fn start(config: Config) -> Result<RunningBroker, StartError> {
        Self::start_with(config, None)
    }

    /// The same, for a process that is `millrace dev`: whoever can ask over HTTP can turn its clock.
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
        let births = Births {
            shards,
            broker,
            controller: controller_identity(&config, &Bearings::of(&data_dir, &sockets, shards)?),
            identity: identity.clone(),
            epoch: data_dir.epoch(),
            cluster_id: data_dir.cluster_id().into(),
            config: Arc::new(config),
            trail: Arc::clone(&trail),
            dev,
            task_watches: (0..shards.get()).map(|_| Arc::default()).collect(),
        };
        let pinned = births.config.shard_pinned;
        let watchdog = births.watchdog()?;
        let config = Arc::clone(&births.config);
        let audit_file = config.audit_file.0.as_deref();
        trail.follow(audit_file).map_err(StartError::Audit)?;
        let (births, inboxes, ready) = births.all(sockets.entrances(shards));
        let mut threads = Threads(Vec::new());
        let io = checks::runtime(&config);
        if let Err(error) = threads.start(births, io, pinned.then_some(cores.as_slice())) {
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

/// Ends the shards that did start.
fn give_up(
    threads: Threads,
    inboxes: Vec<flume::Sender<Message>>,
    error: StartError,
    ready: &flume::Receiver<Result<(), StartError>>,
) -> StartError {
    for inbox in &inboxes {
        // A shard that has failed has no inbox.
        let _ = inbox.try_send(Message::Stop);
    }
    drop(inboxes);
    threads.join();
    // The shard that failed first is the one to name, not those that failed with it.
    match error {
        StartError::FounderFailed => {
            let others = ready.drain().filter_map(Result::err);
            let mut others = others.filter(|other| !matches!(other, StartError::FounderFailed));
            others.next().unwrap_or(StartError::FounderFailed)
        }
        error => error,
    }
}

/// What a data directory and the sockets say of a broker.
struct Bearings {
    cluster_id: ClusterId,
    /// Its last uptime, if that ended in good order.
    clean_from: Option<BrokerEpoch>,
    shards: ShardCount,
    quic: SocketAddr,
    kafka: Option<SocketAddr>,
    /// This run of the process.
    incarnation: IncarnationId,
}

impl Bearings {
    fn of(data_dir: &DataDir, sockets: &Sockets, shards: ShardCount) -> Result<Self, StartError> {
        let cluster_id = data_dir.cluster_id().parse().map_err(|_| {
            StartError::Metadata(format!(
                "cluster.id `{}` in {} is not one: 32 hexadecimal digits",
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

/// Who this broker is to the others, or to itself if it is alone.
fn controller_identity(config: &Config, bearings: &Bearings) -> ControllerIdentity {
    let endpoint = |listener: &str, (host, port)| Endpoint {
        listener: listener.to_owned(),
        host,
        port,
    };
    let quic = endpoint(QUIC_LISTENER, config.quic_endpoint(bearings.quic));
    let kafka = bearings.kafka.map(|bound| {
        let advertised = config.advertised_listeners.0.clone();
        let (host, _) = config.quic_endpoint(bearings.quic);
        endpoint(KAFKA_LISTENER, advertised.unwrap_or((host, bound.port())))
    });
    let millis = |period: Period| u64::try_from(period.0.as_millis()).unwrap_or(u64::MAX);
    let cluster = config.cluster();
    let voters = cluster.iter().flat_map(|cluster| cluster.voters);
    let identity = ControllerIdentity {
        clean_from: bearings.clean_from,
        voters: voters.map(|voter| voter.broker).collect(),
        rack: config.broker_rack.0.clone(),
        endpoints: std::iter::once(quic).chain(kafka).collect(),
        shards: bearings.shards.get(),
        has_peers: cluster.is_some(),
        leases: LeaseSettings {
            session_timeout_ms: millis(config.broker_session_timeout),
        },
        heartbeat_interval_ms: millis(config.broker_heartbeat_interval),
        ..ControllerIdentity::alone(
            BrokerId(config.node_id),
            bearings.cluster_id,
            bearings.incarnation,
        )
    };
    identity.with(controller_settings(config))
}

/// What the broker shows to whoever connects.
#[derive(Clone)]
enum Identity {
    /// One of a cluster shows peers and clients the same certificate, and asks for one.
    Member(PeerIdentity),
    Alone(ServerIdentity),
}

impl Identity {
    /// The identity in the files that the configuration names, or in its data directory.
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

/// Everything that listens.
struct Sockets {
    quic: SocketAddr,
    shards: Vec<std::net::UdpSocket>,
    /// One a shard, or none at all.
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
    /// What each shard has of them.
    fn entrances(self, shards: ShardCount) -> Vec<Entrance> {
        let (mut kafka, mut http) = (self.kafka.into_iter(), self.http);
        let sockets = self.shards.into_iter().zip(Forwarding::between(shards));
        let entrances = sockets.map(|(quic, forwarding)| {
            Entrance::Sockets(ShardSockets {
                quic,
                forwarding,
                kafka: kafka.next(),
                http: http.take(),
            })
        });
        entrances.collect()
    }
}

/// What all shards are made of.
struct Births {
    shards: ShardCount,
    broker: BrokerId,
    identity: Identity,
    epoch: LeaderEpoch,
    cluster_id: Arc<str>,
    controller: ControllerIdentity,
    config: Arc<Config>,
    /// Where the audit file is written.
    trail: Arc<Trail>,
    dev: Option<Arc<Switchboard>>,
    task_watches: Vec<Arc<TaskWatch>>,
}

type Ready = flume::Receiver<Result<(), StartError>>;

impl Births {
    /// Watches all shards, unless the configuration says that nobody does.
    fn watchdog(&self) -> Result<Option<Watchdog>, StartError> {
        let bound = self.config.shard_stall.0;
        if bound.is_zero() {
            return Ok(None);
        }
        let watchdog = Watchdog::start(self.task_watches.clone(), bound, watchdog::log);
        watchdog.map(Some).map_err(StartError::Watchdog)
    }

    fn all(self, entrances: Vec<Entrance>) -> (Vec<Birth>, Vec<flume::Sender<Message>>, Ready) {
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
        let births = (0..).zip(mesh_endpoints.into_iter().zip(entrances)).map(
            |(id, (mesh_endpoint, entrance))| Birth {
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
        (births.collect(), inboxes, ready)
    }
}

fn founding_roles(shards: ShardCount, identity: ControllerIdentity) -> Vec<FoundingRole> {
    let (tell, told): (Vec<_>, Vec<_>) = (1..shards.get()).map(|_| flume::bounded(1)).unzip();
    let members = told.into_iter().map(FoundingRole::Member);
    std::iter::once(FoundingRole::Founder(Box::new(identity), tell))
        .chain(members)
        .collect()
}

/// The shards' threads, each with a channel that ends when its shard does. They return how many logs
/// could not write what they had taken.
struct Threads(Vec<(Running<usize>, flume::Receiver<Infallible>)>);

impl Threads {
    /// Each on a core of its own, or wherever the system puts them.
    fn start(
        &mut self,
        births: Vec<Birth>,
        kind: Kind,
        cores: Option<&[usize]>,
    ) -> Result<(), StartError> {
        for birth in births {
            let id = birth.id;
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
                    tracing::debug!(%error, "this shard has a time slice like any other thread");
                }
                life::run(birth, None, |_| {}).await
            });
            let started = started.map_err(|error| StartError::Executor {
                shard: id,
                reason: error.to_string(),
            });
            // The births that are left are dropped, and with them what started shards wait for.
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
    /// The shard that this thread runs, if it does.
    static SHARD: Cell<Option<ShardId>> = const { Cell::new(None) };
}

/// Makes a panic on a shard's thread the end of the process, after its message. In the hook, for an
/// executor may catch the unwinding of a task and would go on without it.
fn end_process_on_panic_of_a_shard() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let say = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            say(panic);
            if let Some(shard) = SHARD.get() {
                tracing::error!(%shard, "a shard has panicked, the broker ends");
                std::process::abort();
            }
        }));
    });
}

/// A broker that serves. Dropping it without [`RunningBroker::shutdown`] shuts it down too.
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

/// Why a shutdown was not clean. The next start recovers, as after a crash.
#[derive(Debug, thiserror::Error)]
pub enum ShutdownError {
    /// A shard ended otherwise than asked.
    #[error("a shard did not end in good order: {0}")]
    Shard(String),
    /// The mark of a clean shutdown cannot be written.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}

impl RunningBroker {
    /// Address of the native protocol.
    #[must_use]
    pub fn quic(&self) -> SocketAddr {
        self.quic
    }

    /// Address of the Kafka protocol.
    #[must_use]
    pub fn kafka(&self) -> Option<SocketAddr> {
        self.kafka
    }

    /// Address of metrics and health.
    #[must_use]
    pub fn http(&self) -> Option<SocketAddr> {
        self.http
    }

    /// Does `work` on the first shard and blocks until it is done. None if that has ended.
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

    /// The sum of a counter over all shards, without the work of a scrape.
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

    /// How many shards it has.
    #[must_use]
    pub fn shards(&self) -> ShardCount {
        self.shards
    }

    /// Reads the certificates again, from the files that this configuration names, and shows them from the next connection
    /// on. Connections that are there stay. Returns the certificate's file.
    ///
    /// # Errors
    /// They cannot be used, have expired, or are another broker's; the old ones stay, and `/troubles` says why.
    pub fn renew_certificates(&self, config: &Config) -> Result<PathBuf, TlsError> {
        let renewed = self.exchange_certificates(config);
        let refused = renewed.as_ref().err().map(ToString::to_string);
        for inbox in &self.inboxes {
            let refused = refused.clone();
            // A shard that has ended ends the broker.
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
        // Who is one of a cluster stays so until a restart, whatever the configuration says by now.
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
                // What is shown already may have run out meanwhile, and there is nothing better.
                if new.fingerprint() != before {
                    new.check_time()?;
                }
                own.server().exchange(new);
            }
        }
        let certificate = self.identity.server().certificate();
        if self.identity.server().fingerprint() != before {
            let deed = Deed {
                told: "the broker shows another certificate",
                operation: "Alter",
                resource: "certificate",
            };
            self.changed_by_signal(deed, &certificate.display());
        }
        Ok(certificate)
    }

    /// Takes up what [`Config::updated`] has made of the configuration in force. Returns which of the changed settings do not
    /// count, because others that were set while the cluster runs go before them.
    pub fn reconfigure(&self, config: &Config) -> Vec<&'static str> {
        let mut outranked = Vec::new();
        for inbox in &self.inboxes {
            let config = config.clone();
            // A shard that has ended ends the broker.
            let told = ask_blocking(inbox, |reply| {
                Message::Work(Box::new(move |shard| reply.send(shard.reconfigure(config))))
            });
            outranked = told.unwrap_or_default();
        }
        outranked
    }

    /// Opens the audit file that this configuration names, anew if it is open: it may have been moved away.
    pub(crate) fn reopen_audit(&self, config: &Config) {
        if let Err(error) = self.trail.follow(config.audit_file.0.as_deref()) {
            tracing::error!(%error, "the audit file has no thread");
        }
    }

    /// Puts into the audit file what SIGHUP has changed.
    pub(crate) fn changed_by_signal(&self, deed: Deed, what: &dyn std::fmt::Display) {
        let origin = Origin {
            protocol: Some("signal"),
            ..Origin::default()
        };
        self.trail.changed(origin, deed, what);
    }

    /// Shuts down in good order: gives up what other brokers can lead, takes nothing new, finishes and acknowledges what was
    /// received, flushes every log, marks the data directory as clean.
    ///
    /// # Errors
    /// [`ShutdownError`]. The broker has ended all the same.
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

    /// Tells every shard to stop, and again until it has ended. Once should do, but an
    /// executor that was told while it fell asleep has been seen to sleep on.
    fn stop_shards(&mut self) {
        let inboxes = std::mem::take(&mut self.inboxes);
        while !self.threads.have_ended() {
            for inbox in &inboxes {
                // A full inbox wakes its shard as well; one that is gone needs no telling.
                let _ = inbox.try_send(Message::Stop);
            }
            std::thread::sleep(STOP_INTERVAL);
        }
    }

    fn end(&mut self) -> Result<(), ShutdownError> {
        // All drain at the same time, for streams may run over two of them.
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
            tracing::error!(%error, "the broker was dropped and did not end in good order");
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
