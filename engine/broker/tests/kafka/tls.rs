//! Tests TLS and plaintext on one port, distinguished by the client's first byte.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::config::Security;
use millrace_kafka::{
    AclCreation, ApiKey, CreateAclsRequest, MetadataRequest, Request, Response,
    SaslAuthenticateRequest, SaslHandshakeRequest, decode_response,
};
use millrace_model::ErrorCode;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::client::{
    FETCH, Kafka, PRODUCE, batch, fetch_request, fetched, from, metadata, produce_request, records,
    single_result,
};
use crate::logins::{connect, connect_as, password_of, set_password};
use crate::metrics::metric;
use crate::quotas::set_quota;
use crate::rig::Rig;

struct TlsClient {
    stream: StreamOwned<ClientConnection, TcpStream>,
    /// Encodes the frames.
    plain: Kafka,
}

/// The CA for client certificates.
struct CertificateAuthority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A client's certificate and private key.
type ClientIdentity = (CertificateDer<'static>, PrivateKeyDer<'static>);

impl CertificateAuthority {
    fn new(name: &str) -> Self {
        let pair = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let pem = params.self_signed(&pair).unwrap().pem();
        let issuer = Issuer::new(params, pair);
        Self { pem, issuer }
    }

    fn sign(&self, user: &str) -> ClientIdentity {
        let pair = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, user);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.signed_by(&pair, &self.issuer).unwrap();
        let key = PrivateKeyDer::try_from(pair.serialize_der()).unwrap();
        (certificate.der().clone(), key)
    }
}

impl TlsClient {
    fn connect(rig: &Rig, version: &'static rustls::SupportedProtocolVersion) -> Self {
        Self::connect_as(rig, version, None)
    }

    fn connect_as(
        rig: &Rig,
        version: &'static rustls::SupportedProtocolVersion,
        identity: Option<ClientIdentity>,
    ) -> Self {
        let addr = rig.broker().kafka().unwrap();
        let certificate = rig.data_dir().join("tls/cert.pem");
        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_file(certificate).unwrap())
            .unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots);
        let config = match identity {
            None => config.with_no_client_auth(),
            Some((certificate, key)) => config
                .with_client_auth_cert(vec![certificate], key)
                .unwrap(),
        };
        let name = ServerName::try_from("localhost").unwrap();
        let connection = ClientConnection::new(Arc::new(config), name).unwrap();
        Self {
            stream: StreamOwned::new(connection, TcpStream::connect(addr).unwrap()),
            plain: Kafka::connect(addr),
        }
    }

    fn call(&mut self, version: i16, request: impl Into<Request>) -> Response {
        self.try_call(version, request).unwrap()
    }

    fn try_call(&mut self, version: i16, request: impl Into<Request>) -> io::Result<Response> {
        self.call_in_records(usize::MAX, version, request)
    }

    /// Sends the request in records of `len` bytes at most.
    fn call_in_records(
        &mut self,
        len: usize,
        version: i16,
        request: impl Into<Request>,
    ) -> io::Result<Response> {
        let request = request.into();
        let api: ApiKey = request.api();
        let (_, frame) = self.plain.frame(version, &request);
        for piece in frame.chunks(len) {
            self.stream.write_all(piece)?;
            self.stream.flush()?;
        }
        Ok(self.receive(api, version)?.1)
    }

    /// Sends a request and returns its correlation id.
    fn send(&mut self, version: i16, request: impl Into<Request>) -> i32 {
        let (id, frame) = self.plain.frame(version, &request.into());
        self.stream.write_all(&frame).unwrap();
        id
    }

    fn receive(&mut self, api: ApiKey, version: i16) -> io::Result<(i32, Response)> {
        let mut len = [0; 4];
        self.stream.read_exact(&mut len)?;
        let mut frame = vec![0; u32::from_be_bytes(len) as usize];
        self.stream.read_exact(&mut frame)?;
        Ok(decode_response(api, version, Bytes::from(frame)).unwrap())
    }

    fn log_in(&mut self, user: &str) {
        let mechanism = "PLAIN".to_owned();
        self.call(1, SaslHandshakeRequest { mechanism });
        let auth_bytes = format!("\0{user}\0{}", password_of(user)).into_bytes();
        let request = SaslAuthenticateRequest {
            auth_bytes: auth_bytes.into(),
        };
        let Response::SaslAuthenticate(response) = self.call(2, request) else {
            panic!("unexpected response");
        };
        assert_eq!((response.error_code, response.error_message), (0, None));
    }
}

#[test]
fn both_kinds_of_clients_share_the_port_and_records() {
    let rig = Rig::start_with(|config| config.num_partitions = 2.try_into().unwrap());
    let mut plain = Kafka::connect(rig.broker().kafka().unwrap());
    plain.topic("t");
    // Larger than a TLS record and than the socket buffer.
    let long = "x".repeat(900_000);
    for (offset, version) in (0..).zip([&rustls::version::TLS13, &rustls::version::TLS12]) {
        // The partitions belong to different shards, so the connection moves wherever it was accepted.
        let mut tls_client = TlsClient::connect(&rig, version);
        for index in 0..2 {
            let response = metadata(tls_client.call(12, MetadataRequest::default()));
            assert_eq!(
                response.brokers[0].host, "localhost",
                "the advertised host is the name that the client used"
            );
            for at in 0..3 {
                let request = produce_request(-1, "t", [(index, Some(batch(&[&long])))]);
                let stored = single_result(tls_client.call(PRODUCE, request));
                assert_eq!(
                    (stored.error_code, stored.base_offset),
                    (0, offset * 3 + at)
                );
            }
            let request = fetch_request("t", [(index, i64::from(offset as i32) * 3)]);
            let found = fetched(tls_client.call(FETCH, request));
            let found = &found.responses[0].partitions[0];
            let expected = from(offset as u64 * 3, &[&long]);
            assert_eq!(records(found)[0], expected[0]);
        }
    }
    assert!(metric(&rig, "millrace_kafka_connections_moved") > 0);
    assert_eq!(records(&plain.fetch("t", 0, 0))[0].1, long);
}

/// `MILLRACE_MOVES` overrides the number of connections to move.
#[test]
fn a_tls_login_persists_when_requests_and_the_connection_move() {
    const IN_FLIGHT: i64 = 20;
    let moves = std::env::var("MILLRACE_MOVES").map_or(1, |moves| moves.parse().unwrap());
    let rig = Rig::start_with(|config| config.num_partitions = 2.try_into().unwrap());
    let mut first = connect(&rig);
    first.topic("t");
    first.topic("of-others");
    assert_eq!(set_password(&mut first, "admin"), ErrorCode::None);
    let mut admin = connect_as(&rig, "admin");
    assert_eq!(set_password(&mut admin, "alice"), ErrorCode::None);
    let rule = AclCreation {
        resource_type: 2,
        resource_name: "t".to_owned(),
        resource_pattern_type: 3,
        principal: "User:alice".to_owned(),
        host: "*".to_owned(),
        operation: 2,
        permission_type: 3,
    };
    let creations = vec![rule];
    admin.call(2, CreateAclsRequest { creations });
    let mut stored = [0, 0];
    let versions = [&rustls::version::TLS13, &rustls::version::TLS12];
    for number in 0.. {
        // Each version with each partition.
        let index = number % 2;
        let mut alice = TlsClient::connect(&rig, versions[number as usize / 2 % 2]);
        alice.log_in("alice");
        // All requests are in flight before the first response or the move.
        let request = || produce_request(-1, "t", [(index, Some(batch(&["x"])))]);
        let ids: Vec<i32> = (0..IN_FLIGHT)
            .map(|_| alice.send(PRODUCE, request()))
            .collect();
        let begin = &mut stored[index as usize];
        for (offset, id) in (*begin..).zip(ids) {
            let (received, response) = alice.receive(ApiKey::Produce, PRODUCE).unwrap();
            let result = single_result(response);
            assert_eq!(
                (received, result.error_code, result.base_offset),
                (id, 0, offset)
            );
        }
        let actual = fetched(alice.call(FETCH, fetch_request("t", [(index, *begin)])));
        let actual = records(&actual.responses[0].partitions[0]).len();
        assert_eq!(actual, IN_FLIGHT as usize);
        *begin += IN_FLIGHT;
        // The principal is still alice.
        let rejected = produce_request(-1, "of-others", [(index, Some(batch(&["x"])))]);
        let rejected = single_result(alice.call(PRODUCE, rejected)).error_code;
        assert_eq!(rejected, ErrorCode::TopicAuthorizationFailed as i16);
        if metric(&rig, "millrace_kafka_connections_moved") >= moves {
            break;
        }
    }
}

#[test]
fn tls_records_of_any_length_work_and_invalid_ones_disconnect() {
    let rig = Rig::start();
    let mut tls_client = TlsClient::connect(&rig, &rustls::version::TLS13);
    tls_client.plain.topic("t");
    let long = "x".repeat(150_000);
    for (offset, len) in [150_001, 16_384, 3_600, 700].into_iter().enumerate() {
        let request = produce_request(-1, "t", [(0, Some(batch(&[&long])))]);
        let response = tls_client.call_in_records(len, PRODUCE, request).unwrap();
        assert_eq!(single_result(response).base_offset, offset as i64);
    }
    let mut other = TlsClient::connect(&rig, &rustls::version::TLS12);
    other.call(12, MetadataRequest::default());
    // A forged, unencrypted TLS record of 32 bytes.
    let mut forged = vec![0x17, 3, 3, 0, 32];
    forged.extend([7; 32]);
    tls_client.stream.sock.write_all(&forged).unwrap();
    assert!(tls_client.try_call(12, MetadataRequest::default()).is_err());
    other.call(12, MetadataRequest::default());
}

/// Some clients keep the connection open until the broker also sends `close_notify`.
#[test]
fn close_notify_is_echoed_with_and_without_requests_and_quotas() {
    let rig = Rig::start();
    for has_quotas in [false, true] {
        if has_quotas {
            let other_client = ("client-id", Some("another"));
            set_quota(
                &mut connect(&rig),
                other_client,
                "producer_byte_rate",
                Some(1e6),
            );
        }
        for sends_request in [false, true] {
            let mut tls_client = TlsClient::connect(&rig, &rustls::version::TLS13);
            tls_client.call(12, MetadataRequest::default());
            let StreamOwned { conn, sock } = &mut tls_client.stream;
            sock.set_read_timeout(Some(Duration::from_secs(30)))
                .unwrap();
            if sends_request {
                let (_, frame) = tls_client
                    .plain
                    .frame(12, &MetadataRequest::default().into());
                conn.writer().write_all(&frame).unwrap();
            }
            conn.send_close_notify();
            let mut outgoing = Vec::new();
            while conn.wants_write() {
                conn.write_tls(&mut outgoing).unwrap();
            }
            sock.write_all(&outgoing).unwrap();
            let ended = tls_client.stream.read_to_end(&mut Vec::new());
            assert!(
                ended.is_ok(),
                "quotas: {has_quotas}, a request: {sends_request}: {ended:?}"
            );
        }
    }
}

#[test]
fn the_client_ca_is_reloaded_at_run_time() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("clients.pem");
    let (old, new) = (
        CertificateAuthority::new("old"),
        CertificateAuthority::new("new"),
    );
    std::fs::write(&file, &old.pem).unwrap();
    let mut config = None;
    let rig = Rig::start_with(|rig_config| {
        rig_config.security = Security::Required;
        rig_config.tls_client_ca.0 = Some(file.clone());
        config = Some(rig_config.clone());
    });
    let config = config.unwrap();
    let is_accepted = |ca: &CertificateAuthority| {
        let identity = Some(ca.sign("alice"));
        let mut tls_client = TlsClient::connect_as(&rig, &rustls::version::TLS13, identity);
        tls_client.try_call(12, MetadataRequest::default()).is_ok()
    };
    assert!(is_accepted(&old) && !is_accepted(&new));
    // The file name stays the same. A partially written file has no effect.
    for (text, good, bad) in [("-----BEGIN", &old, &new), (new.pem.as_str(), &new, &old)] {
        std::fs::write(&file, text).unwrap();
        rig.broker().reconfigure(&config);
        assert!(is_accepted(good) && !is_accepted(bad));
    }
}
