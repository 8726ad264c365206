//! Runs a broker inside the benchmark process.

use std::net::SocketAddr;
use std::num::NonZeroU8;
use std::path::{Path, PathBuf};

use millrace_client::Trust;
use millrace_engine::config::Layers;
use millrace_engine::{Broker, RunningBroker};

use crate::BenchError;
use crate::endpoint::Endpoint;
use crate::options::{Load, Setting};

/// The settings that name the data directory, which is new in every run.
pub(crate) const DIRECTORY_SETTINGS: [&str; 4] =
    ["data.dir", "log.dir", "log.dirs", "metadata.log.dir"];

/// An in-process broker. It is not pinned and shares the cores with the load generator.
pub(crate) struct Embedded {
    broker: RunningBroker,
    certificate: PathBuf,
}

impl Embedded {
    /// Starts the broker with its data directory under `scratch`, reusing any existing data.
    pub(crate) fn start(load: &Load, scratch: &Path) -> Result<Self, BenchError> {
        Self::with_settings(load.shards, &load.broker_config, scratch)
    }

    pub(crate) fn with_settings(
        shards: NonZeroU8,
        settings: &[Setting],
        scratch: &Path,
    ) -> Result<Self, BenchError> {
        let rejected = |error: &dyn std::fmt::Display| BenchError::Embedded(error.to_string());
        let data_dir = scratch.join("data");
        let mut layers = Layers::default();
        for (key, value) in [
            ("data.dir", data_dir.to_string_lossy().as_ref()),
            ("quic", "127.0.0.1:0"),
            ("kafka", "none"),
            ("http", "none"),
            ("cores", shards.to_string().as_str()),
            ("shard.pinned", "false"),
        ] {
            layers = layers.flag(key, value).map_err(|error| rejected(&error))?;
        }
        for Setting { name, value } in settings {
            let invalid = |reason: &dyn std::fmt::Display| {
                BenchError::Options(format!("--broker-config: {reason}"))
            };
            if DIRECTORY_SETTINGS.contains(&name.as_str()) {
                return Err(invalid(&format!("use --data-dir instead of {name}")));
            }
            layers = layers.flag(name, value).map_err(|error| invalid(&error))?;
        }
        let config = layers.build().map_err(|error| rejected(&error))?.config;
        let broker = Broker::start(config).map_err(|error| rejected(&error))?;
        Ok(Self {
            broker,
            certificate: data_dir.join("tls/cert.pem"),
        })
    }

    pub(crate) fn endpoint(&self, load: &Load) -> Result<Endpoint, BenchError> {
        let trust = Trust::File(self.certificate.clone());
        Endpoint::quic(self.broker.quic().to_string(), trust, &load.access)
    }

    /// Returns the addresses for QUIC and for the Kafka protocol.
    pub(crate) fn addresses(&self) -> (SocketAddr, Option<SocketAddr>) {
        (self.broker.quic(), self.broker.kafka())
    }

    pub(crate) fn stop(self) -> Result<(), BenchError> {
        self.broker
            .shutdown()
            .map_err(|error| BenchError::Embedded(error.to_string()))
    }
}
