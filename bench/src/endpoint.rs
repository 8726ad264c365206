//! The way to reach a cluster, from which any number of clients can be connected.

use std::path::Path;
use std::time::Duration;

use millrace_client::{Client, ClientError, ConnectOptions, Credentials, Trust};
use serde::{Deserialize, Serialize};

use crate::BenchError;
use crate::kafka::Cluster;
use crate::options::{Access, Load};

/// Connection timeout. It is far above loopback or data-centre latency, yet a wrong address fails
/// quickly.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A comma-separated list of running brokers, by protocol.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Address {
    Quic(String),
    Kafka(String),
}

impl Address {
    /// Returns the load's brokers, or `None` for an embedded broker.
    pub(crate) fn for_load(load: &Load) -> Option<Self> {
        let quic = load
            .running_broker()
            .map(|brokers| Self::Quic(brokers.to_string()));
        load.kafka.clone().map(Self::Kafka).or(quic)
    }
}

#[derive(Clone)]
pub(crate) enum Endpoint {
    Quic(Box<Quic>),
    Kafka(Cluster),
}

impl Endpoint {
    /// Reads the files of `access`. Certificates that are trusted for this run go to `scratch`.
    pub(crate) async fn new(
        address: &Address,
        access: &Access,
        scratch: &Path,
    ) -> Result<Self, BenchError> {
        match address {
            Address::Kafka(brokers) => Ok(Self::Kafka(Cluster::discover(brokers, access).await?)),
            Address::Quic(brokers) => {
                let first_use = || Trust::FirstUse(scratch.join("known_brokers"));
                Self::quic(
                    brokers.clone(),
                    access.ca.clone().map_or_else(first_use, Trust::File),
                    access,
                )
            }
        }
    }

    pub(crate) fn quic(brokers: String, trust: Trust, access: &Access) -> Result<Self, BenchError> {
        Ok(Self::Quic(Box::new(Quic::new(brokers, trust, access)?)))
    }
}

#[derive(Clone)]
pub(crate) struct Quic {
    brokers: String,
    options: ConnectOptions,
}

impl Quic {
    pub(crate) fn new(brokers: String, trust: Trust, access: &Access) -> Result<Self, BenchError> {
        let mut options = ConnectOptions::trusting(trust);
        options.connect_timeout = CONNECT_TIMEOUT;
        options.credentials = match &access.credentials {
            Some(file) => Some(Credentials::from_file(file)?),
            None => Credentials::from_environment()?,
        };
        Ok(Self { brokers, options })
    }

    pub(crate) fn forget_credentials(&mut self) {
        self.options.credentials = None;
    }

    pub(crate) async fn connect(&self) -> Result<Client, ClientError> {
        Client::connect_to(&self.brokers, self.options.clone()).await
    }
}
