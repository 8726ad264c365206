//! Certificates that are derived from the cluster id, for a cluster on a trusted network.
//!
//! Keys are Ed25519, whose signatures are deterministic, so every start gives the same bytes.
//! Brokers of different releases must derive the same CA: its name and [`AUTHORITY_LABEL`] never
//! change.

use std::path::Path;

use millrace_model::ClusterId;
use millrace_wire::PeerName;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair,
    PKCS_ED25519,
};
use ring::hmac;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use super::credentials::Credentials;
use super::{SERVER_NAME, TlsError};

const AUTHORITY_LABEL: &str = "millrace derived authority 1";

/// The PKCS #8 encoding of an Ed25519 key, up to its seed (RFC 8410, section 7).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20,
];

/// Messages name this setting in place of a file.
const ORIGIN: &str = "cluster.id";

/// The derived certificates of one broker.
pub(super) struct DerivedCertificates {
    pub(super) authority: CertificateDer<'static>,
    /// Signed by the CA. It contains the broker's [`PeerName`], and therefore the cluster id.
    pub(super) for_peers: Credentials,
    /// Self-signed, and without the cluster id.
    pub(super) for_clients: Credentials,
}

impl DerivedCertificates {
    pub(super) fn of(name: PeerName) -> Result<Self, TlsError> {
        let PeerName { broker, cluster } = name;
        let mut params = parameters("Millrace derived CA", &[])?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let authority = CertifiedIssuer::self_signed(params, key(cluster, AUTHORITY_LABEL)?)?;

        let peer_key = key(cluster, &format!("millrace derived peer {broker}"))?;
        let params = parameters("Millrace broker", &[&name.to_string()])?;
        let for_peers = params.signed_by(&peer_key, &authority)?;

        let server_key = key(cluster, &format!("millrace derived server {broker}"))?;
        let names = [SERVER_NAME, "localhost", "127.0.0.1", "::1"];
        let for_clients = parameters("Millrace broker", &names)?.self_signed(&server_key)?;
        Ok(Self {
            authority: authority.der().clone(),
            for_peers: credentials(&for_peers, &peer_key)?,
            for_clients: credentials(&for_clients, &server_key)?,
        })
    }
}

fn key(cluster: ClusterId, label: &str) -> Result<KeyPair, rcgen::Error> {
    let secret = hmac::Key::new(hmac::HMAC_SHA256, &cluster.0);
    let seed = hmac::sign(&secret, label.as_bytes());
    let der = PrivatePkcs8KeyDer::from([&PKCS8_PREFIX[..], seed.as_ref()].concat());
    KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ED25519)
}

fn parameters(common_name: &str, hosts: &[&str]) -> Result<CertificateParams, rcgen::Error> {
    let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    Ok(params)
}

fn credentials(certificate: &rcgen::Certificate, key: &KeyPair) -> Result<Credentials, TlsError> {
    let key = PrivateKeyDer::Pkcs8(key.serialized_der().into());
    let origin = Path::new(ORIGIN);
    Credentials::new(vec![certificate.der().clone()], origin, &key, origin)
}

#[cfg(test)]
mod tests {
    use millrace_model::BrokerId;
    use millrace_model::text::hex;
    use millrace_security::certificate::Certificate;

    use super::*;

    fn derived() -> DerivedCertificates {
        let (broker, cluster) = (BrokerId(1), ClusterId([0xc1; 16]));
        DerivedCertificates::of(PeerName { broker, cluster }).unwrap()
    }

    /// A change would split a cluster during a rolling upgrade.
    #[test]
    fn the_name_and_key_of_the_ca_are_fixed() {
        let authority = derived().authority;
        let authority = Certificate::parse(&authority).unwrap();
        assert_eq!(
            hex(authority.subject()),
            "301e311c301a06035504030c134d696c6c726163652064657269766564204341"
        );
        assert_eq!(
            hex(authority.public_key()),
            "302a300506032b6570032100f160e9ca256d0959ff7d825278a561b872d4637fe4f509d93150be80f4640bf3"
        );
    }

    #[test]
    fn only_the_certificate_for_peers_contains_the_cluster_id() {
        let derived = derived();
        let has_id = |credentials: &Credentials| {
            String::from_utf8_lossy(credentials.certificate()).contains("c1c1c1")
        };
        assert!(has_id(&derived.for_peers) && !has_id(&derived.for_clients));
    }
}
