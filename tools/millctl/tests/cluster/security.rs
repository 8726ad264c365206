//! Tests three real brokers with required authentication, and the rotation of their CA.

use std::fs;
use std::path::Path;
use std::time::Duration;

use millctl::cluster::certificates::{CertificateAuthority, CertificateSpec};
use millrace_kafka::{DescribeClusterRequest, Response};
use millrace_model::BrokerId;
use millrace_testkit::poll::eventually;

use super::rig::Cluster;

/// Longer than the login timeout, which must not apply to idle inter-broker connections.
const IDLE_SECONDS: u64 = 12;

/// Returns the number of brokers that a broker reports to the administrator, or 0 if the login
/// fails.
fn broker_count(cluster: &Cluster, broker: usize) -> usize {
    let mut kafka = cluster.connect(broker);
    if kafka.log_in("admin", "admin-secret").0 != 0 {
        return 0;
    }
    match kafka.call(0, DescribeClusterRequest::default()) {
        Response::DescribeCluster(response) => response.brokers.len(),
        other => panic!("{other:?}"),
    }
}

/// `MILLRACE_IDLE_SECONDS` sets the idle time. The default slightly exceeds the login timeout.
#[test]
fn idle_brokers_are_silent_and_suspect_no_peer() {
    let seconds = std::env::var("MILLRACE_IDLE_SECONDS");
    let seconds = seconds.map_or(IDLE_SECONDS, |seconds| seconds.parse().unwrap());
    let path = tempfile::tempdir().unwrap();
    let admin = path.path().join("admin");
    fs::write(&admin, "admin:admin-secret\n").unwrap();
    let cluster = Cluster::start_with(&[
        ("security", "\"required\""),
        ("bootstrap.user.file", &format!("{admin:?}")),
    ]);
    let is_cluster_complete = || (1..=3).all(|broker| broker_count(&cluster, broker) == 3);
    eventually("an administrator who logs in", is_cluster_complete);
    let logs = || [1, 2, 3].map(|broker| cluster.log(broker));
    // Wait for the startup messages.
    std::thread::sleep(Duration::from_secs(1));
    let before = logs();
    std::thread::sleep(Duration::from_secs(seconds));
    for (before, after) in before.iter().zip(logs()) {
        // A broker rightly reports that the hypervisor has stopped it.
        let added = after[before.len()..].lines();
        let added: Vec<_> = added.filter(|it| !it.contains("cause=\"steal\"")).collect();
        assert_eq!(added, [""; 0]);
    }
    assert!(is_cluster_complete());
}

/// All brokers first trust both CAs, then get certificates from the new one, and then drop the old
/// one. Brokers restart in between, because only new connections present certificates.
#[test]
fn a_rolling_ca_replacement_rejects_no_connection() {
    let mut cluster = Cluster::start();
    let certs = cluster.dir().join("certs");
    let trusted = certs.join("ca.pem");
    let id = fs::read_to_string(certs.join("cluster-id")).unwrap();
    let new = cluster.dir().join("new-certs");
    let ca = CertificateAuthority::open(&new, id.trim().parse().ok()).unwrap();
    let (old, new) = (
        fs::read_to_string(&trusted).unwrap(),
        fs::read_to_string(ca.file()).unwrap(),
    );
    let bundle = cluster.dir().join("both.pem");
    fs::write(&bundle, format!("{old}{new}")).unwrap();
    let load = cluster.load(&format!(
        "e2e --partitions 3 --replicas 3 --producers 3 --rate 300 --count 3600 --ca {}",
        bundle.display()
    ));
    let trust = |cluster: &Cluster, file: &Path| {
        fs::copy(file, &trusted).unwrap();
        (1..=3).for_each(|broker| apply_reload(cluster, broker));
    };
    trust(&cluster, &bundle);
    for broker in 1..=3 {
        let spec = CertificateSpec {
            hosts: Vec::new(),
            days: 30,
        };
        let created = ca.issue(BrokerId(broker), &spec).unwrap();
        let path = certs.join(format!("broker-{broker}"));
        fs::copy(created.key, path.join("key.pem")).unwrap();
        fs::copy(created.certificate, path.join("cert.pem")).unwrap();
        apply_reload(&cluster, broker as usize);
        if broker == 2 {
            // This broker connects to one broker of each CA.
            cluster.restart(2);
            // Until it is in sync again, the next restart would leave too few replicas.
            cluster.wait_until_healthy();
        }
    }
    trust(&cluster, &ca.file());
    cluster.restart(1);
    let output = load.wait_with_output().unwrap();
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["errors"], serde_json::json!({}));
    assert_eq!(report["records"], 3600);
    for broker in 1..=3 {
        let log = cluster.log(broker);
        for fault in [
            "is not signed by this broker's CA",
            "refuses our certificate",
        ] {
            assert!(!log.contains(fault), "broker {broker}: {log}");
        }
    }
}

/// Makes a broker reload its certificates, and waits for it.
fn apply_reload(cluster: &Cluster, broker: usize) {
    let reload_count = || {
        let log = cluster.log(broker);
        log.matches("SIGHUP: the certificates were reloaded")
            .count()
    };
    let before = reload_count();
    cluster.signal(broker, "-HUP");
    eventually("new certificates", || reload_count() > before);
}
