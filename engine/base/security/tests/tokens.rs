//! Tests which tokens are accepted and rejected.

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use millrace_security::Secret;
use millrace_security::token::{
    IssuerSettings, KeySet, KeySetError, MAX_KEYS, TokenError, TokenRules, TokenVerifier,
    VerifiedToken,
};
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};

/// A time at which the tokens below are valid.
const NOW_MS: i64 = 1_500_000_000_000;

/// A key of 2,048 bits and two tokens, made by OpenSSL.
const RSA_MODULUS: &str = "ivciokuwwi-fofxWTs8wADnTYOAqlo3CE-K-HutLgo7DpIMi5sYXyOP471DtAWPpJz818mm8bj3Vy8dQaYoL2EcQlcEsInAYdFcjeHOGcNNh4-hbuzNN2UZmOZXZ9EostCR6Ry79J9kaJinMn_mm4aLpy_lNjB3b2BXi0xxHslSxjUKMMUrTdse6s8r5NCz0eAFdYIWBvl5J-XwtZ5vkXdmiNz3QXp77P0wAylg_FZ3GLhfTfY88pQWd9Bm0-cEtrnAz3JX2A-_IqPmDlH7EgzWXxvf3MlYU48VvAoTKa1nr93Sc9mx5sBOjibGAkzDPrXSdmj8MZAo9zgc5ThwiKQ";
const RS256: &str = "eyJhbGciOiJSUzI1NiIsImtpZCI6InJzYSJ9.eyJpc3MiOiJodHRwczovL2lzc3Vlci5leGFtcGxlIiwiYXVkIjpbIm90aGVyIiwia2Fma2EiXSwic3ViIjoiYWxpY2UiLCJpYXQiOjEwMDAwMDAwMDAsImV4cCI6MjAwMDAwMDAwMH0.UyfrtO001GV_Fuy06jOCp-xWA77HKzuRMUNs9bPqeI6Gr7YLOUb465HEVeOX3psOieAfrjQO9EBpcpr7lC3uTWKyjWUg-0JrYc4eaC7JfBnLoKXsT0a3wMi06-oNzDeDh9BifpR9QT6rqL9C-tfsPuuhV9AUeBgHsPMyrshB_WwgN-QNRX94RfnklL4gbj5gBdt8SAZyOdegcn04RUk9i7kF0K4E680CRa-5-8iyf5Bc-IdNi8ZKMDnEs-iXbvq307LUFimg_-75iuzX55G4IIWD0JCPYU1UT0BZh41kF4ObmG4ysyYvyKY9gdbOAoL775TYPR40Kj3eG4u85ci_Mw";
const PS256: &str = "eyJhbGciOiJQUzI1NiIsImtpZCI6InJzYSJ9.eyJpc3MiOiJodHRwczovL2lzc3Vlci5leGFtcGxlIiwiYXVkIjpbIm90aGVyIiwia2Fma2EiXSwic3ViIjoiYWxpY2UiLCJpYXQiOjEwMDAwMDAwMDAsImV4cCI6MjAwMDAwMDAwMH0.H2uso5Yad3qPXbHKr_K9urqJ7kd08zVBfCTGRn5qPJKH3GzOSVh2whAT8QKXOj1o0XPb98Wsv_T2Z4U1yTinzSqgtZHQ7kcYfp5vT22-ZE_9QGAlX6CppyGcv_4DkI1MjE64KHOj4ID_IeSI-VCDmlpY4p3OqxaabHveI8JkDxAmsVg422EleFQittkVlVeCuz6KhRiIUc1DYm2TQ8yH9B8vFOvRgxIU-h59AcpoHeu09km-R2ETMcJwOpMLSMjl3xu9bDBpWv_Och9iLF1U8B8XROSLKnHeumWOIyLES-hL9rcK2CQ792YwXK0N5AX7WWlX0vSqIJ7uTS2tAphDPQ";

fn text(bytes: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

fn ed25519() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap()
}

fn keys() -> Value {
    json!({"keys": [
        {"kty": "RSA", "kid": "rsa", "use": "sig", "n": RSA_MODULUS, "e": "AQAB"},
        {"kty": "OKP", "crv": "Ed25519", "kid": "ed", "x": text(ed25519().public_key().as_ref())},
        {"kty": "oct", "kid": "shared", "k": "c2VjcmV0"},
        {"kty": "RSA", "kid": "for encryption", "use": "enc", "n": RSA_MODULUS, "e": "AQAB"},
    ]})
}

fn verifier(keys: &Value) -> TokenVerifier {
    let keys = KeySet::from_json(keys.to_string().as_bytes()).unwrap();
    TokenVerifier::new(rules(), keys).unwrap()
}

fn rules() -> TokenRules {
    TokenRules {
        issuer: "https://issuer.example".to_owned(),
        audiences: vec!["kafka".to_owned()],
        subject_claim: "sub".to_owned(),
        clock_skew_ms: 30_000,
    }
}

fn claims() -> Value {
    json!({
        "iss": "https://issuer.example",
        "aud": "kafka",
        "sub": "alice",
        "iat": 1_499_999_990,
        "exp": 1_500_000_060,
    })
}

fn unsigned(header: &Value, claims: &Value) -> String {
    let [header, claims] = [header, claims].map(|it| text(it.to_string().as_bytes()));
    format!("{header}.{claims}")
}

fn signed(header: &Value, claims: &Value) -> String {
    let message = unsigned(header, claims);
    let signature = text(ed25519().sign(message.as_bytes()).as_ref());
    format!("{message}.{signature}")
}

fn verify(token: &str) -> Result<VerifiedToken, TokenError> {
    verifier(&keys()).verify(&Secret::from(token.to_owned()), NOW_MS)
}

#[test]
fn each_algorithm_is_checked_with_its_key() {
    for token in [RS256, PS256] {
        let verified = verify(token).unwrap();
        assert_eq!(verified.subject, "alice");
        assert_eq!(verified.remaining_ms, 500_000_000_000);
        let mut forged = token.replace("ImlzcyI", "ImlzcyJ");
        if forged == token {
            forged = token.replacen('.', ".e", 1);
        }
        assert!(verify(&forged).is_err());
    }
    // A signature of one algorithm is invalid for the other.
    let mixed = format!(
        "{}.{}",
        RS256.rsplit_once('.').unwrap().0,
        PS256.rsplit_once('.').unwrap().1
    );
    assert_eq!(verify(&mixed), Err(TokenError::Signature));

    let random = SystemRandom::new();
    let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
    let pair = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
    let pair = EcdsaKeyPair::from_pkcs8(algorithm, pair.as_ref(), &random).unwrap();
    let point = pair.public_key().as_ref();
    let keys = json!({"keys": [
        {"kty": "EC", "crv": "P-256", "x": text(&point[1..33]), "y": text(&point[33..])},
    ]});
    // A token may omit the key id if there is only one key.
    let message = unsigned(&json!({"alg": "ES256"}), &claims());
    let signature = pair.sign(&random, message.as_bytes()).unwrap();
    let token = format!("{message}.{}", text(signature.as_ref()));
    let verified = verifier(&keys)
        .verify(&Secret::from(token), NOW_MS)
        .unwrap();
    assert_eq!(verified.remaining_ms, 60_000);
}

/// Returns a key set and a token for each SHA-384 and SHA-512 algorithm, made by OpenSSL.
fn longer_hashes() -> (Value, Vec<String>) {
    let file: Value = serde_json::from_str(include_str!("tokens.json")).unwrap();
    let tokens = file["tokens"].as_object().unwrap().values();
    let tokens = tokens.map(|it| it.as_str().unwrap().to_owned()).collect();
    (file, tokens)
}

#[test]
fn longer_hashes_are_supported_and_accept_only_their_own_signature() {
    let (keys, tokens) = longer_hashes();
    let verifier = verifier(&keys);
    assert_eq!(tokens.len(), 6);
    for token in &tokens {
        for other in &tokens {
            let (message, signature) = (
                token.rsplit_once('.').unwrap().0,
                other.rsplit_once('.').unwrap().1,
            );
            let verified = verifier.verify(&Secret::from(format!("{message}.{signature}")), NOW_MS);
            let expected = (token != other).then_some(TokenError::Signature);
            assert_eq!(verified.err(), expected, "{token}");
        }
        let (header, signature) = (
            token.split_once('.').unwrap().0,
            token.rsplit_once('.').unwrap().1,
        );
        let forged = format!(
            "{header}.{}.{signature}",
            text(claims().to_string().as_bytes())
        );
        assert_eq!(
            verifier.verify(&Secret::from(forged), NOW_MS),
            Err(TokenError::Signature)
        );
    }
}

#[test]
fn keys_may_have_a_bom_padding_and_any_number_of_leading_zeros() {
    for zeros in [0, 2] {
        let (mut keys, tokens) = longer_hashes();
        for key in keys["keys"].as_array_mut().unwrap() {
            for name in ["n", "x", "y"] {
                if let Some(number) = key.get_mut(name) {
                    let bytes = BASE64_URL_SAFE_NO_PAD.decode(number.as_str().unwrap());
                    let digits = bytes.unwrap().into_iter().skip_while(|it| *it == 0);
                    let bytes: Vec<u8> = std::iter::repeat_n(0, zeros).chain(digits).collect();
                    *number = json!(BASE64_STANDARD.encode(bytes));
                }
            }
        }
        let keys = KeySet::from_json(format!("\u{feff}{keys}\r\n").as_bytes()).unwrap();
        let verifier = TokenVerifier::new(rules(), keys).unwrap();
        for token in tokens {
            assert_eq!(verifier.verify(&Secret::from(token), NOW_MS).err(), None);
        }
    }
}

#[test]
fn each_waiver_skips_only_its_own_claim() {
    let issuer = ("expected.issuer", "https://issuer.example");
    let audience = ("expected.audience", "kafka");
    for (expected, waiver, waived, checked) in [
        (issuer, "allow.unverified.audience", "aud", "iss"),
        (audience, "allow.unverified.issuer", "iss", "aud"),
    ] {
        let entries = [
            ("jwks.endpoint.url", "file:///keys"),
            expected,
            (waiver, "true"),
        ];
        let settings = IssuerSettings::parse(|name| {
            entries
                .iter()
                .find(|it| name.ends_with(it.0))
                .map(|it| it.1)
        });
        let keys = KeySet::from_json(keys().to_string().as_bytes()).unwrap();
        let verifier = settings.unwrap().unwrap().verifier(keys);
        let accepts = |claim: &str, value: &Value| {
            let mut claims = claims();
            claims[claim] = value.clone();
            let token = signed(&json!({"alg": "EdDSA", "kid": "ed"}), &claims);
            verifier.verify(&Secret::from(token), NOW_MS).is_ok()
        };
        for value in [Value::Null, json!("other")] {
            assert!(
                accepts(waived, &value) && !accepts(checked, &value),
                "{waiver}"
            );
        }
    }
}

#[test]
fn unsigned_and_hmac_tokens_are_rejected() {
    for algorithm in ["none", "None", "NONE", "", "HS256", "HS512", "rs512"] {
        for kid in ["ed", "rsa", "shared"] {
            let header = json!({"alg": algorithm, "kid": kid});
            let message = unsigned(&header, &claims());
            assert_eq!(verify(&format!("{message}.")), Err(TokenError::Algorithm));
            // HMAC with public data as the secret.
            for secret in [
                RSA_MODULUS.as_bytes(),
                ed25519().public_key().as_ref(),
                b"secret",
            ] {
                let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
                let tag = hmac::sign(&key, message.as_bytes());
                let token = format!("{message}.{}", text(tag.as_ref()));
                assert_eq!(verify(&token), Err(TokenError::Algorithm));
            }
        }
    }
    // The key determines the algorithm, not the token.
    let header = json!({"alg": "EdDSA", "kid": "rsa"});
    let unknown = Err(TokenError::UnknownKey("rsa".to_owned()));
    assert_eq!(verify(&signed(&header, &claims())), unknown);
    let critical = json!({"alg": "EdDSA", "kid": "ed", "crit": ["b64"], "b64": false});
    assert_eq!(
        verify(&signed(&critical, &claims())),
        Err(TokenError::Malformed)
    );
}

#[test]
fn every_claim_is_validated() {
    let header = json!({"alg": "EdDSA", "kid": "ed"});
    let with_claim = |name: &str, value: Value| {
        let mut claims = claims();
        claims[name] = value;
        verify(&signed(&header, &claims)).map(|verified| verified.remaining_ms)
    };
    assert_eq!(with_claim("x", Value::Null), Ok(60_000));
    for name in ["iss", "sub", "iat", "exp"] {
        for value in [Value::Null, json!([]), json!("")] {
            let missing = with_claim(name, value);
            assert!(
                matches!(missing, Err(TokenError::Claim(claim)) if claim == name),
                "{name}"
            );
        }
    }
    assert_eq!(
        with_claim("iss", json!("https://issuer.example/")),
        Err(TokenError::Issuer)
    );
    for audience in [Value::Null, json!("kafka2"), json!([]), json!(["a", 7])] {
        assert_eq!(with_claim("aud", audience), Err(TokenError::Audience));
    }
    assert_eq!(with_claim("aud", json!(["a", "kafka"])), Ok(60_000));
    // The allowed clock skew is 30 s, which is the remaining lifetime of such a token.
    let now = NOW_MS / 1_000;
    assert_eq!(with_claim("exp", json!(now)), Ok(30_000));
    assert_eq!(with_claim("exp", json!(now - 9)), Ok(21_000));
    assert_eq!(with_claim("exp", json!(now - 30)), Err(TokenError::Expired));
    assert_eq!(with_claim("iat", json!(now + 30)), Ok(60_000));
    assert_eq!(
        with_claim("iat", json!(now + 31)),
        Err(TokenError::NotYetValid)
    );
    assert_eq!(
        with_claim("nbf", json!(now + 31)),
        Err(TokenError::NotYetValid)
    );
    assert_eq!(
        with_claim("exp", json!(1e300)),
        Err(TokenError::Claim("exp"))
    );
    assert_eq!(with_claim("exp", json!(now as f64 + 0.5)), Ok(500));
}

#[test]
fn a_new_key_is_requested_by_name() {
    let token = signed(&json!({"alg": "EdDSA", "kid": "next"}), &claims());
    assert_eq!(
        verify(&token),
        Err(TokenError::UnknownKey("next".to_owned()))
    );
    let mut newer = keys();
    newer["keys"][1]["kid"] = json!("next");
    let verifier = verifier(&newer);
    assert!(verifier.verify(&Secret::from(token), NOW_MS).is_ok());
}

#[test]
fn validation_requires_rules_and_keys() {
    let parse = |json: Value| KeySet::from_json(json.to_string().as_bytes()).map(drop);
    assert_eq!(parse(json!({"keys": []})), Err(KeySetError::NoneUsable));
    assert_eq!(
        parse(json!({"keys": [{"kty": "oct", "k": "AA"}]})),
        Err(KeySetError::NoneUsable)
    );
    assert_eq!(parse(json!([])), Err(KeySetError::Malformed));
    let too_many = vec![json!({}); MAX_KEYS + 1];
    assert_eq!(
        parse(json!({ "keys": too_many })),
        Err(KeySetError::TooMany)
    );
    for incomplete_rules in [
        TokenRules {
            issuer: String::new(),
            ..rules()
        },
        TokenRules {
            audiences: Vec::new(),
            ..rules()
        },
        TokenRules {
            audiences: vec![String::new()],
            ..rules()
        },
    ] {
        let keys = KeySet::from_json(keys().to_string().as_bytes()).unwrap();
        assert!(TokenVerifier::new(incomplete_rules, keys).is_err());
    }
}
