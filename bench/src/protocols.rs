//! Finds a Millrace cluster's listener for one protocol through the other.
//!
//! **Invariant:** a listener that was found is used only if it reports the same cluster ID.

use std::collections::BTreeMap;
use std::path::Path;

use millrace_client::{Client, Trust};
use millrace_kafka::{DescribeConfigsRequest, DescribeConfigsResource};

use crate::BenchError;
use crate::endpoint::{Address, Endpoint, Quic};
use crate::kafka::{Cluster, address};
use crate::options::Load;
use crate::replay::Protocol;

/// Kafka's resource type of a broker.
const BROKER: i8 = 4;

/// The port of the `kafka` setting's default.
const KAFKA_PORT: u16 = 9092;

/// Connects over QUIC to the cluster of a Kafka load, for its stages and bottlenecks. Returns `None`
/// for other brokers.
pub(crate) async fn observer(cluster: &Cluster, load: &Load, scratch: &Path) -> Option<Client> {
    let metadata = cluster.metadata(None).await.ok()?;
    let brokers = match &load.broker {
        Some(brokers) => brokers.to_string(),
        None => {
            let broker = metadata.brokers.first()?;
            let port = quic_port(cluster, broker).await?;
            address(&broker.host, port.into())
        }
    };
    let connecting = async {
        let first_use = || Trust::FirstUse(scratch.join("known_brokers"));
        let trust = load.access.ca.clone().map_or_else(first_use, Trust::File);
        let mut quic = Quic::new(brokers.clone(), trust, &load.access)?;
        // A password goes only to an address that the user named, or to a verified broker.
        if load.broker.is_none() && load.access.ca.is_none() {
            quic.forget_credentials();
        }
        let client = quic.connect().await?;
        match Some(client.metadata(Some(&[])).await?.cluster_id) == metadata.cluster_id {
            true => Ok(client),
            false => Err(BenchError::Run("it belongs to another cluster".to_owned())),
        }
    };
    let warn = |error: &BenchError| {
        eprintln!(
            "millrace-bench: warning: the report lacks the brokers' stages, because {brokers} failed: {error}; set --broker to the cluster's QUIC address"
        );
    };
    connecting.await.inspect_err(warn).ok()
}

/// Returns `None` unless the broker is Millrace and its settings have the port.
async fn quic_port(
    cluster: &Cluster,
    broker: &millrace_kafka::MetadataResponseBroker,
) -> Option<u16> {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: BROKER,
            resource_name: broker.node_id.to_string(),
            configuration_keys: Some(vec!["quic".to_owned()]),
        }],
        ..DescribeConfigsRequest::default()
    };
    let connection = cluster.connect(&address(&broker.host, broker.port)).await;
    let mut response = connection.ok()?.call(request).await.ok()?;
    let configs = response.results.pop()?.configs;
    port(&configs.into_iter().find(|it| it.name == "quic")?.value?)
}

/// Makes a replay of Kafka clients use the Kafka listener of the cluster that `--broker` names.
///
/// # Errors
/// The cluster is unreachable, or its Kafka listener is not found.
pub async fn select_for_replay(load: &mut Load) -> Result<(), BenchError> {
    let captured = load.application.captured.as_ref();
    let needs_kafka = captured.is_some_and(|it| it.protocol == Protocol::Kafka);
    let (true, None, Some(brokers)) = (needs_kafka, &load.kafka, load.running_broker()) else {
        return Ok(());
    };
    let (brokers, scratch) = (brokers.clone(), tempfile::tempdir()?);
    let quic = Address::Quic(brokers.to_string());
    let Endpoint::Quic(quic) = Endpoint::new(&quic, &load.access, scratch.path()).await? else {
        unreachable!("the address is a QUIC address")
    };
    let client = quic.connect().await?;
    let kafka = kafka_address(&client, &brokers.0[0].ip().to_string(), load).await;
    client.close().await;
    load.kafka = Some(kafka.map_err(|error| {
        BenchError::Run(format!(
            "the workload has Kafka clients, and the Kafka listener of {brokers} was not found: {error}; add --kafka HOST:PORT, or write `protocol: native` in the file"
        ))
    })?);
    load.broker = Some(brokers);
    Ok(())
}

async fn kafka_address(client: &Client, host: &str, load: &Load) -> Result<String, BenchError> {
    let unknown = |reason: &str| BenchError::Run(reason.to_owned());
    let settings = client.observe("/settings").await?;
    let settings: BTreeMap<String, String> = serde_json::from_str(&settings).unwrap_or_default();
    let port = match settings.get("listeners").or(settings.get("kafka")) {
        Some(listeners) => listeners.split(',').next().and_then(port),
        None => Some(KAFKA_PORT),
    };
    let port = port.ok_or_else(|| unknown("its settings have no fixed port"))?;
    let metadata = client.metadata(Some(&[])).await?;
    // The settings are those of the broker that responded, which need not be the first.
    let own = metadata.brokers.iter().find(|it| it.id == metadata.broker);
    let own = own.and_then(|it| it.address.as_ref());
    let own = own.filter(|_| metadata.brokers.len() > 1);
    let kafka = address(own.map_or(host, |(host, _)| host), port.into());
    let cluster = Cluster::discover(&kafka, &load.access).await?;
    match cluster.metadata(None).await?.cluster_id == Some(metadata.cluster_id) {
        true => Ok(kafka),
        false => Err(unknown("its port belongs to another cluster")),
    }
}

fn port(listener: &str) -> Option<u16> {
    let port = listener.trim().rsplit_once(':')?.1.parse().ok();
    port.filter(|port| *port > 0)
}
