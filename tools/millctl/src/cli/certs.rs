//! `millctl certs`: creates the certificates that a cluster's brokers use to authenticate each
//! other.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use clap::Args;
use millrace_model::{BrokerId, ClusterId};
use serde::Serialize;

use super::exit::{Exit, Failure};
use super::output::{Output, table};
use crate::cluster::certificates::{
    BrokerCertificate, CertificateAuthority, CertificateError, CertificateSpec,
};

#[derive(Debug, Args)]
pub(super) struct Certs {
    /// Directory for the certificates. Created if it does not exist.
    #[arg(long, value_name = "DIR", default_value = "certs")]
    dir: PathBuf,
    /// The cluster id, as 32 hexadecimal digits or in Kafka's form. Generated for a new directory
    /// if omitted.
    ///
    /// To grow a single broker into a cluster, use the id shown by `millctl cluster describe`.
    #[arg(long, value_name = "ID", value_parser = millrace_security::cluster_id::parse, allow_hyphen_values = true)]
    cluster_id: Option<ClusterId>,
    /// The node.id of each broker to create a certificate for, such as 1,2,3.
    #[arg(long, value_name = "IDS", value_delimiter = ',', required = true)]
    nodes: Vec<u32>,
    /// A host name or address for all brokers, or for one as in 2=broker-2.example.com. Repeatable.
    ///
    /// Brokers identify each other by id. These names are for clients that verify host names.
    /// `{id}` is replaced by each broker's id, as in `millrace-{id}.millrace.default.svc`.
    #[arg(long = "host", value_name = "[NODE=]HOST", value_delimiter = ',')]
    hosts: Vec<Host>,
    /// Validity period of the certificates, in days.
    #[arg(long, value_name = "DAYS", default_value_t = 730)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3650))]
    days: u64,
    /// Issue new certificates for the existing keys. Without this flag, nothing is overwritten.
    #[arg(long)]
    renew: bool,
}

/// Stands for the broker's id in a host name.
const ID_PLACEHOLDER: &str = "{id}";

/// A host name for one broker or for all.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Host {
    node: Option<u32>,
    host: String,
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (node, host) = match text.split_once('=') {
            None => (None, text),
            Some((node, host)) => {
                let node = node
                    .parse()
                    .map_err(|_| format!("`{node}` is not a valid node.id"))?;
                (Some(node), host)
            }
        };
        let host = host.trim().to_owned();
        if host.is_empty() {
            return Err("the host name is empty".to_owned());
        }
        let parsed = Self { node, host };
        let name = parsed.name_of(0);
        let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"-._*".contains(&byte);
        match name.parse::<IpAddr>().is_ok() || name.bytes().all(is_legal) {
            true => Ok(parsed),
            false => Err(format!(
                "`{}` is not a host name or an IP address; omit the scheme and the port, and use \
                 {ID_PLACEHOLDER} for the broker's id",
                parsed.host
            )),
        }
    }
}

impl Host {
    fn name_of(&self, node: u32) -> String {
        self.host.replace(ID_PLACEHOLDER, &node.to_string())
    }
}

#[derive(Serialize)]
struct CertificateReport {
    cluster_id: String,
    authority: Files,
    brokers: Vec<Broker>,
    /// The value of `controller.quorum.voters` for these brokers.
    voters: String,
}

#[derive(Serialize)]
struct Files {
    certificate: PathBuf,
    key: PathBuf,
}

#[derive(Serialize)]
struct Broker {
    id: u32,
    name: String,
    certificate: PathBuf,
    key: PathBuf,
    /// The last day of validity, such as `2028-11-24`.
    until: String,
}

pub(super) fn run(certs: &Certs, output: &Output) -> Result<(), Failure> {
    let nodes: BTreeSet<u32> = certs.nodes.iter().copied().collect();
    if let Some(unknown_node) = certs
        .hosts
        .iter()
        .filter_map(|host| host.node)
        .find(|node| !nodes.contains(node))
    {
        return Err(Failure::usage(format!(
            "--host names broker {unknown_node}, which is not in --nodes"
        )));
    }
    let voter_choice = match (CertificateAuthority::exists(&certs.dir), certs.cluster_id) {
        (true, _) => VoterChoice::Existing,
        (false, Some(_)) => VoterChoice::First,
        (false, None) => VoterChoice::AllNew,
    };
    let ca = CertificateAuthority::open(&certs.dir, certs.cluster_id)
        .map_err(|error| to_failure(&error))?;
    if !certs.renew {
        // Check first, so that either all certificates are created or none.
        let brokers = nodes.iter().map(|node| BrokerId(*node));
        ca.ensure_not_issued(brokers)
            .map_err(|error| to_failure(&error))?;
    }
    let mut brokers = Vec::new();
    for node in nodes {
        let hosts = certs
            .hosts
            .iter()
            .filter(|host| host.node.is_none_or(|host_node| host_node == node));
        let spec = CertificateSpec {
            hosts: hosts.map(|host| host.name_of(node)).collect(),
            days: certs.days,
        };
        let created = match certs.renew {
            true => ca.renew(BrokerId(node), &spec),
            false => ca.issue(BrokerId(node), &spec),
        };
        brokers.push(broker_summary(created.map_err(|error| to_failure(&error))?));
    }
    let created = CertificateReport {
        cluster_id: ca.cluster().to_string(),
        authority: Files {
            certificate: ca.file(),
            key: ca.key_file(),
        },
        voters: voter_choice.voters(&brokers),
        brokers,
    };
    output.result(&created, |created| text(created, voter_choice))
}

/// The brokers that the new brokers should list as quorum voters. Listing a broker that has not
/// joined yet would create a second cluster alongside any existing one.
#[derive(Clone, Copy)]
enum VoterChoice {
    /// There is no cluster to join; all of the new brokers create one together.
    AllNew,
    /// The first broker, which already has a cluster or creates it alone.
    First,
    /// Any existing broker with a certificate from this CA.
    Existing,
}

impl VoterChoice {
    fn voters(self, brokers: &[Broker]) -> String {
        let voter = |broker: &Broker| format!("{}@HOST:9644", broker.id);
        match self {
            Self::AllNew => brokers.iter().map(voter).collect::<Vec<_>>().join(","),
            Self::First => brokers.first().map(voter).unwrap_or_default(),
            Self::Existing => "ID@HOST:9644".to_owned(),
        }
    }

    const fn explanation(self) -> &'static str {
        match self {
            Self::AllNew => "",
            Self::First => {
                "   # the same on all brokers: list only the existing broker, because listing \
                 new brokers would create a second cluster"
            }
            Self::Existing => "   # one or more brokers that are already in the cluster",
        }
    }
}

fn to_failure(error: &CertificateError) -> Failure {
    Failure::new(Exit::Other, error.to_string())
}

fn broker_summary(created: BrokerCertificate) -> Broker {
    let (year, month, day) = created.valid_until;
    Broker {
        id: created.name.broker.0,
        name: created.name.to_string(),
        certificate: created.certificate,
        key: created.key,
        until: format!("{year:04}-{month:02}-{day:02}"),
    }
}

fn text(report: &CertificateReport, voter_choice: VoterChoice) -> String {
    let mut rows = vec![
        ["BROKER", "CERTIFICATE", "KEY", "UNTIL"]
            .map(String::from)
            .to_vec(),
    ];
    rows.extend(report.brokers.iter().map(|broker| {
        let (certificate, key) = (broker.certificate.display(), broker.key.display());
        vec![
            broker.id.to_string(),
            certificate.to_string(),
            key.to_string(),
            broker.until.clone(),
        ]
    }));
    let (voters, explanation) = (&report.voters, voter_choice.explanation());
    let settings = report.brokers.first().map_or_else(String::new, |first| {
        format!(
            "\nSettings for broker {} (the other brokers are similar):\n\
             \x20 node.id = {}\n\
             \x20 cluster.id = \"{}\"\n\
             \x20 controller.quorum.voters = \"{}\"{explanation}\n\
             \x20 tls.certificate.file = \"{}\"\n\
             \x20 tls.key.file = \"{}\"\n\
             \x20 tls.ca.file = \"{}\"\n",
            first.id,
            first.id,
            report.cluster_id,
            voters,
            first.certificate.display(),
            first.key.display(),
            report.authority.certificate.display(),
        )
    });
    format!(
        "cluster {}\n{}\nThe CA certificate is {}. Store its key {} separately: brokers do not \
         need it, and anyone who has it can issue broker certificates.\n{settings}",
        report.cluster_id,
        table(&rows),
        report.authority.certificate.display(),
        report.authority.key.display(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_bootstrapped_by_all_brokers_or_joined_through_one() {
        let broker = |id: u32| Broker {
            id,
            name: String::new(),
            certificate: PathBuf::new(),
            key: PathBuf::new(),
            until: String::new(),
        };
        let brokers = [broker(0), broker(1)];
        assert_eq!(
            VoterChoice::AllNew.voters(&brokers),
            "0@HOST:9644,1@HOST:9644"
        );
        assert_eq!(VoterChoice::First.voters(&brokers), "0@HOST:9644");
        assert_eq!(VoterChoice::Existing.voters(&brokers), "ID@HOST:9644");
    }

    #[test]
    fn a_host_applies_to_all_brokers_or_one() {
        let host = |node, host: &str| {
            let host = host.to_owned();
            Ok(Host { node, host })
        };
        assert_eq!("10.0.0.1".parse(), host(None, "10.0.0.1"));
        assert_eq!("2=b2".parse(), host(Some(2), "b2"));
        let pod: Host = "millrace-{id}.millrace".parse().unwrap();
        assert_eq!(pod.name_of(2), "millrace-2.millrace");
        assert_eq!("::1".parse(), host(None, "::1"));
        for text in ["", "x=b2", "2=", "b2:9092", "b-{node}"] {
            assert!(text.parse::<Host>().is_err(), "{text}");
        }
    }
}
