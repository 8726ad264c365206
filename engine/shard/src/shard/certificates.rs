//! A shard's copy of the TLS configurations of the TCP ports, and the status of all certificates.
//!
//! The broker loads the files on another thread and sends the result to every shard.

use std::cell::RefCell;

use millrace_net::tls::TcpIdentity;

/// The result of loading the certificate files.
#[derive(Clone, Debug, Default)]
pub struct LoadedCertificates {
    /// The TLS configuration of each Kafka listener, in the order of `Config::kafka_listeners`.
    /// `None` for a listener without TLS.
    pub listeners: Vec<Option<TcpIdentity>>,
    /// The TLS configuration of the HTTP port, if it uses TLS.
    pub http: Option<TcpIdentity>,
    /// The metric label and expiry, in seconds since the Unix epoch, of each certificate and CA in
    /// use. A certificate that was renewed on disk but failed to load still expires.
    pub expiries: Vec<(String, i64)>,
    /// The errors of files that failed to load. The previous certificates stay in use until the
    /// files are fixed.
    pub load_errors: Vec<String>,
}

/// The certificates that a shard uses for new connections.
pub struct Certificates(RefCell<LoadedCertificates>);

impl Certificates {
    pub fn new(loaded: LoadedCertificates) -> Self {
        Self(RefCell::new(loaded))
    }

    /// Switches to reloaded certificates. Existing connections are unaffected.
    pub fn replace(&self, loaded: LoadedCertificates) {
        self.0.replace(loaded);
    }

    /// Returns the TLS configuration of a Kafka listener, or `None` if it does not offer TLS.
    pub fn of_listener(&self, index: usize) -> Option<TcpIdentity> {
        self.0.borrow().listeners.get(index)?.clone()
    }

    /// Returns the TLS configuration of the HTTP port, or `None` if it does not offer TLS.
    pub fn of_http(&self) -> Option<TcpIdentity> {
        self.0.borrow().http.clone()
    }

    /// Returns the errors of files that failed to load.
    pub fn load_errors(&self) -> Vec<String> {
        self.0.borrow().load_errors.clone()
    }

    /// Returns the metric label and expiry of each certificate and CA in use.
    pub fn expiries(&self) -> Vec<(String, i64)> {
        self.0.borrow().expiries.clone()
    }
}
