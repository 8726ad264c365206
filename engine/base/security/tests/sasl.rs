//! Tests valid and invalid SASL exchanges.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

use std::num::NonZeroU32;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use millrace_kafka::ApiKey;
use millrace_model::{ClusterId, ErrorCode};
use millrace_replication::cluster::{
    ACCESS_CONTROL, Cluster, Command, CredentialChange, ScramMechanism,
};
use millrace_replication::quorum::Index;
use millrace_security::credentials::{SALT_LEN, for_every_mechanism};
use millrace_security::sasl::{
    Admission, AuthenticateResponse, CloseReason, Decoy, JaasUsers, LoginFailure, Mechanism,
    NONCE_LEN, PasswordCache, Progress, SaslSettings, Session, Verifiers,
};
use millrace_security::token::{KeySet, TokenRules, TokenVerifier};
use millrace_security::{Now, Principal, Secret};
use ring::signature::{Ed25519KeyPair, KeyPair};
use ring::{digest, hmac, pbkdf2};

const SCRAM: [Mechanism; 2] = [
    Mechanism::Scram(ScramMechanism::Sha256),
    Mechanism::Scram(ScramMechanism::Sha512),
];

/// A name and a password that need correct escaping and encoding.
const ALICE: &str = "a=b,ü";
const PASSWORD: &str = "pä ss,=\"";

/// The broker state that authentication uses.
struct Broker {
    settings: SaslSettings,
    users: Cluster,
    jaas_users: JaasUsers,
    passwords: PasswordCache,
    decoy: Decoy,
    tokens: TokenVerifier,
    issuer: Ed25519KeyPair,
    steady_ms: u64,
}

impl Broker {
    fn new(max_reauth_ms: u64) -> Self {
        let issuer = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
        let key = BASE64_URL_SAFE_NO_PAD.encode(issuer.public_key().as_ref());
        let keys = format!(r#"{{"keys":[{{"kty":"OKP","crv":"Ed25519","x":"{key}"}}]}}"#);
        let rules = TokenRules {
            issuer: "issuer".to_owned(),
            audiences: vec!["kafka".to_owned()],
            subject_claim: "sub".to_owned(),
            clock_skew_ms: 30_000,
        };
        let keys = KeySet::from_json(keys.as_bytes()).unwrap();
        let mut broker = Self {
            settings: SaslSettings::new(max_reauth_ms),
            users: Cluster::default(),
            jaas_users: JaasUsers::default(),
            passwords: PasswordCache::new(&Secret::from("of the process".to_owned())),
            decoy: Decoy::new(&Secret::from("of the cluster".to_owned())),
            tokens: TokenVerifier::new(rules, keys).unwrap(),
            issuer,
            steady_ms: 5_000,
        };
        broker.apply(&Command::CreateCluster {
            cluster: ClusterId([1; 16]),
            level: ACCESS_CONTROL,
        });
        broker.set_password(ALICE, PASSWORD);
        broker
    }

    fn apply(&mut self, command: &Command) {
        let index = Index(self.users.applied().0 + 1);
        self.users.apply(index, command).unwrap();
    }

    fn set_password(&mut self, user: &str, password: &str) {
        let password = Secret::from(password.to_owned());
        let rounds = NonZeroU32::new(4_096).unwrap();
        self.apply(&Command::AlterUser {
            name: user.to_owned(),
            changes: for_every_mechanism(&password, [[1; SALT_LEN], [2; SALT_LEN]], rounds),
        });
    }

    fn now(&self) -> Now {
        Now {
            monotonic_ms: self.steady_ms,
            unix_ms: 1_000_000_000_000,
        }
    }

    fn verifiers(&mut self) -> Verifiers<'_> {
        Verifiers {
            delegation: None,
            settings: &self.settings,
            users: &self.users,
            jaas_users: &self.jaas_users,
            passwords: &mut self.passwords,
            decoy: &self.decoy,
            tokens: Some(&self.tokens),
        }
    }

    /// Sends a SaslAuthenticate message and runs any password check immediately. Also returns
    /// whether a check was needed.
    fn authenticate(
        &mut self,
        session: &mut Session,
        message: &[u8],
    ) -> (AuthenticateResponse, bool) {
        let now = self.now();
        let api = ApiKey::SaslAuthenticate;
        assert_eq!(session.admit(now, api.key(), 2), Admission::Login);
        let mut verifiers = self.verifiers();
        match session.authenticate(now, message, [9; NONCE_LEN], &verifiers) {
            Progress::Response(response) => (response, false),
            Progress::Check(check) => (
                session.password_checked(now, check.run(), &mut verifiers),
                true,
            ),
        }
    }

    fn handshake(&self, session: &mut Session, mechanism: Mechanism) {
        let api = ApiKey::SaslHandshake;
        assert_eq!(session.admit(self.now(), api.key(), 1), Admission::Login);
        let response = session.handshake(1, mechanism.name(), &Mechanism::ALL);
        assert_eq!((response.code, response.closes), (ErrorCode::None, false));
    }

    fn plain(
        &mut self,
        session: &mut Session,
        user: &str,
        password: &str,
    ) -> (AuthenticateResponse, bool) {
        self.handshake(session, Mechanism::Plain);
        self.authenticate(session, format!("\0{user}\0{password}").as_bytes())
    }

    fn scram(
        &mut self,
        session: &mut Session,
        mechanism: Mechanism,
        user: &str,
        password: &str,
    ) -> Result<(), AuthenticateResponse> {
        self.handshake(session, mechanism);
        let bare = format!(
            "n={},r=clients",
            user.replace('=', "=3D").replace(',', "=2C")
        );
        let (server_first, _) = self.authenticate(session, format!("n,,{bare}").as_bytes());
        assert_eq!(
            (server_first.code, session.principal()),
            (ErrorCode::None, None)
        );
        let (last, server_final) = prove(mechanism, &bare, &server_first.auth_bytes, password);
        let (response, _) = self.authenticate(session, &last);
        match response.code {
            ErrorCode::None => assert_eq!(response.auth_bytes, server_final),
            _ => return Err(response),
        }
        Ok(())
    }

    fn token(&self, subject: &str, seconds: i64) -> Vec<u8> {
        let now = 1_000_000_000;
        let claims = format!(
            r#"{{"iss":"issuer","aud":"kafka","sub":"{subject}","iat":{now},"exp":{}}}"#,
            now + seconds
        );
        let encode = |text: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(text);
        let message = format!(
            "{}.{}",
            encode(br#"{"alg":"EdDSA"}"#),
            encode(claims.as_bytes())
        );
        let signature = encode(self.issuer.sign(message.as_bytes()).as_ref());
        format!("n,,\x01auth=Bearer {message}.{signature}\x01\x01").into_bytes()
    }
}

/// An independent SCRAM client written from the RFC. Returns its final message and the expected
/// response.
fn prove(
    mechanism: Mechanism,
    bare: &str,
    server_first: &[u8],
    password: &str,
) -> (Vec<u8>, Vec<u8>) {
    let (hashes, derivation, len) = match mechanism {
        Mechanism::Scram(ScramMechanism::Sha512) => (
            (hmac::HMAC_SHA512, &digest::SHA512),
            pbkdf2::PBKDF2_HMAC_SHA512,
            64,
        ),
        _ => (
            (hmac::HMAC_SHA256, &digest::SHA256),
            pbkdf2::PBKDF2_HMAC_SHA256,
            32,
        ),
    };
    let server_first = std::str::from_utf8(server_first).unwrap();
    let value = |name: &str| {
        let mut attributes = server_first.split(',');
        attributes.find_map(|it| it.strip_prefix(name)).unwrap()
    };
    let salt = BASE64_STANDARD.decode(value("s=")).unwrap();
    let rounds = value("i=").parse().unwrap();
    let mut salted = vec![0; len];
    pbkdf2::derive(derivation, rounds, &salt, password.as_bytes(), &mut salted);
    let mac = |key: &[u8], message: &[u8]| {
        let tag = hmac::sign(&hmac::Key::new(hashes.0, key), message);
        tag.as_ref().to_vec()
    };
    let last = format!("c=biws,r={}", value("r="));
    let messages = format!("{bare},{server_first},{last}");
    let client_key = mac(&salted, b"Client Key");
    let stored_key = digest::digest(hashes.1, &client_key);
    let signature = mac(stored_key.as_ref(), messages.as_bytes());
    let proof: Vec<u8> = client_key
        .iter()
        .zip(signature)
        .map(|(byte, other)| byte ^ other)
        .collect();
    let server_signature = mac(&mac(&salted, b"Server Key"), messages.as_bytes());
    let last = format!("{last},p={}", BASE64_STANDARD.encode(proof));
    let response = format!("v={}", BASE64_STANDARD.encode(server_signature));
    (last.into_bytes(), response.into_bytes())
}

fn rejected(response: &AuthenticateResponse) -> Option<&LoginFailure> {
    assert_eq!(response.code, ErrorCode::SaslAuthenticationFailed);
    let message = response.message.as_deref().unwrap();
    assert!(
        message.ends_with("the credentials are not valid"),
        "{message}"
    );
    response.failure.as_ref()
}

#[test]
fn one_password_works_with_every_mechanism() {
    let mut broker = Broker::new(0);
    for mechanism in SCRAM {
        let mut session = Session::new();
        broker
            .scram(&mut session, mechanism, ALICE, PASSWORD)
            .unwrap();
        assert_eq!(session.principal(), Some(&Principal::user(ALICE)));
    }
    let mut session = Session::new();
    let (response, _) = broker.plain(&mut session, ALICE, PASSWORD);
    // librdkafka and aiokafka require empty `auth_bytes`.
    assert_eq!(
        (response.code, response.auth_bytes.len()),
        (ErrorCode::None, 0)
    );
    assert_eq!(session.principal(), Some(&Principal::user(ALICE)));
}

#[test]
fn wrong_passwords_and_unknown_users_look_alike() {
    let mut broker = Broker::new(0);
    for mechanism in SCRAM {
        let mut fail = |user: &str| {
            let mut session = Session::new();
            let rejected = broker
                .scram(&mut session, mechanism, user, "wrong")
                .unwrap_err();
            assert_eq!(session.principal(), None);
            rejected
        };
        let (wrong, unknown) = (fail(ALICE), fail("nobody"));
        assert_eq!(rejected(&wrong), Some(&LoginFailure::WrongPassword));
        assert_eq!(rejected(&unknown), Some(&LoginFailure::UnknownUser));
        assert_eq!(wrong.message, unknown.message);
    }
    let (wrong, was_checked) = broker.plain(&mut Session::new(), ALICE, "wrong");
    let (unknown, was_checked_too) = broker.plain(&mut Session::new(), "nobody", "wrong");
    assert!(
        was_checked && was_checked_too,
        "the password check also runs for an unknown user"
    );
    assert_eq!(rejected(&wrong), Some(&LoginFailure::WrongPassword));
    assert_eq!(rejected(&unknown), Some(&LoginFailure::UnknownUser));
    assert_eq!(wrong.message, unknown.message);
}

#[test]
fn verified_passwords_are_cached_until_changed() {
    let mut broker = Broker::new(0);
    let log_in = |broker: &mut Broker, password: &str| {
        let (response, was_checked) = broker.plain(&mut Session::new(), ALICE, password);
        (response.code == ErrorCode::None, was_checked)
    };
    assert_eq!(log_in(&mut broker, PASSWORD), (true, true));
    assert_eq!(log_in(&mut broker, PASSWORD), (true, false));
    assert_eq!(log_in(&mut broker, "wrong"), (false, true));
    assert_eq!(log_in(&mut broker, PASSWORD), (true, false));
    broker.set_password(ALICE, "new");
    assert_eq!(log_in(&mut broker, PASSWORD), (false, true));
    assert_eq!(log_in(&mut broker, "new"), (true, true));
    let deletion = |mechanism| CredentialChange {
        mechanism,
        credential: None,
    };
    broker.apply(&Command::AlterUser {
        name: ALICE.to_owned(),
        changes: ScramMechanism::ALL.map(deletion).into(),
    });
    assert_eq!(log_in(&mut broker, "new"), (false, true));
}

/// Otherwise a user could start logins before a password change and complete them afterwards.
#[test]
fn a_password_change_during_login_fails_the_login() {
    for mechanism in SCRAM {
        let mut broker = Broker::new(0);
        let mut session = Session::new();
        broker.handshake(&mut session, mechanism);
        broker.set_password("bob", "p");
        let (server_first, _) = broker.authenticate(&mut session, b"n,,n=bob,r=clients");
        let (last, _) = prove(mechanism, "n=bob,r=clients", &server_first.auth_bytes, "p");
        broker.set_password("bob", "new");
        let (response, _) = broker.authenticate(&mut session, &last);
        assert_eq!(rejected(&response), Some(&LoginFailure::WrongPassword));
    }
    let mut broker = Broker::new(0);
    broker.set_password("bob", "p");
    let (now, mut session) = (broker.now(), Session::new());
    broker.handshake(&mut session, Mechanism::Plain);
    let verifiers = broker.verifiers();
    let progress = session.authenticate(now, b"\0bob\0p", [9; NONCE_LEN], &verifiers);
    let Progress::Check(check) = progress else {
        panic!("the first login needs a password check");
    };
    let checked = check.run();
    broker.set_password("bob", "new");
    let response = session.password_checked(now, checked, &mut broker.verifiers());
    assert_eq!(rejected(&response), Some(&LoginFailure::WrongPassword));
}

#[test]
fn a_malformed_message_yields_no_user_name() {
    let broker = Broker::new(0);
    let claimed = |mechanism, message: &[u8]| {
        let mut session = Session::new();
        assert_eq!(session.claimed_user(message), None);
        broker.handshake(&mut session, mechanism);
        session.claimed_user(message)
    };
    let plain = |message: &str| claimed(Mechanism::Plain, message.as_bytes());
    assert_eq!(plain("admin\0alice\0p").as_deref(), Some("alice"));
    for malformed in ["alice\0secret", "secret,n=secret", "\0alice\0sec\0ret"] {
        assert_eq!(plain(malformed), None, "{malformed:?}");
    }
    let scram = claimed(SCRAM[0], b"n,,n=a=3Db,r=abc");
    assert_eq!(scram.as_deref(), Some("a=b"));
    assert_eq!(claimed(SCRAM[0], b"\0alice\0secret"), None);
    assert_eq!(
        claimed(Mechanism::OauthBearer, &broker.token("alice", 1)),
        None
    );
}

/// CVE-2017-12610.
#[test]
fn impersonation_is_rejected() {
    let mut broker = Broker::new(0);
    broker.set_password("alice", "p");
    for (mechanism, message) in [
        (Mechanism::Plain, "admin\0alice\0p"),
        (SCRAM[0], "n,a=admin,n=alice,r=abc"),
        (SCRAM[1], "n,a=admin,n=alice,r=abc"),
    ] {
        let mut session = Session::new();
        broker.handshake(&mut session, mechanism);
        let (response, _) = broker.authenticate(&mut session, message.as_bytes());
        assert_eq!(
            rejected(&response),
            Some(&LoginFailure::AuthzidMismatch),
            "{mechanism}"
        );
    }
    // aiokafka sends its own name as the authorization id.
    let mut session = Session::new();
    broker.handshake(&mut session, Mechanism::Plain);
    let (response, _) = broker.authenticate(&mut session, b"alice\0alice\0p");
    assert_eq!(response.code, ErrorCode::None);
}

#[test]
fn unauthenticated_clients_reach_only_three_apis() {
    let broker = Broker::new(0);
    let now = broker.now();
    for api in ApiKey::ALL {
        let admission = Session::new().admit(now, api.key(), api.max_version());
        let expected = match api {
            ApiKey::ApiVersions => Admission::Serve,
            ApiKey::SaslHandshake => Admission::Login,
            _ => Admission::Close(CloseReason::NoLogin),
        };
        assert_eq!(admission, expected, "{api:?}");
    }
    let mut session = Session::new();
    let versions = ApiKey::ApiVersions.key();
    // A newer client retries with a supported version.
    assert_eq!(session.admit(now, versions, 99), Admission::Serve);
    assert_eq!(session.admit(now, versions, 4), Admission::Serve);
    let repeated = session.admit(now, versions, 4);
    assert_eq!(repeated, Admission::Close(CloseReason::NoLogin));
    let unknown = Session::new().admit(now, 999, 0);
    assert_eq!(unknown, Admission::Close(CloseReason::NoLogin));
    // After the handshake, any request other than SaslAuthenticate closes the connection.
    let mut session = Session::new();
    broker.handshake(&mut session, Mechanism::Plain);
    let metadata = session.admit(now, ApiKey::Metadata.key(), 12);
    assert_eq!(metadata, Admission::IllegalState { closes: true });
    let after = session.admit(now, ApiKey::SaslAuthenticate.key(), 2);
    assert_eq!(after, Admission::Close(CloseReason::NoLogin));
}

#[test]
fn a_client_may_try_another_mechanism() {
    let mut session = Session::new();
    let response = session.handshake(1, "GSSAPI", &SCRAM);
    assert_eq!(response.code, ErrorCode::UnsupportedSaslMechanism);
    assert_eq!(response.mechanisms, ["SCRAM-SHA-256", "SCRAM-SHA-512"]);
    assert!(!response.closes);
    let response = session.handshake(1, "PLAIN", &SCRAM);
    assert_eq!(
        response.code,
        ErrorCode::UnsupportedSaslMechanism,
        "the mechanism is not enabled"
    );
    assert_eq!(
        session.handshake(1, "SCRAM-SHA-256", &SCRAM).code,
        ErrorCode::None
    );
}

#[test]
fn handshake_version_0_is_followed_by_unframed_messages() {
    let mut broker = Broker::new(60_000);
    let mut session = Session::new();
    let unknown = session.handshake(0, "GSSAPI", &Mechanism::ALL);
    assert_eq!(unknown.code, ErrorCode::UnsupportedSaslMechanism);
    assert!(!session.expects_unframed());
    let response = session.handshake(0, "PLAIN", &Mechanism::ALL);
    assert_eq!((response.code, response.closes), (ErrorCode::None, false));
    assert!(session.expects_unframed());
    broker.authenticate(&mut session, format!("\0{ALICE}\0{PASSWORD}").as_bytes());
    assert_eq!(session.principal(), Some(&Principal::user(ALICE)));
    assert!(!session.expects_unframed());
    let repeated = session.handshake(0, "PLAIN", &Mechanism::ALL);
    assert_eq!(
        (repeated.code, repeated.closes),
        (ErrorCode::UnsupportedVersion, true)
    );
}

#[test]
fn jaas_users_log_in_beside_stored_users_or_instead_of_them() {
    let mut broker = Broker::new(0);
    let jaas_users = || JaasUsers::new([("app", "secret")]);
    broker.jaas_users = jaas_users();
    let mut app = Session::new();
    broker.plain(&mut app, "app", "secret");
    assert_eq!(app.principal(), Some(&Principal::user("app")));
    assert!(!app.is_revoked(&Cluster::default(), |name| name == "app"));
    assert!(app.is_revoked(&broker.users, |_| false));
    let (wrong, _) = broker.plain(&mut Session::new(), "app", PASSWORD);
    assert_eq!(rejected(&wrong), Some(&LoginFailure::WrongPassword));
    let (stored, _) = broker.plain(&mut Session::new(), ALICE, PASSWORD);
    assert_eq!(stored.code, ErrorCode::None);
    for mechanism in SCRAM {
        let mut session = Session::new();
        broker
            .scram(&mut session, mechanism, "app", "secret")
            .unwrap();
        assert!(session.is_revoked(&broker.users, |_| false));
        for (user, password) in [("app", "guessed"), ("nobody", "secret"), ("nobody", "")] {
            let rejected = broker.scram(&mut Session::new(), mechanism, user, password);
            assert!(rejected.is_err(), "{user}:{password}");
        }
    }
    broker.jaas_users = jaas_users().exclusive();
    let (stored, _) = broker.plain(&mut Session::new(), ALICE, PASSWORD);
    assert_eq!(rejected(&stored), Some(&LoginFailure::UnknownUser));
}

#[test]
fn a_client_authenticated_by_other_means_cannot_log_in() {
    let now = Broker::new(0).now();
    let mut session = Session::preauthenticated(Principal::anonymous());
    for api in [ApiKey::SaslHandshake, ApiKey::SaslAuthenticate] {
        let admission = session.admit(now, api.key(), 1);
        assert_eq!(admission, Admission::IllegalState { closes: false });
    }
    assert_eq!(
        session.admit(now, ApiKey::Fetch.key(), 12),
        Admission::Serve
    );
}

#[test]
fn reauthentication_requires_the_same_user_and_mechanism() {
    let mut broker = Broker::new(60_000);
    broker.set_password("bob", "p");
    let fetch = ApiKey::Fetch.key();
    let mut session = Session::new();
    let (response, _) = broker.plain(&mut session, ALICE, PASSWORD);
    assert_eq!(response.session_lifetime_ms, 60_000);
    // At most once a second.
    broker.steady_ms += 999;
    let early = session.admit(broker.now(), ApiKey::SaslHandshake.key(), 1);
    assert_eq!(early, Admission::IllegalState { closes: false });
    broker.steady_ms += 50_000;
    assert_eq!(
        broker.plain(&mut session, ALICE, PASSWORD).0.code,
        ErrorCode::None
    );
    broker.steady_ms += 59_999;
    assert_eq!(session.admit(broker.now(), fetch, 12), Admission::Serve);
    broker.steady_ms += 1;
    let expired = Admission::Close(CloseReason::Expired);
    assert_eq!(session.admit(broker.now(), fetch, 12), expired);
    assert_eq!(
        session.admit(broker.now(), ApiKey::ApiVersions.key(), 4),
        expired
    );
    // Reauthentication is still allowed.
    assert_eq!(
        broker.plain(&mut session, ALICE, PASSWORD).0.code,
        ErrorCode::None
    );
    assert_eq!(session.admit(broker.now(), fetch, 12), Admission::Serve);
    broker.steady_ms += 2_000;
    let (response, _) = broker.plain(&mut session, "bob", "p");
    assert_eq!(rejected(&response), Some(&LoginFailure::UserChanged));
    assert_eq!(session.principal(), None);

    let mut session = Session::new();
    broker.plain(&mut session, "bob", "p");
    broker.steady_ms += 2_000;
    broker.handshake(&mut session, SCRAM[0]);
    assert_eq!(
        session.principal(),
        Some(&Principal::user("bob")),
        "the principal is kept until reauthentication completes"
    );
    let (response, _) = broker.authenticate(&mut session, b"n,,n=bob,r=abc");
    assert_eq!(rejected(&response), Some(&LoginFailure::MechanismChanged));
}

/// KAFKA-13848: also where no lifetime is configured.
#[test]
fn a_session_expires_with_its_token() {
    let mut broker = Broker::new(0);
    let mut session = Session::new();
    broker.handshake(&mut session, Mechanism::OauthBearer);
    let token = broker.token("alice", 60);
    let (response, _) = broker.authenticate(&mut session, &token);
    assert_eq!(
        (response.code, response.session_lifetime_ms),
        (ErrorCode::None, 60_000)
    );
    assert_eq!(session.principal(), Some(&Principal::user("alice")));
    assert!(
        !session.is_revoked(&broker.users, |_| false),
        "the session does not depend on a password"
    );
    broker.steady_ms += 60_000;
    let after = session.admit(broker.now(), ApiKey::Produce.key(), 9);
    assert_eq!(after, Admission::Close(CloseReason::Expired));
}

#[test]
fn an_invalid_token_gets_an_error_challenge_and_then_fails() {
    let mut broker = Broker::new(0);
    let mut session = Session::new();
    broker.handshake(&mut session, Mechanism::OauthBearer);
    let token = broker.token("alice", -60);
    let (response, _) = broker.authenticate(&mut session, &token);
    assert_eq!(response.code, ErrorCode::None);
    assert_eq!(response.auth_bytes, br#"{"status":"invalid_token"}"#);
    assert_eq!(session.principal(), None);
    let (response, _) = broker.authenticate(&mut session, b"\x01");
    assert!(matches!(rejected(&response), Some(LoginFailure::Token(_))));
}

#[test]
fn a_deleted_user_loses_its_sessions() {
    let mut broker = Broker::new(0);
    let mut session = Session::new();
    broker
        .scram(&mut session, SCRAM[0], ALICE, PASSWORD)
        .unwrap();
    assert!(!session.is_revoked(&broker.users, |_| false));
    broker.set_password(ALICE, "another");
    assert!(
        !session.is_revoked(&broker.users, |_| false),
        "the session is valid until it expires"
    );
    assert!(session.is_revoked(&Cluster::default(), |_| true));
    assert!(
        !Session::preauthenticated(Principal::user(ALICE))
            .is_revoked(&Cluster::default(), |_| true)
    );
}

#[test]
fn credentials_are_redacted() {
    let mut broker = Broker::new(0);
    let mut session = Session::new();
    broker.handshake(&mut session, Mechanism::Plain);
    let verifiers = Verifiers {
        delegation: None,
        settings: &broker.settings,
        users: &broker.users,
        jaas_users: &broker.jaas_users,
        passwords: &mut broker.passwords,
        decoy: &broker.decoy,
        tokens: Some(&broker.tokens),
    };
    let now = Now {
        monotonic_ms: 0,
        unix_ms: 0,
    };
    let progress = session.authenticate(now, b"\0alice\0hunter2", [9; NONCE_LEN], &verifiers);
    let text = format!("{progress:?} {session:?} {verifiers:?}");
    assert!(
        text.contains("[hidden]") && !text.contains("hunter2"),
        "{text}"
    );
}
