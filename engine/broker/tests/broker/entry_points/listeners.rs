//! Reads and writes through each kind of Kafka listener, and through the native protocol.

use std::io::{self, Read as _, Write as _};

use millrace_client::{Client, ConsumerOptions, OffsetSpec, ProducerOptions, ProducerRecord};
use millrace_engine::config::{KafkaListener, ListenerProtocol, Security};
use millrace_kafka::{
    Request, RequestHeader, Response, SaslAuthenticateRequest, SaslHandshakeRequest,
    decode_response, encode_request_contiguous,
};
use millrace_model::ErrorCode;
use millrace_net::tls::{ClientAuth, TrustSource};
use millrace_security::sasl::Mechanism;
use millrace_testkit::client::{
    FETCH, PRODUCE, batch, fetch_request, fetched, produce_request, records, single_result,
};

use super::site::{ALLOW_READ, Connection, DENY_READ, Site, TOPIC, VALUE, connect};
use crate::logins::{connect_as, password_of};

/// How a client of a listener proves who it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Identity {
    Anonymous,
    Password,
    Certificate,
}

/// A kind of listener, and how its clients connect.
#[derive(Clone, Copy, Debug)]
struct ListenerCase {
    protocol: ListenerProtocol,
    client_auth: ClientAuth,
    uses_tls: bool,
    identity: Identity,
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Served,
    Denied,
    Disconnected,
}

struct KafkaClient(Box<dyn Connection>);

/// Returns each protocol with each way to use it.
fn listener_cases() -> Vec<ListenerCase> {
    use ClientAuth::{Requested, Required};
    use Identity::{Anonymous, Certificate, Password};
    use ListenerProtocol::{Adaptive, Plaintext, SaslPlaintext, SaslSsl, Ssl};
    let no_client_auth = ClientAuth::None;
    let cases = [
        (Adaptive, no_client_auth, false, Password),
        (Adaptive, no_client_auth, true, Password),
        (Adaptive, Required, true, Certificate),
        (Plaintext, no_client_auth, false, Anonymous),
        (Ssl, no_client_auth, true, Anonymous),
        (Ssl, Requested, true, Certificate),
        (Ssl, Required, true, Certificate),
        (SaslPlaintext, no_client_auth, false, Password),
        (SaslSsl, no_client_auth, true, Password),
    ];
    let case = |(protocol, client_auth, uses_tls, identity)| ListenerCase {
        protocol,
        client_auth,
        uses_tls,
        identity,
    };
    cases.into_iter().map(case).collect()
}

impl ListenerCase {
    async fn start(self) -> Site {
        Site::start(|keys, config| {
            keys.enforce_acls(config);
            let listener = match self.protocol {
                ListenerProtocol::Adaptive => &mut config.adaptive_listener,
                protocol => {
                    let bind = vec!["127.0.0.1:0".parse().unwrap()];
                    config.named_listeners = vec![KafkaListener::new("DOOR", protocol, bind)];
                    &mut config.named_listeners[0]
                }
            };
            listener.mechanisms = Some(vec![Mechanism::Plain]);
            listener.tls.key = Some(keys.server_key());
            listener.tls.client_auth = self.client_auth;
            let trust = TrustSource::Store {
                path: keys.path("ca.pem"),
                password: None,
            };
            listener.tls.trust = (self.client_auth != ClientAuth::None).then_some(trust);
        })
        .await
    }

    fn principal(self) -> &'static str {
        match self.identity {
            Identity::Anonymous => "ANONYMOUS",
            Identity::Password => "alice",
            Identity::Certificate => "CN=alice",
        }
    }

    /// Connects with the listener's credentials.
    fn connect_authenticated(self, site: &Site) -> KafkaClient {
        let user = (self.identity == Identity::Certificate).then_some("alice");
        let mut client = KafkaClient::connect(site, self.uses_tls, user);
        if self.identity == Identity::Password {
            assert!(client.log_in(&password_of("alice")).unwrap(), "{self:?}");
        }
        client
    }

    /// Returns what a client without credentials gets while it has no ACLs.
    fn anonymous_outcome(self, uses_tls: bool) -> Outcome {
        let is_anonymous = match self.protocol {
            ListenerProtocol::Plaintext => !uses_tls,
            ListenerProtocol::Ssl => uses_tls && self.client_auth != ClientAuth::Required,
            ListenerProtocol::Adaptive
            | ListenerProtocol::SaslPlaintext
            | ListenerProtocol::SaslSsl => false,
        };
        if is_anonymous {
            Outcome::Denied
        } else {
            Outcome::Disconnected
        }
    }
}

impl KafkaClient {
    fn connect(site: &Site, uses_tls: bool, certificate_of: Option<&str>) -> Self {
        let tls = uses_tls.then(|| site.keys.client(certificate_of, &site.keys));
        Self(connect(site.rig.broker().kafka().unwrap(), tls.as_ref()))
    }

    fn call(&mut self, version: i16, request: impl Into<Request>) -> io::Result<Response> {
        let request = request.into();
        let api = request.api();
        let header = RequestHeader {
            api,
            version,
            correlation_id: 1,
            client_id: None,
        };
        self.0
            .write_all(&encode_request_contiguous(&header, &request).unwrap())?;
        let mut len = [0; 4];
        self.0.read_exact(&mut len)?;
        // A TLS alert reads as the length of a very long frame.
        let (len, mut frame) = (u64::from(u32::from_be_bytes(len)), Vec::new());
        if (&mut self.0).take(len).read_to_end(&mut frame)? as u64 != len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(decode_response(api, version, frame.into()).unwrap().1)
    }

    fn log_in(&mut self, password: &str) -> io::Result<bool> {
        let mechanism = "PLAIN".to_owned();
        self.call(1, SaslHandshakeRequest { mechanism })?;
        let auth_bytes = format!("\0alice\0{password}").into_bytes().into();
        let response = self.call(2, SaslAuthenticateRequest { auth_bytes })?;
        Ok(matches!(response, Response::SaslAuthenticate(it) if it.error_code == 0))
    }

    fn read(&mut self) -> Outcome {
        let response = self.call(FETCH, fetch_request(TOPIC, [(0, 0)]));
        Outcome::from_code(response.map(|response| {
            let partition = fetched(response).responses.remove(0).partitions.remove(0);
            let has_value = records(&partition).iter().any(|(_, value)| value == VALUE);
            assert_eq!(has_value, partition.error_code == 0);
            partition.error_code
        }))
    }

    fn write(&mut self) -> Outcome {
        let request = produce_request(-1, TOPIC, [(0, Some(batch(&["x"])))]);
        Outcome::from_code(
            self.call(PRODUCE, request)
                .map(|it| single_result(it).error_code),
        )
    }
}

impl Outcome {
    fn from_code(code: io::Result<i16>) -> Self {
        match code.map(ErrorCode::from_i16) {
            Ok(ErrorCode::None) => Self::Served,
            Ok(ErrorCode::TopicAuthorizationFailed) => Self::Denied,
            Ok(other) => panic!("unexpected error code {other:?}"),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => panic!("no response"),
            Err(_) => Self::Disconnected,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kafka_listener_serves_only_callers_with_permissions() {
    for case in listener_cases() {
        let site = case.start().await;
        for uses_tls in [false, true] {
            let anonymous = || KafkaClient::connect(&site, uses_tls, None);
            for outcome in [anonymous().read(), anonymous().write()] {
                assert_eq!(
                    outcome,
                    case.anonymous_outcome(uses_tls),
                    "{case:?}, TLS: {uses_tls}"
                );
            }
        }
        if case.identity == Identity::Password {
            let mut guesser = KafkaClient::connect(&site, case.uses_tls, None);
            assert!(!guesser.log_in("wrong").unwrap(), "{case:?}");
            assert_eq!(guesser.read(), Outcome::Disconnected, "{case:?}");
        }
        let mut client = case.connect_authenticated(&site);
        for (rules, expected) in [
            (&[][..], Outcome::Denied),
            (&[ALLOW_READ], Outcome::Served),
            (&[ALLOW_READ, DENY_READ], Outcome::Denied),
            (&[ALLOW_READ], Outcome::Served),
        ] {
            site.set_acls(case.principal(), rules).await;
            assert_eq!(client.read(), expected, "{case:?}, {rules:?}");
            assert_eq!(client.write(), Outcome::Denied, "{case:?}, {rules:?}");
        }
        if case.identity == Identity::Password {
            site.admin.delete_user("alice").await.unwrap();
            assert_eq!(client.read(), Outcome::Disconnected, "{case:?}");
        }
    }
}

async fn assert_rejected(client: &Client, case: &str) {
    let options = ConsumerOptions::new(TOPIC).from(OffsetSpec::Earliest);
    let read = async { client.consumer(options).await?.next().await };
    assert!(read.await.is_err(), "{case}");
    let write = async {
        let producer = client.producer(ProducerOptions::new(TOPIC)).await?;
        producer.send(ProducerRecord::new("x")).await?.await
    };
    assert!(write.await.is_err(), "{case}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_native_port_does_not_bypass_listener_security() {
    let closed = |case: &ListenerCase| {
        case.protocol != ListenerProtocol::Adaptive
            && case.anonymous_outcome(case.uses_tls) == Outcome::Disconnected
    };
    for case in listener_cases().into_iter().filter(closed) {
        let site = case.start().await;
        assert_rejected(&site.rig.client().await, &format!("{case:?}")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_native_stream_ends_with_its_permission() {
    let site = Site::start(|keys, config| {
        keys.enforce_acls(config);
        config.security = Security::Required;
    })
    .await;
    assert_rejected(&site.rig.client().await, "a stranger").await;
    let alice = connect_as(&site.rig, "alice").await;
    assert_rejected(&alice, "a user without permissions").await;
    for deletes_user in [false, true] {
        site.set_acls("alice", &[ALLOW_READ]).await;
        let options = ConsumerOptions::new(TOPIC).from(OffsetSpec::Earliest);
        let mut consumer = alice.consumer(options).await.unwrap();
        assert!(!crate::rig::drain(&mut consumer).await.is_empty());
        match deletes_user {
            true => site.admin.delete_user("alice").await.unwrap(),
            false => site.set_acls("alice", &[ALLOW_READ, DENY_READ]).await,
        }
        site.produce(TOPIC, "too late").await;
        assert!(
            consumer.next().await.is_err(),
            "user deleted: {deletes_user}"
        );
    }
}
