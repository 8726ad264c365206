//! Key stores, trust stores and PEM.

use std::fs;

use millrace_security::certificate::Certificate;

use super::*;
use crate::tls::credentials::{Credentials, read_trusted};
use crate::tls::store::Store;
use crate::tls::{ServerIdentity, TlsError};

fn chain(source: &KeySource) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    Ok(Credentials::load(source)?.key.cert.clone())
}

fn trusted(source: &TrustSource) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    Ok(read_trusted(source)?.0)
}

fn encrypted(key: &str, password: Option<&str>) -> KeySource {
    KeySource::PemFiles {
        certificate: material("v1.pem"),
        key: material(&format!("{key}.key")),
        key_password: password.map(Password::new),
    }
}

#[test]
fn every_kind_of_store_gives_the_chain_in_order() {
    let expected = ["broker", "intermediate", "ca"].map(certificate);
    for (name, password, key_password) in [
        ("openssl.p12", Some(STORE_PASSWORD), None),
        ("openssl-legacy.p12", Some(STORE_PASSWORD), None),
        ("keytool.p12", Some(STORE_PASSWORD), Some(STORE_PASSWORD)),
        ("keytool-legacy.p12", Some(STORE_PASSWORD), None),
        ("key-password.p12", Some(STORE_PASSWORD), Some(KEY_PASSWORD)),
        ("empty-password.p12", Some(""), None),
        ("empty-password.p12", None, None),
        ("unprotected.p12", None, None),
        ("keytool.jks", Some(STORE_PASSWORD), Some(KEY_PASSWORD)),
        ("keytool.jks", None, Some(KEY_PASSWORD)),
        ("unicode.jks", Some("päss€"), None),
    ] {
        let result = chain(&store(name, password, key_password));
        assert_eq!(result.unwrap(), expected, "{name}");
    }
}

/// Java stores these without their public keys.
#[test]
fn keys_that_keytool_generates_are_read() {
    for name in ["p256.jks", "p384.jks", "p521.jks", "ed25519.p12"] {
        let result = chain(&store(name, Some(STORE_PASSWORD), None));
        assert_eq!(result.unwrap().len(), 1, "{name}");
    }
}

#[test]
fn a_wrong_or_missing_password_names_its_setting() {
    for name in ["openssl.p12", "keytool-legacy.p12", "keytool.jks"] {
        let result = chain(&store(name, Some("wrong"), None));
        assert_error_contains(result, &[name, "(ssl.keystore.password) is wrong"]);
        let result = chain(&store(name, Some(STORE_PASSWORD), Some("wrong")));
        assert_error_contains(result, &[name, "(ssl.key.password) is wrong"]);
        let result = trusted(&trust_store(name, Some("wrong")));
        assert_error_contains(result, &[name, "(ssl.truststore.password) is wrong"]);
    }
    let result = chain(&store("keytool.p12", None, None));
    assert_error_contains(result, &["set ssl.keystore.password"]);
    let result = trusted(&trust_store("trust.p12", None));
    assert_error_contains(result, &["set ssl.truststore.password"]);
}

#[test]
fn unsupported_input_names_the_cause_and_a_command() {
    for (name, parts) in [
        ("keytool.jceks", ["JCEKS", "keytool -importkeystore"]),
        ("two-keys.jks", ["2 private keys", "second"]),
        ("dsa.p12", ["a DSA key", "keytool -genkeypair"]),
        ("trust.jks", ["no private key", "trust store"]),
        ("generate", ["not a JKS store", "PEM"]),
    ] {
        assert_error_contains(chain(&store(name, Some(STORE_PASSWORD), None)), &parts);
    }
    assert_error_contains(chain(&pem_files("rsa1024")), &["RSA key of 1024 bits"]);
    for (key, cause) in [("legacy", "Proc-Type"), ("scrypt", "scrypt, which")] {
        let result = chain(&encrypted(key, Some(KEY_PASSWORD)));
        assert_error_contains(result, &[cause, "openssl pkcs8 -topk8"]);
    }
    let as_pem = KeySource::pem_files(&material("keytool.jks"), &material("broker.key"));
    assert_error_contains(chain(&as_pem), &["ssl.keystore.location"]);
}

#[test]
fn encrypted_keys_are_read_with_their_password_only() {
    for key in [
        "pbes2-aes",
        "pbes2-3des",
        "pbe-md5-des",
        "pbe-sha1-3des",
        "pbe-sha1-2des",
        "pbe-sha1-rc2-40",
        "pbe-sha1-rc2-128",
        "pbe-sha1-rc4-40",
        "pbe-sha1-rc4-128",
    ] {
        let result = chain(&encrypted(key, Some(KEY_PASSWORD)));
        assert_eq!(result.unwrap(), [certificate("v1")], "{key}");
        assert_error_contains(chain(&encrypted(key, Some("wrong"))), &[key, "is wrong"]);
        assert_error_contains(chain(&encrypted(key, None)), &["set ssl.key.password"]);
    }
}

#[test]
fn trust_stores_match_java_behaviour() {
    for (name, password, expected) in [
        ("trust.jks", Some(STORE_PASSWORD), "ca"),
        ("trust.jks", None, "ca"),
        ("trust.p12", Some(STORE_PASSWORD), "ca"),
        ("openssl-trust.p12", Some(STORE_PASSWORD), "ca"),
        ("ca.pem", None, "ca"),
        // The CAs in the chain of a key are not trusted.
        ("keytool.jks", Some(STORE_PASSWORD), "broker"),
        ("key-password.p12", Some(STORE_PASSWORD), "broker"),
    ] {
        let result = trusted(&trust_store(name, password));
        assert_eq!(result.unwrap(), [certificate(expected)], "{name}");
    }
}

#[test]
fn pem_is_read_however_its_lines_were_joined() {
    let certificates = text("v1.pem") + &text("ca.pem");
    for separator in ["\n", "\r\n", "\r", " ", "", "\\n", " \\\n    ", " \t\n"] {
        let source = KeySource::InlinePem {
            certificate: certificates.replace('\n', separator),
            key: Password::new(text("pbes2-aes.key").replace('\n', separator)),
            key_password: Some(Password::new(KEY_PASSWORD)),
        };
        let expected = ["v1", "ca"].map(certificate);
        assert_eq!(chain(&source).unwrap(), expected, "{separator:?}");
    }
}

#[test]
fn one_pem_file_is_a_store_if_the_certificate_precedes_its_chain() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let load = |parts: [&str; 3]| {
        let content = format!("Bag Attributes\n{}", parts.map(text).concat());
        fs::write(file.path(), content).unwrap();
        chain(&KeySource::Store {
            path: file.path().to_owned(),
            password: None,
            key_password: None,
        })
    };
    let expected = ["v1", "ca"].map(certificate);
    assert_eq!(load(["v1.key", "v1.pem", "ca.pem"]).unwrap(), expected);
    assert_eq!(load(["v1.pem", "ca.pem", "v1.key"]).unwrap(), expected);
    assert_error_contains(load(["v1.key", "ca.pem", "v1.pem"]), &["must precede"]);
}

#[test]
fn a_certificate_that_is_commented_out_is_not_trusted() {
    let source = TrustSource::InlinePem(format!("# {}{}", text("v1-ca.pem"), text("ca.pem")));
    assert_eq!(trusted(&source).unwrap(), [certificate("ca")]);
}

#[test]
fn a_truncated_file_is_an_error_at_every_length() {
    for name in ["keytool.jks", "keytool.p12", "v1.pem"] {
        let bytes = fs::read(material(name)).unwrap();
        for len in 0..bytes.len() - 1 {
            let store = Store::parse(&bytes[..len], Some(STORE_PASSWORD));
            let is_empty = |store: Store| store.keys.is_empty() && store.trusted.is_empty();
            assert!(store.ok().is_none_or(is_empty), "{name}: {len}");
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), &bytes[..bytes.len() / 2]).unwrap();
        let source = TrustSource::Store {
            path: file.path().to_owned(),
            password: Some(Password::new(STORE_PASSWORD)),
        };
        let cause = match name {
            "v1.pem" => "no END line",
            _ => "truncated",
        };
        assert_error_contains(trusted(&source), &[cause]);
    }
}

/// No store password is given, so that the damage is not caught by a checksum.
#[test]
fn damaged_files_cause_no_panic() {
    let mut random = fastrand::Rng::with_seed(39);
    for (name, rounds) in [
        ("p256.jks", 2000),
        ("unprotected.p12", 1000),
        ("empty-password.p12", 20),
        ("pbe-sha1-3des.key", 50),
        ("pbes2-aes.key", 50),
        ("p521.pem", 1000),
    ] {
        let intact = fs::read(material(name)).unwrap();
        for _ in 0..rounds {
            let mut bytes = intact.clone();
            for _ in 0..random.usize(1..4) {
                let at = random.usize(..bytes.len());
                bytes[at] = match random.bool() {
                    true => random.u8(..),
                    false => random.alphanumeric() as u8,
                };
            }
            let store = Store::parse(&bytes, None).unwrap_or_default();
            for der in store.trusted {
                let _ = Certificate::parse(&der).map(|it| it.end_entity(None));
            }
            for entry in store.keys {
                if let Ok(key) = entry.key.decrypt(Some(STORE_PASSWORD)) {
                    let _ = Credentials::new(entry.chain, Path::new(name), &key, Path::new(name));
                }
            }
        }
    }
}

#[test]
fn secrets_are_not_printed() {
    let source = KeySource::InlinePem {
        certificate: String::new(),
        key: Password::new("the key"),
        key_password: Some(Password::new("the password")),
    };
    assert!(!format!("{source:?}").contains("the "));
}

#[test]
fn native_clients_get_the_generated_certificate_only_if_they_cannot_verify_the_configured_one() {
    let directory = tempfile::tempdir().unwrap();
    let generated = ServerIdentity::standalone(None, directory.path()).unwrap();
    for (name, is_replaced) in [("broker", false), ("v1", true), ("p521", true)] {
        let key = pem_files(name);
        let identity = ServerIdentity::standalone(Some(&key), directory.path()).unwrap();
        let is_generated = identity.fingerprint() == generated.fingerprint();
        assert_eq!(is_generated, is_replaced, "{name}");
        let credential = identity.current();
        assert_eq!(*credential.over_tcp.certificate(), certificate(name));
    }
}
