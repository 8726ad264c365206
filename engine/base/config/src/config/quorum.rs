//! Converts the settings of a Kafka controller quorum to those of a Millrace cluster.
//!
//! A Kafka node that is its only controller becomes a standalone broker. Several controllers with
//! a controller listener without TLS become a cluster whose brokers use the UDP port of the same
//! number. They derive their keys from the cluster ID and from that listener's password, if any.

use std::fs;
use std::net::{IpAddr, SocketAddr};

use millrace_model::{BrokerId, ClusterId};
use millrace_net::tls::Password;

use super::addresses::{advertised_address, host_and_port_text};
use super::cluster::Voters;
use super::error::Source;
use super::images::Images;
use super::listeners::{ListenerProtocol, Table, controller_password};
use super::sourced::{Layer, Origin, Report, SourcedValue};
use super::value::{Setting as _, is_none};

const VOTERS: &str = "controller.quorum.voters";

/// The cluster ID that Apache Kafka's image uses if `CLUSTER_ID` is not set.
const DEFAULT_CLUSTER_ID: &str = "5L6g3nShT-eMCtK--X86sw";

const DYNAMIC_QUORUM: &str = "dynamic quorums are not supported; set controller.quorum.voters instead, as in 1@host:9093,2@host:9093,3@host:9093. For a cluster with certificates, `millctl certs --nodes 0,1,2` generates them and prints the settings";

const OTHER_CONTROLLER: &str = "the address is not this node's own, and a broker cannot join a dynamic quorum; list all brokers in controller.quorum.voters, as in 1@host:9093,2@host:9093,3@host:9093, or remove the setting to run a standalone broker";

const ONLY_CONTROLLER: &str = "brokers store the metadata themselves, so a cluster has no dedicated controllers: start its brokers only, and list them in controller.quorum.voters";

const ONE_CONTROLLER: &str = "the only voter is another node, which runs as a standalone broker and accepts no others; list all brokers as voters on every node, or correct node.id";

const SECURED_CONTROLLER: &str = "the controller listener uses TLS, so the brokers must authenticate each other with certificates. They need Millrace's own: `millctl certs --nodes 0,1,2` generates them and prints tls.certificate.file, tls.key.file and tls.ca.file";

const DERIVED_KEYS: &str = "this cluster has no certificates, because its controller listener is PLAINTEXT: the brokers derive their keys from the cluster ID, which is no secret, so the cluster trusts every host that can reach a broker's QUIC port (UDP). Keep that port on a private network, or create certificates with `millctl certs`";

const PASSWORD_KEYS: &str = "this cluster has no certificates: the brokers derive their keys from the cluster ID and the password of the controller listener, which must be the same on all of them";

/// What the quorum settings imply beyond the values of keys.
pub(super) struct Quorum {
    /// Whether the settings were written for Kafka, where a single node has a cluster ID too.
    pub(super) is_written_for_kafka: bool,
    pub(super) derives_peer_keys: bool,
    pub(super) controller_password: Option<Password>,
    pub(super) kafka_cluster_id: Option<String>,
}

/// Adjusts the voters, the QUIC addresses and the IDs in `layer`.
pub(super) fn resolve(
    layer: &mut Layer,
    table: &Table,
    images: &Images,
    report: &mut Report,
) -> Quorum {
    reject_unsupported(layer, table, report);
    let voters = layer.effective(VOTERS).clone();
    let is_written_for_kafka = layer.kafka("process.roles").is_some()
        || voters.origin == Origin::KafkaVariable
        || table.controller.address.is_some();
    let (mut derives_peer_keys, mut password) = (false, None);
    if is_written_for_kafka && !is_none(&voters.text) {
        if !is_none(&layer.effective("tls.ca.file").text) {
            listen_on_voter_address(layer, table);
        } else if !voters.text.contains(',') {
            become_standalone(&voters, layer, report);
        } else if table.controller.protocol == Some(ListenerProtocol::Plaintext) {
            derives_peer_keys = true;
            use_controller_listener(layer, table);
            report.add_warning(DERIVED_KEYS);
        } else if table.controller.protocol == Some(ListenerProtocol::SaslPlaintext) {
            match controller_password(layer, table, images, report) {
                Ok(secret) => (derives_peer_keys, password) = (true, Some(secret)),
                Err(reason) => report.reject_key(VOTERS, voters.rejected(reason)),
            }
            use_controller_listener(layer, table);
            report.add_warning(PASSWORD_KEYS);
        } else if table.controller.protocol.is_some() {
            report.reject_key(VOTERS, voters.rejected(SECURED_CONTROLLER));
        } else {
            let reason =
                "the controller listener has no protocol; add it to listener.security.protocol.map";
            report.reject_key(VOTERS, voters.rejected(reason));
        }
    }
    let id = layer.effective("cluster.id");
    let has_kafka_form = !is_none(&id.text) && id.text.parse::<ClusterId>().is_err();
    Quorum {
        is_written_for_kafka: is_written_for_kafka || has_kafka_form,
        derives_peer_keys,
        controller_password: password,
        kafka_cluster_id: has_kafka_form.then(|| id.text.clone()),
    }
}

/// Returns the address of the controller listener, unless its host cannot be resolved.
pub(super) fn probe_address(table: &Table) -> Option<SocketAddr> {
    SocketAddr::parse(&table.controller.address.as_ref()?.text).ok()
}

/// Rejects Kafka nodes that would otherwise start as standalone brokers.
fn reject_unsupported(layer: &Layer, table: &Table, report: &mut Report) {
    let roles = layer.kafka("process.roles");
    if let Some(roles) = roles.filter(|roles| roles.text.eq_ignore_ascii_case("controller")) {
        report.reject_key(VOTERS, roles.rejected(ONLY_CONTROLLER));
    }
    let is_broker_only = roles.is_some_and(|roles| roles.text.eq_ignore_ascii_case("broker"));
    if let Some(servers) = layer.kafka("controller.quorum.bootstrap.servers")
        && layer.is_default(VOTERS)
    {
        if is_broker_only || servers.text.contains(',') {
            report.reject_key(VOTERS, servers.rejected(DYNAMIC_QUORUM));
        } else if !can_be_own_controller(&servers.text, table) {
            report.reject_key(VOTERS, servers.rejected(OTHER_CONTROLLER));
        }
    }
}

/// Returns whether `address` is a loopback address, or has one of this node's hosts and the port
/// of its controller listener. Names are compared without a DNS lookup.
fn can_be_own_controller(address: &str, table: &Table) -> bool {
    let Some((host, port)) = advertised_address(address) else {
        return false;
    };
    let is_local = |ip: IpAddr| ip.is_loopback() || ip.is_unspecified();
    if host.is_empty()
        || host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(is_local)
    {
        return true;
    }
    let controller_addresses = [&table.controller.address, &table.controller.advertised];
    let ports: Vec<u16> = controller_addresses
        .into_iter()
        .flatten()
        .filter_map(|it| port_of(&it.text))
        .collect();
    let client_addresses = table
        .clients
        .iter()
        .flat_map(|it| [&it.address, &it.advertised]);
    let is_listed = client_addresses
        .chain(controller_addresses)
        .flatten()
        .filter_map(|it| advertised_address(&it.text))
        .any(|(local_host, _)| local_host.eq_ignore_ascii_case(&host));
    (ports.is_empty() || ports.contains(&port)) && (is_listed || is_own_host_name(&host))
}

/// Returns whether `host` is this machine's name. Either may have a domain that the other lacks.
fn is_own_host_name(host: &str) -> bool {
    let hostname = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let (hostname, host) = (
        hostname.trim().to_ascii_lowercase(),
        host.to_ascii_lowercase(),
    );
    hostname == host
        || hostname.starts_with(&format!("{host}."))
        || host.starts_with(&format!("{hostname}."))
}

/// Removes a single voter, which must be this node. Its address is not used and need not be valid.
fn become_standalone(voters: &SourcedValue, layer: &mut Layer, report: &mut Report) {
    let Some((voter, _)) = voters.text.split_once('@') else {
        return;
    };
    if layer.is_default("node.id") && voters.origin == Origin::KafkaVariable {
        layer.replace("node.id", voters.with_text(voter.trim()));
    }
    match layer.effective("node.id").text == voter.trim() {
        true => layer.replace(VOTERS, voters.with_text("none")),
        false => report.reject_key(VOTERS, voters.rejected(ONE_CONTROLLER)),
    }
}

/// Returns the port in this broker's entry among the voters.
fn own_voter_port(layer: &Layer) -> Option<u16> {
    let node_id: BrokerId = layer.effective("node.id").text.parse().ok()?;
    let voters = Voters::parse(&layer.effective(VOTERS).text).ok()?;
    let voter = voters.0.iter().find(|voter| voter.broker == node_id)?;
    Some(voter.port)
}

fn port_of(address: &str) -> Option<u16> {
    address.rsplit(':').next()?.parse().ok()
}

/// In a cluster with certificates, moves QUIC to the controller listener's address if the other
/// brokers look for it on that port.
fn listen_on_voter_address(layer: &mut Layer, table: &Table) {
    if let Some(address) = &table.controller.address
        && layer.is_default("quic")
        && own_voter_port(layer).is_some_and(|port| port_of(&address.text) == Some(port))
        && port_of(&address.text) != port_of(&layer.effective("quic").text)
    {
        layer.replace("quic", address.clone());
    }
}

/// Provides the defaults of a cluster without certificates.
fn use_controller_listener(layer: &mut Layer, table: &Table) {
    if layer.is_default("cluster.id") {
        let id = SourcedValue::new(
            "cluster.id",
            DEFAULT_CLUSTER_ID,
            Source::Default,
            Origin::Image,
        );
        layer.replace("cluster.id", id);
    }
    let own_port = own_voter_port(layer);
    if layer.is_default("quic") {
        let voter_address =
            own_port.map(|port| layer.effective(VOTERS).with_text(format!(":{port}")));
        if let Some(address) = table.controller.address.clone().or(voter_address) {
            layer.replace("quic", address);
        }
    }
    if own_port.is_none() && layer.is_default("advertised.quic") {
        let port = port_of(&layer.effective("quic").text);
        let inter_broker_address = || {
            let advertised = table.clients.first()?.advertised.as_ref()?;
            let (host, _) = advertised_address(&advertised.text)?;
            Some(advertised.with_text(host_and_port_text(&host, port?)))
        };
        let address = table
            .controller
            .advertised
            .clone()
            .or_else(inter_broker_address);
        if let Some(address) = address.filter(|it| !it.text.starts_with(':')) {
            layer.replace("advertised.quic", address);
        }
    }
}
