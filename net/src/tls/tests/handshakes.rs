//! Handshakes in memory with a listener's configuration.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::default_provider;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{
    CipherSuite, ClientConfig, ClientConnection, Connection, DigitallySignedStruct, Error,
    ServerConnection, SignatureScheme, SupportedProtocolVersion,
};
use rustls_pki_types::{ServerName, UnixTime};

use super::*;
use crate::tls::chain::reencode;
use crate::tls::credentials::Credentials;
use crate::tls::signatures::ALGORITHMS;
use crate::tls::{ClientAuth, ServerIdentity, TcpIdentity, TlsError, TlsOptions, TlsVersion};

/// Accepts any server that holds the key of its certificate.
#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, &reencode(certificate)?, signature, &ALGORITHMS)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, &reencode(certificate)?, signature, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}

/// Loads a listener of a broker whose own certificate has an RSA key.
pub(crate) fn load(options: &TlsOptions) -> Result<TcpIdentity, TlsError> {
    let broker_identity = ServerIdentity::from_source(&pem_files("broker")).unwrap();
    TcpIdentity::load(options, &broker_identity)
}

/// Loads a listener that offers only `suite`.
pub(crate) fn load_with_suite(suite: CipherSuite) -> TcpIdentity {
    let name = format!("{suite:?}").replace("TLS13_", "TLS_");
    let mut options = with_suites(&[&name]);
    if name.contains("ECDSA") {
        options.key = Some(store("p256.jks", Some(STORE_PASSWORD), None));
    }
    load(&options).unwrap()
}

fn key_of(source: &KeySource) -> Arc<CertifiedKey> {
    Credentials::load(source).unwrap().key
}

/// Starts a client that accepts any server.
pub(crate) fn client(
    version: &'static SupportedProtocolVersion,
    key: Option<Arc<CertifiedKey>>,
) -> Result<ClientConnection, Error> {
    let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_protocol_versions(&[version])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyServer));
    let config = match key {
        Some(key) => config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
        None => config.with_no_client_auth(),
    };
    let name = ServerName::try_from("localhost").unwrap();
    ClientConnection::new(Arc::new(config), name)
}

/// Returns the server's side after the handshake, or the first error of either side.
fn handshake(
    listener: &TcpIdentity,
    version: &'static SupportedProtocolVersion,
    key: Option<Arc<CertifiedKey>>,
) -> Result<Connection, Error> {
    let mut client = client(version, key)?.into();
    let mut server: Connection = ServerConnection::new(listener.for_connection().0)?.into();
    for _ in 0..2 {
        transfer(&mut client, &mut server)?;
        transfer(&mut server, &mut client)?;
    }
    assert!(!server.is_handshaking());
    Ok(server)
}

fn transfer(from: &mut Connection, to: &mut Connection) -> Result<(), Error> {
    let mut records = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut records).unwrap();
    }
    let mut rest = &records[..];
    while !rest.is_empty() {
        to.read_tls(&mut rest).unwrap();
        to.process_new_packets()?;
    }
    Ok(())
}

fn with_client_auth(client_auth: ClientAuth) -> TlsOptions {
    TlsOptions {
        trust: Some(trust_store("trust.jks", None)),
        client_auth,
        ..TlsOptions::default()
    }
}

fn with_suites(names: &[&str]) -> TlsOptions {
    TlsOptions {
        cipher_suites: names.iter().map(ToString::to_string).collect(),
        ..TlsOptions::default()
    }
}

#[test]
fn every_key_type_works_for_server_and_client() {
    let mut sources = ["broker", "v1", "p521"].map(pem_files).to_vec();
    let stores = ["p256.jks", "p384.jks", "p521.jks", "ed25519.p12"];
    sources.extend(stores.map(|name| store(name, Some(STORE_PASSWORD), None)));
    for source in sources {
        let options = TlsOptions {
            trust: Some(TrustSource::Store {
                path: source.files()[0].to_owned(),
                password: Some(Password::new(STORE_PASSWORD)),
            }),
            key: Some(source.clone()),
            ..with_client_auth(ClientAuth::Required)
        };
        let (listener, key) = (load(&options).unwrap(), key_of(&source));
        for version in [&TLS12, &TLS13] {
            let server = handshake(&listener, version, Some(Arc::clone(&key))).unwrap();
            assert_eq!(server.peer_certificates(), Some(&key.cert[..]));
        }
    }
}

#[test]
fn client_auth_decides_whether_a_certificate_is_required() {
    let trusted = key_of(&pem_files("v1"));
    let untrusted = key_of(&store("p256.jks", Some(STORE_PASSWORD), None));
    let stolen = CertifiedKey::new(trusted.cert.clone(), Arc::clone(&untrusted.key));
    let keys = [None, Some(trusted), Some(untrusted), Some(Arc::new(stolen))];
    // `None` is a rejection. Otherwise the value is whether the client has authenticated.
    for (client_auth, expected) in [
        (ClientAuth::None, [Some(false); 4]),
        (ClientAuth::Requested, [Some(false), Some(true), None, None]),
        (ClientAuth::Required, [None, Some(true), None, None]),
    ] {
        let listener = load(&with_client_auth(client_auth)).unwrap();
        for version in [&TLS12, &TLS13] {
            let outcomes = keys.clone().map(|key| {
                let server = handshake(&listener, version, key).ok()?;
                Some(server.peer_certificates().is_some())
            });
            assert_eq!(outcomes, expected, "{client_auth}, {version:?}");
        }
    }
}

#[test]
fn requesting_certificates_needs_a_trust_store() {
    for client_auth in [ClientAuth::Requested, ClientAuth::Required] {
        let options = TlsOptions {
            client_auth,
            ..TlsOptions::default()
        };
        let parts = ["ssl.client.auth", "ssl.truststore.location"];
        assert_error_contains(options.check(), &parts);
        assert_error_contains(load(&options), &parts);
    }
}

#[test]
fn only_the_enabled_version_is_served() {
    for (name, enabled, other) in [("tlsv1.2", &TLS12, &TLS13), (" TLSv1.3", &TLS13, &TLS12)] {
        let options = TlsOptions {
            versions: vec![name.parse().unwrap()],
            ..TlsOptions::default()
        };
        let listener = load(&options).unwrap();
        assert!(handshake(&listener, enabled, None).is_ok());
        assert!(handshake(&listener, other, None).is_err());
    }
}

#[test]
fn only_the_listed_suites_are_served() {
    let negotiated = |names: &[&str]| {
        let listener = load(&with_suites(names)).unwrap();
        [&TLS13, &TLS12].map(|version| {
            let server = handshake(&listener, version, None).ok()?;
            Some(server.negotiated_cipher_suite()?.suite())
        })
    };
    let cheapest = [
        Some(CipherSuite::TLS13_AES_128_GCM_SHA256),
        Some(CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
    ];
    assert_eq!(negotiated(&[]), cheapest);
    assert_eq!(
        negotiated(&["TLS_AES_256_GCM_SHA384", "TLS_AES_128_GCM_SHA256"]),
        [Some(CipherSuite::TLS13_AES_256_GCM_SHA384), None]
    );
    let suite = CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384;
    let names = [
        "TLS_RSA_WITH_AES_128_CBC_SHA",
        "tls_ecdhe_rsa_with_aes_256_gcm_sha384 ",
    ];
    assert_eq!(negotiated(&names), [None, Some(suite)]);
}

#[test]
fn suites_that_no_client_could_use_are_rejected() {
    let misspelled = with_suites(&["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA256"]);
    assert_error_contains(misspelled.check(), &["`TLS_AES_256_GCM_SHA256` is not"]);
    let wrong_version = TlsOptions {
        versions: vec![TlsVersion::V1_2],
        ..with_suites(&["TLS_AES_128_GCM_SHA256"])
    };
    for options in [
        with_suites(&["TLS_RSA_WITH_AES_128_CBC_SHA"]),
        with_suites(&["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"]),
        wrong_version,
    ] {
        assert_error_contains(load(&options), &["ssl.cipher.suites: no listed suite"]);
    }
}

#[test]
fn a_listener_follows_the_brokers_certificate_unless_it_has_its_own() {
    let load_identity = |name| ServerIdentity::from_source(&pem_files(name)).unwrap();
    let broker_identity = load_identity("broker");
    let separate = TlsOptions {
        key: Some(pem_files("p521")),
        ..with_client_auth(ClientAuth::Required)
    };
    let following = TcpIdentity::load(&TlsOptions::default(), &broker_identity).unwrap();
    let separate = TcpIdentity::load(&separate, &broker_identity).unwrap();
    broker_identity.replace(&load_identity("v1"));
    assert_eq!(following.fingerprint(), load_identity("v1").fingerprint());
    assert_eq!(separate.fingerprint(), load_identity("p521").fingerprint());
    let expiry = |name| crate::tls::certificate_expiries(&material(name)).unwrap()[0];
    assert_eq!(following.expiry().ca, None);
    assert_eq!(separate.expiry().certificate, expiry("p521.pem"));
    assert_eq!(separate.expiry().ca, Some(expiry("ca.pem")));
}

#[test]
fn the_common_name_covers_a_host_only_without_alternative_names() {
    for (name, host, is_covered) in [
        ("broker", "LocalHost", true),
        ("broker", "127.0.0.1", true),
        ("broker", "broker", false),
        ("broker", "[::1]", false),
        ("broker", "", false),
        ("v1", "v1", true),
        ("v1", "localhost", false),
    ] {
        let options = TlsOptions {
            key: Some(pem_files(name)),
            ..TlsOptions::default()
        };
        assert_eq!(
            load(&options).unwrap().matches_host(host),
            is_covered,
            "{host}"
        );
    }
}
