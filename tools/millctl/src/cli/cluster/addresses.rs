//! Checks that all addresses in `--broker` belong to one cluster.
//!
//! A client uses whichever address responds first. A broker that has founded a new, empty cluster
//! knows no other broker and looks healthy, so only the client can notice.

use millrace_client::{Client, ClientError};
use millrace_wire::{ClusterDescription, MetadataCopy};
use tokio::task::JoinSet;

use super::super::connect::BrokerOptions;
use super::copies;

#[derive(Default)]
pub(super) struct AddressFindings {
    pub(super) other_clusters: Vec<String>,
    /// The addresses that respond, but cannot be compared.
    pub(super) unchecked: Vec<String>,
}

/// Describes the addresses that lead to another cluster than the one that `cluster` describes.
/// `copy` is the metadata of its responding broker.
pub(super) async fn check(
    options: &BrokerOptions,
    cluster: &ClusterDescription,
    copy: Option<&MetadataCopy>,
) -> AddressFindings {
    let mut addresses: Vec<_> = options.broker_list().split(',').map(str::trim).collect();
    if addresses.len() == 1 {
        return AddressFindings::default();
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
            let identity = match options.probe(&address).await? {
                Ok(client) => identify(client).await,
                Err(error) => Err(error),
            };
            Some((address, identity))
        });
    }
    let describe = |address: String, (other, other_copy): Identity| {
        let cause = match other.cluster_id == cluster.cluster_id {
            true => copies::separate_clusters(copy?, &other_copy?)?,
            false => format!(
                "its id is {}, and that of broker {} is {}; check the list of addresses",
                other.cluster_id, cluster.broker, cluster.cluster_id
            ),
        };
        Some(format!("{address} leads to another cluster: {cause}"))
    };
    let mut findings = AddressFindings::default();
    for (address, identity) in probes.join_all().await.into_iter().flatten() {
        match identity {
            Ok(identity) => findings.other_clusters.extend(describe(address, identity)),
            Err(error) => findings.unchecked.push(format!(
                "{address} responds, but may belong to another cluster: {error}"
            )),
        }
    }
    findings
}

/// A broker's cluster, and its own copy of the metadata.
type Identity = (ClusterDescription, Option<MetadataCopy>);

async fn identify(client: Client) -> Result<Identity, ClientError> {
    let cluster = client.describe_cluster().await;
    let copies = client.compare_metadata().await.unwrap_or_default();
    client.close().await;
    Ok((cluster?, copies.into_iter().next()))
}
