//! Certificates that are derived from the cluster id, and from a password if the cluster has one.
//!
//! A certificate lets its reader test guesses of the password offline. Brokers therefore present
//! it only to callers that send a token derived from the password, and the derivation is slow. The
//! token is in the first packet, where an eavesdropper can read it, but it is not a key.
//!
//! Keys are Ed25519, whose signatures are deterministic, so every start gives the same bytes.
//! Brokers of different releases must derive the same CA: its name, the labels and
//! [`PASSWORD_ITERATIONS`] never change.

use std::num::NonZeroU32;
use std::path::Path;

use millrace_model::ClusterId;
use millrace_wire::PeerName;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair,
    PKCS_ED25519,
};
use ring::{hmac, pbkdf2};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use zeroize::Zeroizing;

use super::credentials::Credentials;
use super::{Password, SERVER_NAME, TlsError};

const CA_LABEL: &str = "millrace derived authority 1";
const SALT_LABEL: &str = "millrace derived password 1";
const TOKEN_LABEL: &str = "millrace derived token 1";

/// Iterations of PBKDF2-HMAC-SHA256, which take a fraction of a second at startup.
const PASSWORD_ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).expect("the constant is not zero");

/// The PKCS #8 encoding of an Ed25519 key, up to its seed (RFC 8410, section 7).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20,
];

/// Messages name this setting in place of a file.
const ORIGIN: &str = "cluster.id";

/// The derived certificates of one broker.
pub(super) struct DerivedCertificates {
    pub(super) ca: CertificateDer<'static>,
    /// Signed by the CA. It contains the broker's [`PeerName`], and therefore the cluster id.
    pub(super) for_peers: Credentials,
    /// Self-signed, and without the cluster id.
    pub(super) for_clients: Credentials,
    /// With a password, the value that peers add to their ALPN protocols.
    pub(super) token: Option<Vec<u8>>,
}

impl DerivedCertificates {
    pub(super) fn derive(name: PeerName, password: Option<&Password>) -> Result<Self, TlsError> {
        let PeerName { broker, cluster } = name;
        let id_key = hmac::Key::new(hmac::HMAC_SHA256, &cluster.0);
        let password_key = password.map(|password| derive_password_key(password, cluster));
        let secret = password_key.as_ref().unwrap_or(&id_key);
        let token = password.map(|_| hmac::sign(secret, TOKEN_LABEL.as_bytes()));
        let mut params = parameters("Millrace derived CA", &[])?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let ca = CertifiedIssuer::self_signed(params, key(secret, CA_LABEL)?)?;

        let peer_key = key(secret, &format!("millrace derived peer {broker}"))?;
        let params = parameters("Millrace broker", &[&name.to_string()])?;
        let for_peers = params.signed_by(&peer_key, &ca)?;

        // Any caller may see this key, so it must not depend on the password.
        let server_key = key(&id_key, &format!("millrace derived server {broker}"))?;
        let names = [SERVER_NAME, "localhost", "127.0.0.1", "::1"];
        let for_clients = parameters("Millrace broker", &names)?.self_signed(&server_key)?;
        Ok(Self {
            ca: ca.der().clone(),
            for_peers: credentials(&for_peers, &peer_key)?,
            for_clients: credentials(&for_clients, &server_key)?,
            token: token.map(|token| token.as_ref().to_vec()),
        })
    }
}

fn derive_password_key(password: &Password, cluster: ClusterId) -> hmac::Key {
    let salt = [SALT_LABEL.as_bytes(), &cluster.0].concat();
    let mut secret = Zeroizing::new([0; 32]);
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA256,
        PASSWORD_ITERATIONS,
        &salt,
        password.expose().as_bytes(),
        &mut *secret,
    );
    hmac::Key::new(hmac::HMAC_SHA256, &*secret)
}

fn key(secret: &hmac::Key, label: &str) -> Result<KeyPair, rcgen::Error> {
    let seed = hmac::sign(secret, label.as_bytes());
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

    fn derived(password: Option<&Password>) -> DerivedCertificates {
        let (broker, cluster) = (BrokerId(1), ClusterId([0xc1; 16]));
        DerivedCertificates::derive(PeerName { broker, cluster }, password).unwrap()
    }

    /// A change would split a cluster during a rolling upgrade.
    #[test]
    fn the_name_and_key_of_the_ca_are_fixed() {
        let ca = derived(None).ca;
        let ca = Certificate::parse(&ca).unwrap();
        assert_eq!(
            hex(ca.subject()),
            "301e311c301a06035504030c134d696c6c726163652064657269766564204341"
        );
        assert_eq!(
            hex(ca.public_key()),
            "302a300506032b6570032100f160e9ca256d0959ff7d825278a561b872d4637fe4f509d93150be80f4640bf3"
        );
    }

    /// The expected values come from independent implementations of PBKDF2 and Ed25519.
    #[test]
    fn the_token_and_key_of_a_password_are_fixed() {
        let derived = derived(Some(&Password::new("secret")));
        assert_eq!(
            hex(&derived.token.unwrap()),
            "c009f640a854eb8c77b84009f8d58c15a87ca41d24e0e578b7f632c48aca82a3"
        );
        assert_eq!(
            hex(Certificate::parse(&derived.ca).unwrap().public_key()),
            "302a300506032b65700321007ba3c21495e1ad341ecfa152a7d7123566f5b67cfb48813dc7e7e01d77478337"
        );
    }

    #[test]
    fn only_the_certificate_for_peers_contains_the_cluster_id() {
        let derived = derived(None);
        let has_id = |credentials: &Credentials| {
            String::from_utf8_lossy(credentials.certificate()).contains("c1c1c1")
        };
        assert!(has_id(&derived.for_peers) && !has_id(&derived.for_clients));
    }
}
