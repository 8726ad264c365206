//! Loads the certificates of the broker, its Kafka listeners and its HTTP port. This reads files, so
//! it never runs on a shard.
//!
//! **Invariant:** an unusable file prevents the start. Later, it leaves the previous certificate of
//! that port in use, and does not keep the other ports from changing theirs.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use millrace_config::config::{Config, KafkaListener, ListenerProtocol};
use millrace_net::tls::{ClientAuth, TcpIdentity, TlsError, TlsOptions, certificate_expiries};
use millrace_shard::shard::certificates::LoadedCertificates;

use super::StartError;
use super::identity::Identity;
use super::registration::advertised_host;

/// The certificates in use and the configuration that names their files.
pub(super) struct CertificateLoader {
    config: Config,
    identity: Identity,
    /// The ports that offer TLS.
    ports: Vec<(TlsPort, TcpIdentity)>,
    /// The expiry of the cluster's CA.
    ca_expiry: Option<i64>,
    reload_errors: Vec<String>,
    /// The state of the files just before they were last read.
    stamps: Vec<Option<FileStamp>>,
}

/// A TCP port that offers TLS.
struct TlsPort {
    /// The index of the Kafka listener, or `None` for the HTTP port.
    listener: Option<usize>,
    /// The name in messages.
    title: String,
    /// The metric labels of its certificate and of its CA.
    labels: [String; 2],
    options: TlsOptions,
    /// The host name that clients expect in the certificate.
    host: Option<String>,
}

/// The device, inode, length and change time of a file.
type FileStamp = (u64, u64, u64, i64, i64);

impl CertificateLoader {
    /// Loads all certificates.
    ///
    /// # Errors
    /// A file is unusable.
    pub(super) fn load(config: &Config) -> Result<Self, StartError> {
        let stamps = stamps(config);
        let mut loader = Self {
            config: config.clone(),
            identity: Identity::load(config)?,
            ports: Vec::new(),
            ca_expiry: ca_expiry(config),
            reload_errors: Vec::new(),
            stamps,
        };
        for port in tls_ports(config) {
            let identity = loader.load_port(&port).map_err(|source| {
                let (port, source) = (port.title.clone(), Box::new(source));
                StartError::PortTls { port, source }
            })?;
            if let Err(error) = identity.check_validity() {
                tracing::warn!(%error, "{}: clients will reject the certificate", port.title);
            }
            port.check_host(&identity);
            loader.ports.push((port, identity));
        }
        loader.update_native_port();
        Ok(loader)
    }

    /// Takes the files and TLS settings for the next reload from `config`.
    pub(super) fn configure(&mut self, config: &Config) {
        self.config = config.clone();
    }

    /// Reads all files again. Returns the names of the certificates that have changed; errors are
    /// available from [`Self::reload_errors`].
    pub(super) fn reload(&mut self) -> Vec<String> {
        self.stamps = stamps(&self.config);
        self.reload_errors.clear();
        let mut changed = Vec::new();
        let has_own_changed = match self.identity.renew(&self.config) {
            Ok(has_changed) => {
                self.ca_expiry = ca_expiry(&self.config).or(self.ca_expiry);
                has_changed
            }
            Err(error) => {
                self.reload_errors.push(error.to_string());
                false
            }
        };
        if has_own_changed {
            changed.push(
                self.identity
                    .server()
                    .certificate_path()
                    .display()
                    .to_string(),
            );
        }
        let mut previous = std::mem::take(&mut self.ports);
        for port in tls_ports(&self.config) {
            let at = previous
                .iter()
                .position(|(it, _)| it.listener == port.listener);
            let old = at.map(|at| previous.swap_remove(at));
            match self.renew_port(&port, old.as_ref().map(|(_, old)| old)) {
                Ok((identity, has_changed)) => {
                    if has_changed {
                        changed.push(port.title.clone());
                    }
                    if has_changed || has_own_changed && port.options.key.is_none() {
                        port.check_host(&identity);
                    }
                    self.ports.push((port, identity));
                }
                Err(error) => {
                    self.reload_errors.push(format!("{}: {error}", port.title));
                    self.ports.extend(old);
                }
            }
        }
        self.update_native_port();
        changed
    }

    pub(super) fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the errors of the last reload.
    pub(super) fn reload_errors(&self) -> &[String] {
        &self.reload_errors
    }

    /// Returns the configured files. A certificate that the broker generated is not among them.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        files(&self.config)
    }

    /// Returns whether a file has changed since it was last read.
    pub(super) fn is_outdated(&self) -> bool {
        stamps(&self.config) != self.stamps
    }

    /// Returns the state that the shards need.
    pub(super) fn for_shards(&self) -> LoadedCertificates {
        let of_port = |listener| {
            let port = self.ports.iter().find(|(it, _)| it.listener == listener);
            port.map(|(_, identity)| identity.clone())
        };
        let listeners = 0..self.config.kafka_listeners().len();
        let mut expiries = vec![("server".to_owned(), self.identity.server().expiry())];
        expiries.extend(
            self.ca_expiry
                .map(|expiry| ("authority".to_owned(), expiry)),
        );
        for (port, identity) in &self.ports {
            let ([certificate, ca], expiry) = (port.labels.clone(), identity.expiry());
            if port.options.key.is_some() {
                expiries.push((certificate, expiry.certificate));
            }
            expiries.extend(expiry.ca.map(|expiry| (ca, expiry)));
        }
        LoadedCertificates {
            listeners: listeners.map(|index| of_port(Some(index))).collect(),
            http: of_port(None),
            expiries,
            load_errors: self.reload_errors.clone(),
        }
    }

    /// Makes the native port ask for client certificates if that is enabled, and they identify
    /// users on a listener.
    fn update_native_port(&self) {
        let listeners = self.config.kafka_listeners();
        let is_requested = self.ports.iter().any(|(port, identity)| {
            let listener = port.listener.and_then(|index| listeners.get(index));
            identity.requests_certificates()
                && listener.is_some_and(|listener| !listener.protocol.requires_sasl())
        });
        let server = self.identity.server();
        server.request_client_certificates(is_requested && self.config.native_client_certificates);
    }

    /// Ports with equal settings share one configuration, because opening a key store is slow.
    /// After a failure they do not, because a port in the list may have kept its old one.
    fn load_port(&self, port: &TlsPort) -> Result<TcpIdentity, TlsError> {
        let mut loaded = self.ports.iter();
        match loaded
            .find(|(other, _)| other.options == port.options && self.reload_errors.is_empty())
        {
            Some((_, identity)) => Ok(identity.clone()),
            None => TcpIdentity::load(&port.options, self.identity.server()),
        }
    }

    /// Returns the new configuration of a port, and whether its certificate has changed.
    fn renew_port(
        &self,
        port: &TlsPort,
        old: Option<&TcpIdentity>,
    ) -> Result<(TcpIdentity, bool), TlsError> {
        let new = self.load_port(port)?;
        let has_changed = old.is_none_or(|old| old.fingerprint() != new.fingerprint());
        if has_changed {
            new.check_validity()?;
        }
        Ok((new, has_changed))
    }
}

impl TlsPort {
    fn for_listener(config: &Config, index: usize, listener: KafkaListener) -> Option<Self> {
        let is_adaptive = listener.protocol == ListenerProtocol::Adaptive;
        if !is_adaptive && !listener.protocol.requires_tls() {
            return None;
        }
        // A generated certificate on the default port is no sign that any client uses TLS.
        let expects_tls = !is_adaptive
            || listener.tls.key.is_some()
            || listener.tls.client_auth != ClientAuth::None
            || config.own_key().is_some();
        let host = advertised_host(config, &listener).filter(|_| expects_tls);
        let label = format!("listener:{}", listener.name);
        let ca = match is_adaptive {
            true => "client_authority".to_owned(),
            false => format!("{label}:authority"),
        };
        Some(Self {
            listener: Some(index),
            title: format!("listener {}", listener.name),
            labels: [label, ca],
            options: listener.tls,
            host,
        })
    }

    /// Warns if clients that verify host names would reject the certificate.
    fn check_host(&self, identity: &TcpIdentity) {
        let Some(host) = self
            .host
            .as_deref()
            .filter(|host| !identity.matches_host(host))
        else {
            return;
        };
        let fix = match self.options.key {
            Some(_) => "add it to the certificate's subject alternative names".to_owned(),
            None => format!(
                "issue one that does, for example with `millctl certs --host {host}`, or set ssl.keystore.location"
            ),
        };
        tracing::warn!(
            "{}: TLS clients that verify host names cannot connect, because the certificate does not include the advertised name {host}; {fix}",
            self.title
        );
    }
}

fn tls_ports(config: &Config) -> Vec<TlsPort> {
    let listeners = config.kafka_listeners().into_iter().enumerate();
    let listeners = listeners.filter_map(|(index, it)| TlsPort::for_listener(config, index, it));
    let http = config.https().map(|options| TlsPort {
        listener: None,
        title: "http".to_owned(),
        labels: ["http", "http:authority"].map(str::to_owned),
        options,
        host: None,
    });
    listeners.chain(http).collect()
}

fn files(config: &Config) -> Vec<PathBuf> {
    let (broker_key, ports) = (config.own_key(), tls_ports(config));
    let broker_key = broker_key.iter().flat_map(|key| key.files());
    let of_ports = ports.iter().flat_map(|port| port.options.files());
    let paths = broker_key.chain(config.tls_ca.0.as_deref()).chain(of_ports);
    let mut files: Vec<_> = paths.map(Path::to_owned).collect();
    files.sort();
    files.dedup();
    files
}

fn stamps(config: &Config) -> Vec<Option<FileStamp>> {
    let stamp = |file: PathBuf| {
        let it = fs::metadata(file).ok()?;
        Some((it.dev(), it.ino(), it.len(), it.ctime(), it.ctime_nsec()))
    };
    files(config).into_iter().map(stamp).collect()
}

/// During a CA rotation the file has both CAs, so this is the later expiry.
fn ca_expiry(config: &Config) -> Option<i64> {
    let expiries = certificate_expiries(config.tls_ca.0.as_deref()?).ok()?;
    expiries.into_iter().max()
}
