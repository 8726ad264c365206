//! Which client certificates are accepted.

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, KeyPair, KeyUsagePurpose, NameConstraints, date_time_ymd,
};
use rustls::server::danger::ClientCertVerifier as _;
use rustls_pki_types::UnixTime;

use super::*;
use crate::tls::ClientAuth;
use crate::tls::clients::ClientVerifier;

pub(super) type IssuedCertificate = CertifiedIssuer<'static, KeyPair>;
pub(super) type Change = fn(&mut CertificateParams);

const CA: IsCa = IsCa::Ca(BasicConstraints::Unconstrained);

fn verify_at(
    now: UnixTime,
    trusted: &CertificateDer<'static>,
    chain: &[CertificateDer<'static>],
) -> Result<(), rustls::Error> {
    let path = Path::new("trusted");
    let verifier = ClientVerifier::new(vec![trusted.clone()], path, ClientAuth::Required).unwrap();
    let verified = verifier.verify_client_cert(&chain[0], &chain[1..], now);
    verified.map(drop)
}

fn verify_files(trusted: &str, chain: &[&str]) -> Result<(), rustls::Error> {
    let chain: Vec<_> = chain.iter().copied().map(certificate).collect();
    // The first second of 2100, within the validity of the files whatever the clock says.
    verify_at(seconds(4_102_444_800), &certificate(trusted), &chain)
}

fn verify(trusted: &IssuedCertificate, chain: &[&IssuedCertificate]) -> Result<(), rustls::Error> {
    let chain: Vec<_> = chain.iter().map(|it| it.der().clone()).collect();
    verify_at(UnixTime::now(), trusted.der(), &chain)
}

pub(super) fn seconds(since_epoch: u64) -> UnixTime {
    UnixTime::since_unix_epoch(std::time::Duration::from_secs(since_epoch))
}

pub(super) fn issue(
    name: &str,
    issuer: Option<&IssuedCertificate>,
    change: Change,
) -> IssuedCertificate {
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    change(&mut params);
    let key = KeyPair::generate().unwrap();
    match issuer {
        Some(issuer) => CertifiedIssuer::signed_by(params, key, issuer).unwrap(),
        None => CertifiedIssuer::self_signed(params, key).unwrap(),
    }
}

pub(super) fn ca(name: &str, issuer: Option<&IssuedCertificate>) -> IssuedCertificate {
    issue(name, issuer, |params| params.is_ca = CA)
}

#[test]
fn version_1_and_all_ecdsa_signatures_are_accepted() {
    for (trusted, chain) in [
        ("ca", &["v1"][..]),
        ("ca", &["v1", "ca"]),
        ("ca", &["v1-of-intermediate", "intermediate"]),
        ("v1-ca", &["of-v1-ca"]),
        ("v1-ca", &["of-v1-ca", "v1-ca"]),
        ("v1-ca", &["v1-ca"]),
        ("v1", &["v1"]),
        ("ca", &["p521"]),
        ("p521-ca", &["of-p521-sha256"]),
        ("p521-ca", &["of-p521-sha384"]),
        ("p521-ca", &["of-p521-sha512"]),
        ("p384-ca", &["of-p384-sha512"]),
    ] {
        assert_eq!(verify_files(trusted, chain), Ok(()), "{chain:?}");
    }
}

#[test]
fn a_rejection_names_its_cause() {
    for (trusted, chain, cause) in [
        ("v1-ca", &["v1"][..], "UnknownIssuer"),
        ("ca", &["v1-of-intermediate"], "UnknownIssuer"),
        // A client's certificate of version 1 is no CA, whether it is sent or trusted.
        ("ca", &["of-v1", "v1"], "UnknownIssuer"),
        ("v1", &["of-v1"], "not a CA"),
        ("constrained-ca", &["of-constrained-ca"], "NameConstraint"),
        ("ca", &["sha1"], "SHA-1"),
        ("ca", &["rsa1024"], "RSA key of 1024 bits"),
        ("ca", &["v1"; 11], "more than 10"),
    ] {
        assert_error_contains(verify_files(trusted, chain), &[cause]);
    }
}

#[test]
fn the_validity_period_applies_to_version_1_and_to_directly_trusted_certificates() {
    for (trusted, early, late) in [
        ("ca", "not valid yet", "expired"),
        ("v1", "NotValidYet", "Expired"),
    ] {
        let at = |now| verify_at(seconds(now), &certificate(trusted), &[certificate("v1")]);
        assert_error_contains(at(0), &[early]);
        assert_error_contains(at(100_000_000_000), &[late]);
    }
}

/// The signature covers the parts that re-encoding replaces or leaves out.
#[test]
fn no_byte_of_a_certificate_can_be_changed() {
    let root = ca("root", None);
    let with_usages = issue("client", Some(&root), |params| {
        params.is_ca = IsCa::ExplicitNoCa;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    });
    let now = seconds(4_102_444_800);
    for (trusted, intact) in [
        (root.der().clone(), with_usages.der().clone()),
        (certificate("ca"), certificate("v1")),
        (certificate("p521-ca"), certificate("of-p521-sha512")),
    ] {
        let mut random = fastrand::Rng::with_seed(39);
        assert_eq!(
            verify_at(now, &trusted, std::slice::from_ref(&intact)),
            Ok(())
        );
        for at in 0..intact.len() {
            let mut changed = intact.to_vec();
            changed[at] ^= random.u8(1..);
            let verified = verify_at(now, &trusted, &[changed.into()]);
            assert!(verified.is_err(), "byte {at}");
        }
    }
}

#[test]
fn a_self_signed_certificate_is_accepted_only_if_it_is_trusted_itself() {
    let changes: [Change; 2] = [|_| {}, |params| params.is_ca = CA];
    for change in changes {
        let (original, same_name) = (issue("a", None, change), issue("a", None, change));
        assert_eq!(verify(&original, &[&original]), Ok(()));
        assert!(verify(&original, &[&same_name]).is_err());
    }
}

#[test]
fn key_usages_must_allow_client_authentication() {
    use ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};
    use KeyUsagePurpose::{DigitalSignature, KeyEncipherment};
    let root = ca("root", None);
    let cases: [(Change, bool); 6] = [
        (|it| it.is_ca = CA, true),
        (|it| it.key_usages = vec![DigitalSignature], true),
        (|it| it.key_usages = vec![KeyEncipherment], false),
        (
            |it| it.extended_key_usages = vec![ServerAuth, ClientAuth],
            true,
        ),
        (|it| it.extended_key_usages = vec![Any], true),
        (|it| it.extended_key_usages = vec![ServerAuth], false),
    ];
    for (number, (change, is_accepted)) in cases.into_iter().enumerate() {
        let client = issue("client", Some(&root), change);
        for trusted in [&root, &client] {
            match is_accepted {
                true => assert_eq!(verify(trusted, &[&client]), Ok(()), "case {number}"),
                false => assert_error_contains(verify(trusted, &[&client]), &["key usage"]),
            }
        }
    }
}

#[test]
fn only_a_ca_can_sign() {
    let root = ca("root", None);
    let changes: [Change; 3] = [
        |_| {},
        |params| params.is_ca = IsCa::ExplicitNoCa,
        |params| (params.is_ca, params.key_usages) = (CA, vec![KeyUsagePurpose::DigitalSignature]),
    ];
    for change in changes {
        let issuer = issue("issuer", Some(&root), change);
        let client = issue("client", Some(&issuer), |_| {});
        assert_error_contains(verify(&root, &[&client, &issuer]), &["not a CA"]);
        assert_error_contains(verify(&issuer, &[&client]), &["not a CA"]);
    }
}

#[test]
fn intermediates_must_be_valid_and_within_the_path_length() {
    let root = ca("root", None);
    let expired = issue("expired", Some(&root), |params| {
        (params.is_ca, params.not_after) = (CA, date_time_ymd(2002, 1, 1));
    });
    let client = issue("client", Some(&expired), |_| {});
    assert_error_contains(verify(&root, &[&client, &expired]), &["expired"]);

    let last = issue("last", Some(&root), |params| {
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    });
    let client = issue("client", Some(&last), |_| {});
    assert_eq!(verify(&root, &[&client, &last]), Ok(()));
    let too_deep = ca("beyond", Some(&last));
    let client = issue("client", Some(&too_deep), |_| {});
    assert_error_contains(verify(&root, &[&client, &too_deep, &last]), &["PathLen"]);
}

#[test]
fn name_constraints_apply_to_the_common_name_if_there_is_no_dns_name() {
    let root = ca("root", None);
    let constrained = issue("constrained", Some(&root), |params| {
        params.is_ca = CA;
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("localhost".to_owned())],
            excluded_subtrees: Vec::new(),
        });
    });
    let without_names: Change = |params| params.subject_alt_names.clear();
    let cases: [(&str, Change, bool); 4] = [
        ("example.com", |_| {}, true),
        ("example.com", without_names, false),
        ("a.localhost", without_names, true),
        ("Not a host", without_names, true),
    ];
    for (name, change, is_accepted) in cases {
        let client = issue(name, Some(&constrained), change);
        for trusted in [&root, &constrained] {
            let verified = verify(trusted, &[&client, &constrained]);
            assert_eq!(verified.is_ok(), is_accepted, "{name}: {verified:?}");
        }
    }
}
