//! Which certificates of another cluster's servers are accepted.

use rcgen::{
    BasicConstraints, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, NameConstraints, SanType,
    date_time_ymd,
};
use rustls::client::danger::ServerCertVerifier as _;
use rustls_pki_types::{ServerName, UnixTime};

use super::clients::{Change, IssuedCertificate, ca, issue, seconds};
use super::*;
use crate::tls::outgoing::ServerVerifier;

fn accepts(root: &IssuedCertificate, server: &IssuedCertificate, host: &'static str) -> bool {
    let verifier = ServerVerifier::new(vec![root.der().clone()], true);
    let name = ServerName::try_from(host).unwrap();
    let verified = verifier.verify_server_cert(server.der(), &[], &name, &[], UnixTime::now());
    verified.is_ok()
}

#[test]
fn version_1_is_accepted_only_with_an_intact_signature_of_a_trusted_ca() {
    let verify = |trusted, server: &[u8]| {
        let verifier = ServerVerifier::new(vec![certificate(trusted)], false);
        let (name, now) = (ServerName::try_from("a").unwrap(), seconds(4_102_444_800));
        let verified = verifier.verify_server_cert(&server.into(), &[], &name, &[], now);
        verified.is_ok()
    };
    let intact = certificate("v1");
    assert!(verify("ca", &intact) && verify("v1", &intact));
    assert!(!verify("v1-ca", &intact));
    for at in 0..intact.len() {
        let mut changed = intact.to_vec();
        changed[at] ^= 1;
        assert!(!verify("ca", &changed), "byte {at}");
    }
}

#[test]
fn the_common_name_counts_only_without_an_alternative_dns_name() {
    let root = ca("root", None);
    let none: Change = |it| it.subject_alt_names.clear();
    let address: Change =
        |it| it.subject_alt_names = vec![SanType::IpAddress([127, 0, 0, 1].into())];
    let localhost: Change = |_| {};
    for (common_name, names, host, expected) in [
        ("kafka.test", none, "kafka.test", true),
        ("kafka.test", none, "other.test", false),
        ("*.kafka.test", none, "a.kafka.test", true),
        ("127.0.0.1", none, "127.0.0.1", false),
        ("kafka.test", address, "kafka.test", true),
        ("kafka.test", address, "127.0.0.1", true),
        ("kafka.test", localhost, "kafka.test", false),
        ("kafka.test", localhost, "localhost", true),
    ] {
        let server = issue(common_name, Some(&root), names);
        assert_eq!(
            accepts(&root, &server, host),
            expected,
            "{common_name} as {host}"
        );
    }
}

#[test]
fn name_constraints_apply_to_the_common_name() {
    let root = issue("root", None, |it| {
        it.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        it.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("inside.test".into())],
            excluded_subtrees: Vec::new(),
        });
    });
    for (host, expected) in [("a.inside.test", true), ("a.outside.test", false)] {
        let server = issue(host, Some(&root), |it| it.subject_alt_names.clear());
        assert_eq!(accepts(&root, &server, host), expected, "{host}");
    }
}

#[test]
fn the_usage_and_the_validity_period_are_checked() {
    let root = ca("root", None);
    let changes: [(Change, bool); 3] = [
        (
            |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth],
            true,
        ),
        (
            |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth],
            false,
        ),
        (|it| it.not_after = date_time_ymd(2001, 1, 1), false),
    ];
    for (change, expected) in changes {
        let server = issue("server", Some(&root), change);
        assert_eq!(accepts(&root, &server, "localhost"), expected);
    }
}
