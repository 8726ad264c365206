//! Reads the brokers' settings, so that a comparison can list those that changed between runs.

use std::collections::{BTreeMap, BTreeSet};

use millrace_client::Client;
use millrace_kafka::{DescribeConfigsRequest, DescribeConfigsResource};

use crate::kafka::{Cluster, address};

/// Kafka's resource type of a broker.
const BROKER: i8 = 4;

/// Kafka's `DEFAULT_CONFIG` source.
const DEFAULT: i8 = 5;

/// The distinct values of each setting that is neither sensitive nor a default.
pub(crate) type BrokerSettings = BTreeMap<String, BTreeSet<String>>;

/// Returns `None` if a broker does not support or permit the request.
pub(crate) async fn over_quic(client: &Client) -> Option<BrokerSettings> {
    let mut settings = BrokerSettings::new();
    let brokers = client.metadata(Some(&[])).await.ok()?.brokers;
    for broker in brokers.iter().filter(|broker| broker.serves) {
        let json = client.observe_at(broker.id, "/settings").await.ok()?;
        for (name, value) in serde_json::from_str::<BTreeMap<String, String>>(&json).ok()? {
            settings.entry(name).or_default().insert(value);
        }
    }
    Some(settings)
}

/// Returns `None` if a broker does not support or permit the request.
pub(crate) async fn over_kafka(cluster: &Cluster) -> Option<BrokerSettings> {
    let mut settings = BrokerSettings::new();
    for broker in cluster.metadata(None).await.ok()?.brokers {
        let request = DescribeConfigsRequest {
            resources: vec![DescribeConfigsResource {
                resource_type: BROKER,
                resource_name: broker.node_id.to_string(),
                configuration_keys: None,
            }],
            ..DescribeConfigsRequest::default()
        };
        let mut connection = cluster
            .connect(&address(&broker.host, broker.port))
            .await
            .ok()?;
        let result = connection.call(request).await.ok()?.results.pop();
        for config in result.filter(|result| result.error_code == 0)?.configs {
            if config.config_source != DEFAULT
                && !config.is_sensitive
                && let Some(value) = config.value
            {
                settings.entry(config.name).or_default().insert(value);
            }
        }
    }
    Some(settings)
}
