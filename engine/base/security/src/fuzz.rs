//! Fuzz bodies. Any input may be rejected, but none may panic or authenticate. The fuzz targets
//! call these functions, and a short run of each is a test.

use millrace_replication::cluster::Cluster;

use crate::certificate::{PrincipalMapping, distinguished_name, subject};
use crate::rules::{Host, Policy};
use crate::sasl::{
    Decoy, JaasUsers, Mechanism, NONCE_LEN, PasswordCache, Progress, SaslSettings, Session,
    Verifiers,
};
use crate::token::{KeySet, TokenRules, TokenVerifier};
use crate::{Now, Principal, Secret};

/// The separator between the messages of one login.
const MESSAGE_SEPARATOR: u8 = 0xfe;

/// A public key for which the fuzzer has no private key.
const KEYS: &[u8] = br#"{"keys":[{"kty":"OKP","crv":"Ed25519","kid":"a","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#;

/// Runs a login. The first byte selects the mechanism, and `0xfe` separates the messages.
///
/// # Panics
/// If a login succeeds on a cluster without users.
pub fn login(data: &[u8]) {
    let Some((choice, messages)) = data.split_first() else {
        return;
    };
    let now = Now {
        monotonic_ms: 0,
        unix_ms: 0,
    };
    let settings = SaslSettings::new(0);
    let secret = Secret::default();
    let tokens = verifier(KEYS);
    let verifiers = Verifiers {
        delegation: None,
        settings: &settings,
        users: &Cluster::default(),
        jaas_users: &JaasUsers::default(),
        passwords: &mut PasswordCache::new(&secret),
        decoy: &Decoy::new(&secret),
        tokens: tokens.as_ref(),
    };
    let mechanism = Mechanism::ALL[usize::from(*choice) % Mechanism::ALL.len()];
    let mut session = Session::new();
    session.handshake(1, mechanism.name(), &Mechanism::ALL);
    for message in messages.split(|byte| *byte == MESSAGE_SEPARATOR) {
        let progress = session.authenticate(now, message, [0; NONCE_LEN], &verifiers);
        // PBKDF2 is too slow for fuzzing and is tested elsewhere.
        if let Progress::Check(_) = progress {
            return;
        }
        assert_eq!(session.principal(), None, "there are no users");
    }
}

/// Treats the bytes as a token and as an issuer's key set.
///
/// # Panics
/// If a token that the issuer did not sign is accepted.
pub fn token(data: &[u8]) {
    let token = Secret::new(data.to_vec());
    let verified = verifier(KEYS).map(|verifier| verifier.verify(&token, 0));
    assert!(
        !matches!(verified, Some(Ok(_))),
        "the fuzzer has no private key"
    );
    if let Some(verifier) = verifier(data) {
        let _ = verifier.verify(&token, 0);
    }
}

/// Treats the bytes as a certificate and as a DER-encoded name.
///
/// # Panics
/// If a formatted name has no attribute or contains a NUL.
pub fn certificate(data: &[u8]) {
    for name in [subject(data), distinguished_name(data)]
        .into_iter()
        .flatten()
    {
        assert!(name.contains('=') && !name.contains('\0'), "{name:?}");
    }
}

/// Treats the text as configuration: a host, principals and mapping rules.
///
/// # Panics
/// If a parsed principal is formatted differently from its input.
pub fn configuration(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    let _ = Host::parse(text);
    let _ = Policy::parse_super_users(text);
    if let Ok(principal) = text.parse::<Principal>() {
        assert_eq!(principal.to_string(), text);
    }
    if let Ok(mapping) = PrincipalMapping::parse(text) {
        let _ = mapping.principal("CN=alice,OU=x");
    }
}

fn verifier(keys: &[u8]) -> Option<TokenVerifier> {
    let rules = TokenRules {
        issuer: "i".to_owned(),
        audiences: vec!["a".to_owned()],
        subject_claim: "sub".to_owned(),
        clock_skew_ms: 30_000,
    };
    TokenVerifier::new(rules, KeySet::from_json(keys).ok()?).ok()
}
