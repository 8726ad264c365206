//! Cluster settings: their value types and the validation of their combinations.
//!
//! [`Config::cluster`] distinguishes a standalone broker from a cluster member. It cannot fail on a
//! configuration that was built successfully.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use millrace_model::{BrokerId, ClusterId};
use millrace_net::tls::PeerFiles;
use millrace_replication::cluster::MAX_REPLICAS;

use super::addresses::{host_and_port, host_and_port_text};
use super::keys::Config;
use super::value::{Expected, OptionalPath, Setting, is_none};
use crate::data_dir::{DataDir, DataDirError, DirectorySettings};
use crate::file_system::MountTable;

/// Maximum number of voters in the metadata quorum. More than a few only make it slower.
const MAX_VOTERS: usize = 31;

/// A member of the metadata quorum and its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    /// The broker ID.
    pub broker: BrokerId,
    /// Host name or address of its QUIC listener.
    pub host: String,
    /// Port of its QUIC listener.
    pub port: u16,
}

/// The initial voters of a cluster, or `none` for a standalone broker:
/// `1@broker-1:9644,2@broker-2:9644,3@broker-3:9644`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voters(pub Vec<Voter>);

impl Setting for Voters {
    fn parse(text: &str) -> Result<Self, Expected> {
        const EXPECTED: &str = "brokers and their QUIC addresses, each once, for example \
             1@broker-1:9644,2@broker-2:9644,3@broker-3:9644, or none";
        if is_none(text) {
            return Ok(Self(Vec::new()));
        }
        let mut voters: Vec<Voter> = Vec::new();
        for voter in text.split(',') {
            let (broker, address) = voter.trim().split_once('@').ok_or(EXPECTED)?;
            let broker = broker.parse().map_err(|_| EXPECTED)?;
            let (host, port) = host_and_port(address).ok_or(EXPECTED)?;
            let is_duplicate = |existing: &Voter| {
                existing.broker == broker || (existing.host == host && existing.port == port)
            };
            if voters.iter().any(is_duplicate) || voters.len() == MAX_VOTERS {
                return Err(EXPECTED.into());
            }
            voters.push(Voter { broker, host, port });
        }
        Ok(Self(voters))
    }

    fn text(&self) -> String {
        if self.0.is_empty() {
            return "none".to_owned();
        }
        let voters: Vec<String> = self.0.iter().map(Voter::to_string).collect();
        voters.join(",")
    }
}

impl fmt::Display for Voter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = host_and_port_text(&self.host, self.port);
        write!(f, "{}@{address}", self.broker)
    }
}

/// The target number of voters: an odd number, or 0 if the operator manages the voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterTarget(pub u8);

impl Setting for VoterTarget {
    fn parse(text: &str) -> Result<Self, Expected> {
        let is_valid =
            |count: &u8| *count == 0 || (count % 2 == 1 && usize::from(*count) <= MAX_VOTERS);
        let count = text.parse().ok().filter(is_valid);
        // A commit needs a majority, so two voters tolerate no more failures than one, and four no
        // more than three.
        count
            .map(Self)
            .ok_or("an odd number from 1 to 31, or 0 to manage the voters manually".into())
    }

    fn text(&self) -> String {
        self.0.to_string()
    }
}

impl Setting for Option<ClusterId> {
    fn parse(text: &str) -> Result<Self, Expected> {
        if is_none(text) {
            return Ok(None);
        }
        Ok(Some(millrace_security::cluster_id::parse(text)?))
    }

    fn text(&self) -> String {
        self.map_or_else(|| "none".to_owned(), |id| id.to_string())
    }
}

/// A rack name, or `none`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rack(pub Option<String>);

impl Setting for Rack {
    fn parse(text: &str) -> Result<Self, Expected> {
        match text {
            _ if is_none(text) => Ok(Self(None)),
            _ if text.is_empty() || text.len() > millrace_replication::cluster::MAX_NAME_LEN => {
                Err("the name of a rack, of at most 255 bytes, or none".into())
            }
            _ => Ok(Self(Some(text.to_owned()))),
        }
    }

    fn text(&self) -> String {
        self.0.clone().unwrap_or_else(|| "none".to_owned())
    }
}

/// The policy that selects the replica from which a consumer fetches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaSelector {
    /// A replica in the consumer's rack.
    Rack,
    /// The leader.
    Leader,
}

impl Setting for ReplicaSelector {
    fn parse(text: &str) -> Result<Self, Expected> {
        match text {
            "rack" | "org.apache.kafka.common.replica.RackAwareReplicaSelector" => Ok(Self::Rack),
            "leader" | "org.apache.kafka.common.replica.LeaderSelector" => Ok(Self::Leader),
            _ => Err("rack or leader".into()),
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Rack => "rack".to_owned(),
            Self::Leader => "leader".to_owned(),
        }
    }
}

/// The settings that make a broker a cluster member.
#[derive(Clone, Copy, Debug)]
pub struct ClusterConfig<'a> {
    /// The cluster ID.
    pub id: ClusterId,
    /// This broker's ID. A broker that is not a voter replicates the metadata without voting.
    pub broker: BrokerId,
    /// The initial voters of the metadata quorum.
    pub voters: &'a [Voter],
    /// The files of this broker's certificate, or `None` if its keys are derived from the ID.
    pub files: Option<PeerFiles<'a>>,
}

impl Config {
    /// Returns the cluster settings, or `None` for a standalone broker.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterConfig<'_>> {
        if self.controller_quorum_voters.0.is_empty() {
            return None;
        }
        const VALIDATED: &str =
            "the configuration was validated, so this is set together with the voters";
        Some(ClusterConfig {
            id: self.cluster_id.expect(VALIDATED),
            broker: BrokerId(self.node_id),
            voters: &self.controller_quorum_voters.0,
            files: (!self.derives_peer_keys).then(|| PeerFiles {
                certificate: self.tls_certificate.0.as_deref().expect(VALIDATED),
                key: self.tls_key.0.as_deref().expect(VALIDATED),
                ca: self.tls_ca.0.as_deref().expect(VALIDATED),
            }),
        })
    }

    /// Opens the data directory. That of a cluster member must belong to the configured cluster. A
    /// standalone broker uses `cluster.id` only for a new directory.
    ///
    /// # Errors
    /// As for [`DataDir::open_in`].
    pub fn open_data_dir(&self) -> Result<DataDir, DataDirError> {
        let broker = BrokerId(self.node_id);
        let mounts = MountTable::read();
        let settings = DirectorySettings {
            mounts: mounts.as_ref(),
            log_dirs: &self.data_dirs.0,
            lost: &self.lost_log_dirs.0,
            timeout: self.log_dir_failure_timeout.0,
            has_peers: self.cluster().is_some(),
        };
        match DataDir::open_all(&self.data_dir, broker, self.cluster_id, &settings) {
            Err(DataDirError::Cluster { found, .. }) if self.cluster().is_none() => {
                millrace_log::warn!(
                    "cluster.id has no effect: the data directory keeps its ID, {found}"
                );
                DataDir::open_all(&self.data_dir, broker, None, &settings)
            }
            opened => opened,
        }
    }

    /// Returns the cluster ID for Kafka clients, given the one in the data directory: as it was
    /// configured if that was in Kafka's form, and otherwise as it is stored.
    #[must_use]
    pub fn cluster_id_for_kafka_clients<'a>(&'a self, stored: &'a str) -> &'a str {
        match &self.kafka_cluster_id {
            Some(configured) if stored.parse().ok() == self.cluster_id => configured,
            _ => stored,
        }
    }

    /// Returns the host and port that peers and native clients use to reach a broker bound to
    /// `bound`: `advertised.quic` if set, else this broker's entry in the voter list, else `bound`
    /// with a wildcard address replaced by localhost.
    #[must_use]
    pub fn quic_endpoint(&self, bound: SocketAddr) -> (String, u16) {
        if let Some(advertised) = &self.advertised_quic.0 {
            return advertised.clone();
        }
        if let Some(voter) = self.local_voter() {
            return (voter.host.clone(), voter.port);
        }
        let host = match bound.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
            IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
            ip => ip,
        };
        (host.to_string(), bound.port())
    }

    fn local_voter(&self) -> Option<&Voter> {
        let mut voters = self.controller_quorum_voters.0.iter();
        voters.find(|voter| voter.broker == BrokerId(self.node_id))
    }

    /// Returns descriptions of the replication factors and timeouts that cannot work.
    pub(super) fn replication_conflicts(&self) -> Vec<String> {
        let mut conflicts = Vec::new();
        let factors = [
            (
                "default.replication.factor",
                self.default_replication_factor,
            ),
            (
                "offsets.topic.replication.factor",
                self.offsets_topic_replication_factor,
            ),
            (
                "transaction.state.log.replication.factor",
                self.transaction_state_log_replication_factor,
            ),
        ];
        for (key, factor) in factors {
            if factor.get() as usize > MAX_REPLICAS {
                conflicts.push(format!(
                    "{key} is above {MAX_REPLICAS}, the maximum number of replicas per partition"
                ));
            }
        }
        let (heartbeat, session) = (self.broker_heartbeat_interval, self.broker_session_timeout);
        if heartbeat.0.is_zero() || heartbeat.0 > session.0 / 2 {
            conflicts.push(
                "broker.heartbeat.interval.ms is above half of broker.session.timeout.ms, or zero: \
                 one lost heartbeat would fence the broker"
                    .to_owned(),
            );
        }
        conflicts
    }

    /// Returns a description of what the settings lack to describe either a standalone broker or a
    /// cluster member. `is_written_for_kafka` says whether they were written for Kafka.
    pub(super) fn membership_conflict(
        &self,
        node_id_is_set: bool,
        is_written_for_kafka: bool,
    ) -> Option<String> {
        match self.controller_quorum_voters.0.is_empty() {
            true => self.standalone_conflict(is_written_for_kafka),
            false => self.member_conflict(node_id_is_set),
        }
    }

    /// Rejects cluster settings without voters, so that an incomplete cluster configuration does
    /// not start a standalone broker.
    fn standalone_conflict(&self, is_written_for_kafka: bool) -> Option<String> {
        let set = [
            (
                "cluster.id",
                self.cluster_id.is_some() && !is_written_for_kafka,
            ),
            ("tls.ca.file", self.tls_ca.0.is_some()),
        ];
        let (key, _) = set.into_iter().find(|(_, is_set)| *is_set)?;
        Some(format!(
            "{key} is set, but controller.quorum.voters is not: a standalone broker needs neither, and a cluster needs both"
        ))
    }

    fn member_conflict(&self, node_id_is_set: bool) -> Option<String> {
        if !node_id_is_set {
            return Some("controller.quorum.voters is set, so node.id must be too: it identifies the broker in the cluster".to_owned());
        }
        let is_given = |path: &OptionalPath| self.derives_peer_keys || path.0.is_some();
        let set = [
            ("cluster.id", self.cluster_id.is_some()),
            ("tls.certificate.file", is_given(&self.tls_certificate)),
            ("tls.key.file", is_given(&self.tls_key)),
            ("tls.ca.file", is_given(&self.tls_ca)),
        ];
        let missing: Vec<&str> = set
            .iter()
            .filter_map(|(key, is_set)| (!is_set).then_some(*key))
            .collect();
        if !missing.is_empty() {
            let (missing, node) = (missing.join(", "), self.node_id);
            return Some(format!(
                "controller.quorum.voters is set, so these must be too: {missing}. Brokers of a cluster authenticate each other with certificates; `millctl certs --nodes {node},...` makes them and prints the settings"
            ));
        }
        if self.quic.ip().is_unspecified()
            && self.advertised_quic.0.is_none()
            && self.local_voter().is_none()
        {
            return Some(format!(
                "broker {} is not among controller.quorum.voters and listens on {}, so advertised.quic must give the address at which other brokers reach it",
                self.node_id, self.quic
            ));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::super::Layers;
    use super::*;

    const ID: &str = "c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1";
    const VOTERS: &str = "1@127.0.0.1:9001,2@[::1]:9002,3@broker-3:9003";

    fn configured(flags: &[(&str, &str)]) -> Result<Config, String> {
        let mut layers = Layers::default();
        for (key, text) in flags {
            layers = layers.flag(key, text).unwrap();
        }
        let built = layers.build().map_err(|error| error.to_string())?;
        Ok(built.config)
    }

    fn member<'a>(extra: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        let mut flags = vec![
            ("controller.quorum.voters", VOTERS),
            ("node.id", "2"),
            ("cluster.id", ID),
            ("tls.certificate.file", "cert.pem"),
            ("tls.key.file", "key.pem"),
            ("tls.ca.file", "ca.pem"),
        ];
        flags.extend(extra);
        flags
    }

    #[test]
    fn voters_round_trip() {
        let voters = Voters::parse(VOTERS).unwrap();
        assert_eq!(voters.text(), VOTERS);
        assert_eq!(voters.0[1].host, "::1");
        assert_eq!(voters.0[2].broker, BrokerId(3));
        assert_eq!(Voters::parse("none"), Ok(Voters(Vec::new())));
        for text in [
            "",
            "1",
            "1@host",
            "@host:1",
            "x@host:1",
            "1@host:0",
            "1@a:1,1@b:1",
            "1@a:1,2@a:1",
            "1@a:1,",
        ] {
            assert!(Voters::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_cluster_has_an_odd_number_of_voters() {
        for text in ["0", "1", "3", "31"] {
            assert_eq!(VoterTarget::parse(text).unwrap().text(), text);
        }
        for text in ["2", "32", "33", "-1", "three"] {
            assert!(VoterTarget::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_standalone_broker_has_no_cluster_configuration() {
        let config = configured(&[]).unwrap();
        assert!(config.cluster().is_none());
        for key in ["cluster.id", "tls.ca.file"] {
            let error = configured(&[(key, ID)]).unwrap_err();
            assert!(
                error.contains(key) && error.contains("controller.quorum.voters"),
                "{error}"
            );
        }
    }

    #[test]
    fn a_cluster_member_requires_all_identity_settings() {
        let config = configured(&member(&[])).unwrap();
        let cluster = config.cluster().unwrap();
        assert_eq!(
            (cluster.id, cluster.broker),
            (ID.parse().unwrap(), BrokerId(2))
        );
        assert_eq!(cluster.files.unwrap().ca.to_str(), Some("ca.pem"));
        let complete = member(&[]);
        for at in 1..complete.len() {
            let mut flags = complete.clone();
            let (key, _) = flags.remove(at);
            let error = configured(&flags).unwrap_err();
            assert!(error.contains(key), "without {key}: {error}");
        }
    }

    #[test]
    fn a_missing_certificate_error_explains_how_to_create_one() {
        let flags = [
            ("controller.quorum.voters", VOTERS),
            ("node.id", "2"),
            ("cluster.id", ID),
        ];
        let error = configured(&flags).unwrap_err();
        assert!(
            error.contains("tls.certificate.file, tls.key.file, tls.ca.file"),
            "{error}"
        );
        assert!(error.contains("millctl certs"), "{error}");
    }

    #[test]
    fn a_non_voter_advertises_its_address() {
        let config = configured(&member(&[("node.id", "4"), ("quic", "10.0.0.4:9644")])).unwrap();
        assert_eq!(config.cluster().unwrap().broker, BrokerId(4));
        let error = configured(&member(&[("node.id", "4")])).unwrap_err();
        assert!(error.contains("advertised.quic"), "{error}");
        assert!(configured(&member(&[("node.id", "4"), ("advertised.quic", "b4:9644")])).is_ok());
    }

    #[test]
    fn a_listener_uses_its_advertised_address() {
        let endpoint = |flags: &[(&str, &str)], bound: &str| {
            configured(flags)
                .unwrap()
                .quic_endpoint(bound.parse().unwrap())
        };
        let expected = |host: &str, port| (host.to_owned(), port);
        assert_eq!(endpoint(&[], "0.0.0.0:7"), expected("127.0.0.1", 7));
        assert_eq!(endpoint(&[], "[::]:7"), expected("::1", 7));
        assert_eq!(endpoint(&[], "10.0.0.1:7"), expected("10.0.0.1", 7));
        assert_eq!(endpoint(&member(&[]), "0.0.0.0:7"), expected("::1", 9002));
        let advertised = member(&[("advertised.quic", "b2:1")]);
        assert_eq!(endpoint(&advertised, "0.0.0.0:7"), expected("b2", 1));
    }

    #[test]
    fn invalid_timeouts_and_factors_are_rejected() {
        for (key, text) in [
            ("broker.heartbeat.interval.ms", "0"),
            ("broker.heartbeat.interval.ms", "700"),
            ("broker.session.timeout.ms", "300"),
            ("default.replication.factor", "33"),
            ("offsets.topic.replication.factor", "33"),
            ("transaction.state.log.replication.factor", "33"),
        ] {
            let error = configured(&[(key, text)]).unwrap_err();
            assert!(error.contains(key), "{error}");
        }
    }
}
