//! Tests the four delegation token APIs and logins with tokens.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use millrace_client::Credentials;
use millrace_engine::config::Config;
use millrace_kafka::*;
use millrace_model::ErrorCode;
use millrace_security::delegation::DelegationKey;
use millrace_testkit::poll::eventually;
use ring::{digest, hmac, pbkdf2};

use crate::client::{Kafka, batch, produce_request, single_result};
use crate::listeners::cluster::start_three;
use crate::logins::{connect, connect_as, delete_password, set_password};
use crate::native_certificates::{assert_refused, builder};
use crate::native_tokens::final_error;
use crate::quotas::set_quota;
use crate::rig::Rig;

type Token = CreateDelegationTokenResponse;

const KEY: &str = "the key of the tests";
const DAY_MS: i64 = 86_400_000;

pub(crate) fn enable_tokens(config: &mut Config) {
    config.delegation_key = DelegationKey::new(KEY);
}

fn principals(names: &[&str]) -> Vec<TokenPrincipal> {
    let user = |name: &&str| TokenPrincipal {
        principal_type: "User".to_owned(),
        principal_name: (*name).to_owned(),
    };
    names.iter().map(user).collect()
}

pub(crate) fn creation(owner: Option<&str>, renewers: &[&str]) -> CreateDelegationTokenRequest {
    CreateDelegationTokenRequest {
        owner_principal_type: Some("User".to_owned()),
        owner_principal_name: owner.map(str::to_owned),
        renewers: principals(renewers),
        max_lifetime_ms: -1,
    }
}

/// Creates an administrator and two users without permissions, and connects as each.
fn users(rig: &Rig) -> [Kafka; 3] {
    assert_eq!(set_password(&mut connect(rig), "admin"), ErrorCode::None);
    let mut admin = connect_as(rig, "admin");
    for user in ["alice", "bob"] {
        assert_eq!(set_password(&mut admin, user), ErrorCode::None);
    }
    [admin, connect_as(rig, "alice"), connect_as(rig, "bob")]
}

fn result<T>(code: i16, value: T) -> Result<T, ErrorCode> {
    (code == 0)
        .then_some(value)
        .ok_or(ErrorCode::from_i16(code))
}

fn create(kafka: &mut Kafka, request: CreateDelegationTokenRequest) -> Result<Token, ErrorCode> {
    let Response::CreateDelegationToken(token) = kafka.call(3, request) else {
        panic!("unexpected response");
    };
    result(token.error_code, token)
}

fn renew(kafka: &mut Kafka, token: &Token, period_ms: i64) -> Result<i64, ErrorCode> {
    let request = RenewDelegationTokenRequest {
        hmac: token.hmac.clone(),
        renew_period_ms: period_ms,
    };
    let Response::RenewDelegationToken(response) = kafka.call(2, request) else {
        panic!("unexpected response");
    };
    result(response.error_code, response.expiry_timestamp_ms)
}

fn expire(kafka: &mut Kafka, token: &Token, period_ms: i64) -> Result<i64, ErrorCode> {
    let request = ExpireDelegationTokenRequest {
        hmac: token.hmac.clone(),
        expiry_time_period_ms: period_ms,
    };
    let Response::ExpireDelegationToken(response) = kafka.call(2, request) else {
        panic!("unexpected response");
    };
    result(response.error_code, response.expiry_timestamp_ms)
}

fn count(kafka: &mut Kafka, users: Option<&[&str]>) -> Result<usize, ErrorCode> {
    let request = DescribeDelegationTokenRequest {
        owners: users.map(principals),
    };
    let Response::DescribeDelegationToken(response) = kafka.call(1, request) else {
        panic!("unexpected response");
    };
    result(response.error_code, response.tokens.len())
}

/// Runs SCRAM-SHA-256, and returns the connection and its session lifetime.
fn scram(rig: &Rig, token: &Token, extensions: &str) -> Option<(Kafka, i64)> {
    let mut kafka = connect(rig);
    kafka.call(
        1,
        SaslHandshakeRequest {
            mechanism: "SCRAM-SHA-256".to_owned(),
        },
    );
    let mut send = |message: String| {
        let request = SaslAuthenticateRequest {
            auth_bytes: message.into(),
        };
        let Response::SaslAuthenticate(response) = kafka.call(2, request) else {
            panic!("unexpected response");
        };
        response
    };
    let first = format!("n={},r=nonce{extensions}", token.token_id);
    let challenge = send(format!("n,,{first}")).auth_bytes;
    let challenge = str::from_utf8(challenge.expose()).unwrap();
    let fields: Vec<&str> = challenge.split(',').map(|field| &field[2..]).collect();
    let (salt, rounds) = (
        BASE64_STANDARD.decode(fields[1]).unwrap(),
        fields[2].parse().unwrap(),
    );
    let (password, mut salted) = (BASE64_STANDARD.encode(token.hmac.expose()), [0; 32]);
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA256,
        rounds,
        &salt,
        password.as_bytes(),
        &mut salted,
    );
    let sign = |key: &[u8], text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes())
    };
    let (key, last) = (
        sign(&salted, "Client Key"),
        format!("c=biws,r={}", fields[0]),
    );
    let stored = digest::digest(&digest::SHA256, key.as_ref());
    let signature = sign(stored.as_ref(), &format!("{first},{challenge},{last}"));
    let proof: Vec<u8> = key
        .as_ref()
        .iter()
        .zip(signature.as_ref())
        .map(|(a, b)| a ^ b)
        .collect();
    let response = send(format!("{last},p={}", BASE64_STANDARD.encode(proof)));
    (response.error_code == 0).then_some((kafka, response.session_lifetime_ms))
}

fn log_in(rig: &Rig, token: &Token) -> Option<Kafka> {
    let (kafka, lifetime_ms) = scram(rig, token, ",tokenauth=true")?;
    assert!((1..=DAY_MS).contains(&lifetime_ms), "{lifetime_ms}");
    Some(kafka)
}

fn assert_all_rejected(kafka: &mut Kafka, token: &Token, code: ErrorCode) {
    assert_eq!(create(kafka, creation(None, &[])), Err(code));
    assert_eq!(renew(kafka, token, -1), Err(code));
    assert_eq!(expire(kafka, token, -1), Err(code));
    assert_eq!(count(kafka, None), Err(code));
}

#[test]
fn tokens_need_a_login_and_a_key() {
    let (rig, token) = (Rig::start(), Token::default());
    assert_all_rejected(
        &mut connect(&rig),
        &token,
        ErrorCode::DelegationTokenRequestNotAllowed,
    );
    assert_all_rejected(
        &mut users(&rig)[0],
        &token,
        ErrorCode::DelegationTokenAuthDisabled,
    );
}

#[test]
fn a_token_has_the_permissions_of_its_owner_and_survives_a_restart() {
    let mut rig = Rig::start_with(enable_tokens);
    let [admin_token, alice_token, _] =
        users(&rig).map(|mut user| create(&mut user, creation(None, &[])).unwrap());
    let key = hmac::Key::new(hmac::HMAC_SHA512, KEY.as_bytes());
    hmac::verify(
        &key,
        admin_token.token_id.as_bytes(),
        admin_token.hmac.expose(),
    )
    .unwrap();
    rig.shut_down();
    rig.restart();
    let mut admin = log_in(&rig, &admin_token).unwrap();
    admin.topic("t");
    assert_eq!(admin.produce("t", 0, batch(&["a"])), 0);
    assert_all_rejected(
        &mut admin,
        &admin_token,
        ErrorCode::DelegationTokenRequestNotAllowed,
    );
    // With two shards, at least one of three logins uses a cached credential.
    for _ in 0..3 {
        let request = produce_request(-1, "t", [(0, Some(batch(&["b"])))]);
        let rejected = single_result(log_in(&rig, &alice_token).unwrap().call(9, request));
        assert_eq!(
            rejected.error_code,
            ErrorCode::TopicAuthorizationFailed as i16
        );
    }
    assert!(scram(&rig, &admin_token, "").is_none());
    assert!(
        log_in(
            &rig,
            &Token {
                hmac: alice_token.hmac,
                ..admin_token
            }
        )
        .is_none()
    );
}

#[test]
fn the_first_user_creates_and_describes_tokens_of_others() {
    let rig = Rig::start_with(enable_tokens);
    let [admin, alice, _] = &mut users(&rig);
    create(admin, creation(Some("bob"), &[])).unwrap();
    create(alice, creation(None, &[])).unwrap();
    assert_eq!(count(admin, None), Ok(2));
}

#[test]
fn only_the_owner_and_renewers_change_a_token_until_it_expires() {
    let rig = Rig::start_with(enable_tokens);
    let [admin, alice, bob] = &mut users(&rig);
    let mut by_group = creation(None, &["bob"]);
    by_group.renewers[0].principal_type = "Group".to_owned();
    assert_eq!(
        create(alice, by_group),
        Err(ErrorCode::InvalidPrincipalType)
    );
    assert_eq!(
        create(alice, creation(None, &["bob"; 17])),
        Err(ErrorCode::InvalidRequest)
    );
    assert_eq!(
        create(alice, creation(Some("bob"), &[])),
        Err(ErrorCode::DelegationTokenAuthorizationFailed)
    );
    let token = &create(alice, creation(None, &["bob"])).unwrap();
    assert_eq!(token.expiry_timestamp_ms, token.issue_timestamp_ms + DAY_MS);
    assert_eq!(
        token.max_timestamp_ms,
        token.issue_timestamp_ms + 7 * DAY_MS
    );
    assert_eq!(set_password(admin, "carol"), ErrorCode::None);
    let carol = &mut connect_as(&rig, "carol");
    assert_eq!([count(carol, None), count(alice, Some(&[]))], [Ok(0); 2]);
    assert_eq!([count(bob, None), count(alice, Some(&["bob"]))], [Ok(1); 2]);
    for change in [renew, expire] {
        assert_eq!(
            change(admin, token, -1),
            Err(ErrorCode::DelegationTokenOwnerMismatch)
        );
        assert_eq!(
            change(alice, &Token::default(), -1),
            Err(ErrorCode::DelegationTokenNotFound)
        );
    }
    let mut session = log_in(&rig, token).unwrap();
    assert_eq!(expire(alice, token, i64::MAX), Ok(token.max_timestamp_ms));
    let renewed = renew(bob, token, i64::MAX).unwrap();
    assert!((token.expiry_timestamp_ms..token.max_timestamp_ms).contains(&renewed));
    session.call(12, MetadataRequest::default());

    expire(bob, token, 1_000).unwrap();
    assert!(session.is_closed());
    // On a busy machine the token may have expired already.
    let last_session = log_in(&rig, token);
    eventually("the expiry", || log_in(&rig, token).is_none());
    if let Some(mut session) = last_session {
        session.send(12, MetadataRequest::default());
        assert!(session.is_closed());
    }
    assert_eq!(
        [renew(alice, token, 1), expire(alice, token, 1)],
        [Err(ErrorCode::DelegationTokenExpired); 2]
    );
    assert_eq!(count(alice, None), Ok(0));
}

#[test]
fn removing_the_token_its_owner_or_the_key_revokes_it() {
    let rig = Rig::start_with(enable_tokens);
    let [admin, alice, bob] = &mut users(&rig);
    let check = |token: Token, revoke: &mut dyn FnMut(&Token)| {
        let mut session = log_in(&rig, &token).unwrap();
        revoke(&token);
        assert!(session.is_closed());
        assert!(log_in(&rig, &token).is_none());
    };
    let new = |user: &mut Kafka| create(user, creation(None, &[])).unwrap();
    check(new(alice), &mut |token| {
        assert!(expire(alice, token, -1).is_ok())
    });
    check(new(bob), &mut |_| {
        assert_eq!(delete_password(admin, "bob"), ErrorCode::None)
    });
    let next = Config {
        delegation_key: DelegationKey::new("another key"),
        ..rig.config().clone()
    };
    assert!(!format!("{next:?}").contains("another key"));
    check(new(alice), &mut |_| {
        drop(rig.broker().reconfigure(&rig.config().updated(&next)))
    });
}

#[test]
fn a_token_uses_the_quota_of_its_owner() {
    let rig = Rig::start_with(enable_tokens);
    let [admin, ..] = &mut users(&rig);
    admin.topic("t");
    let token = create(admin, creation(None, &[])).unwrap();
    set_quota(
        admin,
        ("user", Some("admin")),
        "producer_byte_rate",
        Some(1_000.0),
    );
    let request = produce_request(-1, "t", [(0, Some(batch(&[&"x".repeat(100_000)])))]);
    let Response::Produce(response) = log_in(&rig, &token).unwrap().call(9, request) else {
        panic!("unexpected response");
    };
    assert!(response.throttle_time_ms > 0, "{response:?}");
}

#[test]
fn a_new_token_is_accepted_by_every_broker() {
    let rigs = start_three(enable_tokens);
    let token = create(&mut users(&rigs[0])[1], creation(None, &[])).unwrap();
    assert!(rigs.iter().rev().all(|rig| log_in(rig, &token).is_some()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_native_client_acts_as_the_owner_until_the_token_is_removed() {
    let rig = Rig::start_with(enable_tokens);
    let [admin, alice, _] = &mut users(&rig);
    let [of_admin, of_alice] =
        [&mut *admin, alice].map(|it| create(it, creation(None, &[])).unwrap());
    let with = |id: &Token, hmac: &Token| {
        let hmac = BASE64_STANDARD.encode(hmac.hmac.expose());
        builder(&rig).credentials(Credentials::delegation_token(&id.token_id, hmac))
    };
    let client = with(&of_alice, &of_alice).connect().await.unwrap();
    let denied = client.create_topic("t", None, &[]).await.unwrap_err();
    assert!(denied.to_string().contains("User:alice"), "{denied}");
    let rejected = ErrorCode::SaslAuthenticationFailed;
    assert_refused(
        with(&of_admin, &of_alice),
        rejected,
        "delegation token is invalid",
    )
    .await;

    let client = with(&of_admin, &of_admin).connect().await.unwrap();
    client.create_topic("t", None, &[]).await.unwrap();
    expire(admin, &of_admin, -1).unwrap();
    assert_eq!(final_error(&client).await.code(), rejected);
}
