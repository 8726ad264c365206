//! Checks that all addresses in `--broker` belong to one cluster.
//!
//! A client uses whichever address responds first. A broker that has founded a new, empty cluster
//! knows no other broker and looks healthy, so only the client can notice.

use millrace_client::Client;
use millrace_wire::{ClusterDescription, MetadataCopy};
use tokio::task::JoinSet;

use super::super::connect::BrokerOptions;
use super::copies;

/// Describes the addresses that lead to another cluster than the one that `cluster` describes.
/// `copy` is the metadata of its responding broker.
pub(super) async fn problems(
    options: &BrokerOptions,
    cluster: &ClusterDescription,
    copy: Option<&MetadataCopy>,
) -> Vec<String> {
    let mut addresses: Vec<_> = options.broker_list().split(',').map(str::trim).collect();
    if addresses.len() == 1 {
        return Vec::new();
    }
    // The responding broker compares its metadata with that of the registered brokers.
    let registered = cluster
        .brokers
        .iter()
        .filter_map(|it| it.info.address.as_ref());
    let registered: Vec<_> = registered
        .map(|(host, port)| format!("{host}:{port}"))
        .collect();
    addresses.retain(|address| !registered.iter().any(|it| it == address));
    let mut probes = JoinSet::new();
    for address in addresses {
        let (options, address) = (options.clone(), address.to_owned());
        probes.spawn(async move {
            let client = options.probe(&address).await.ok()?;
            let identity = identify(&client).await;
            client.close().await;
            Some((address, identity?))
        });
    }
    let others = probes.join_all().await.into_iter().flatten();
    let describe = |(address, (other, other_copy)): (String, Identity)| {
        let cause = match other.cluster_id == cluster.cluster_id {
            true => copies::separate_clusters(copy?, &other_copy?)?,
            false => format!(
                "its id is {}, and that of broker {} is {}; check the list of addresses",
                other.cluster_id, cluster.broker, cluster.cluster_id
            ),
        };
        Some(format!("{address} leads to another cluster: {cause}"))
    };
    let mut problems: Vec<_> = others.filter_map(describe).collect();
    problems.sort();
    problems
}

/// A broker's cluster, and its own copy of the metadata.
type Identity = (ClusterDescription, Option<MetadataCopy>);

async fn identify(client: &Client) -> Option<Identity> {
    let cluster = client.describe_cluster().await.ok()?;
    let copies = client.compare_metadata().await.unwrap_or_default();
    Some((cluster, copies.into_iter().next()))
}
