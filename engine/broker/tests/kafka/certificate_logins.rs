//! Tests where a client certificate is an identity, and what its user may do.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use millrace_engine::config::{Config, KafkaListener, ListenerProtocol, Security, SuperUsers};
use millrace_kafka::MetadataRequest;
use millrace_model::ErrorCode;
use millrace_net::tls::ClientAuth;
use millrace_security::Principal;
use millrace_security::certificate::PrincipalMapping;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::admission::{jaas_listener, listener};
use crate::client::Kafka;
use crate::logins::{connect, connect_as, delete_password, password_of, set_password};
use crate::rig::Rig;

/// A broker that trusts a CA for client certificates. `CN=operator` is a super user.
struct Fixture {
    rig: Rig,
    issuer: CertifiedIssuer<'static, KeyPair>,
    _ca: tempfile::NamedTempFile,
}

impl Fixture {
    fn start(change: impl FnOnce(&mut Config)) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let ca = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&ca, issuer.pem()).unwrap();
        let rig = Rig::start_with(|config| {
            config.tls_client_ca.0 = Some(ca.path().to_owned());
            config.super_users = SuperUsers([Principal::user("CN=operator")].into());
            change(config);
        });
        Self {
            rig,
            issuer,
            _ca: ca,
        }
    }

    /// Returns a client whose requests reach the listener over TLS, with a certificate for `name`.
    fn connect(&self, listener: &str, name: &str) -> Kafka {
        let pair = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.signed_by(&pair, &self.issuer).unwrap();
        let key = PrivateKeyDer::try_from(pair.serialize_der()).unwrap();
        let trusted = CertificateDer::from_pem_file(self.rig.data_dir().join("tls/cert.pem"));
        let mut roots = RootCertStore::empty();
        roots.add(trusted.unwrap()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate.der().clone()], key)
            .unwrap();
        let broker = self.rig.broker().kafka_listener(listener).unwrap();
        let relay = TcpListener::bind("127.0.0.1:0").unwrap();
        let kafka = Kafka::connect(relay.local_addr().unwrap());
        let (client, _) = relay.accept().unwrap();
        std::thread::spawn(move || relay_over_tls(client, broker, config));
        kafka
    }
}

/// Relays requests and responses, one at a time, until either side closes.
fn relay_over_tls(
    mut client: TcpStream,
    broker: SocketAddr,
    config: ClientConfig,
) -> io::Result<()> {
    let name = ServerName::try_from("localhost").unwrap();
    let tls = ClientConnection::new(Arc::new(config), name).unwrap();
    let mut broker = StreamOwned::new(tls, TcpStream::connect(broker)?);
    loop {
        broker.write_all(&read_frame(&mut client)?)?;
        broker.flush()?;
        client.write_all(&read_frame(&mut broker)?)?;
    }
}

fn read_frame(from: &mut impl io::Read) -> io::Result<Vec<u8>> {
    let mut len = [0; 4];
    from.read_exact(&mut len)?;
    let mut frame = len.to_vec();
    from.take(u32::from_be_bytes(len).into())
        .read_to_end(&mut frame)?;
    Ok(frame)
}

fn is_rejected(mut kafka: Kafka) -> bool {
    kafka.send(12, MetadataRequest::default());
    kafka.is_closed()
}

#[test]
fn a_certificate_is_the_identity_on_ssl_but_not_on_sasl_ssl() {
    let fixture = Fixture::start(|config| {
        let mut mapped = listener("MAPPED", ListenerProtocol::Ssl);
        mapped.principal_mapping = PrincipalMapping::parse("RULE:^CN=alias$/CN=operator/").unwrap();
        let sasl = KafkaListener {
            protocol: ListenerProtocol::SaslSsl,
            ..jaas_listener("SASL", &["app"])
        };
        config.named_listeners = vec![listener("SSL", ListenerProtocol::Ssl), mapped, sasl];
        for listener in &mut config.named_listeners {
            listener.tls.client_auth = ClientAuth::Requested;
        }
        config.has_authorizer = true;
    });
    let denied = ErrorCode::TopicAuthorizationFailed as i16;
    let code = |listener, name| fixture.connect(listener, name).topic("t").error_code;
    assert_eq!((code("SSL", "operator"), code("SSL", "alias")), (0, denied));
    assert_eq!(code("MAPPED", "alias"), 0);
    assert!(is_rejected(fixture.connect("MAPPED", "matches no rule")));
    assert!(is_rejected(fixture.connect("SASL", "operator")));
    let mut app = fixture.connect("SASL", "operator");
    assert_eq!(app.log_in("app", &password_of("app")).0, 0);
    assert_eq!(app.topic("t").error_code, denied);
}

#[test]
fn a_super_user_with_a_certificate_creates_the_first_user_and_deletes_the_last() {
    let fixture = Fixture::start(|config| config.security = Security::Required);
    let mut operator = fixture.connect("KAFKA", "operator");
    assert_eq!(set_password(&mut operator, "billing"), ErrorCode::None);
    let code = connect_as(&fixture.rig, "billing").topic("t").error_code;
    assert_eq!(code, ErrorCode::TopicAuthorizationFailed as i16);
    assert_eq!(delete_password(&mut operator, "billing"), ErrorCode::None);
    assert!(is_rejected(connect(&fixture.rig)));
}

#[test]
fn the_last_user_of_a_secured_cluster_cannot_be_deleted() {
    let fixture = Fixture::start(|_| {});
    let mut operator = fixture.connect("KAFKA", "operator");
    assert_eq!(set_password(&mut operator, "billing"), ErrorCode::None);
    let code = delete_password(&mut operator, "billing");
    assert_eq!(code, ErrorCode::InvalidRequest);
    assert!(is_rejected(connect(&fixture.rig)));
}
