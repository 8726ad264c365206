//! Tests that the broker's certificate is generated once, reused, and rejected with a reason if
//! invalid.

use millrace_net::ServerIdentity;
use millrace_net::tls::TlsError;
use std::fs;
use std::os::unix::fs::PermissionsExt;

#[test]
fn the_certificate_is_generated_once() {
    let dir = tempfile::tempdir().unwrap();
    let first = ServerIdentity::in_data_dir(dir.path()).unwrap();
    let key = fs::metadata(dir.path().join("tls/key.pem")).unwrap();
    assert_eq!(key.permissions().mode() & 0o777, 0o600);
    let reloaded = ServerIdentity::in_data_dir(dir.path()).unwrap();
    assert_eq!(first.fingerprint(), reloaded.fingerprint());
    assert_eq!(first.fingerprint().to_string().len(), 64);
    let other = tempfile::tempdir().unwrap();
    let other = ServerIdentity::in_data_dir(other.path()).unwrap();
    assert_ne!(first.fingerprint(), other.fingerprint());
}

#[test]
fn a_first_start_that_was_interrupted_is_repeated() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("tls.new")).unwrap();
    fs::write(dir.path().join("tls.new/key.pem"), "half a k").unwrap();
    ServerIdentity::in_data_dir(dir.path()).unwrap();
}

#[test]
fn configured_certificate_files_are_used() {
    let dir = tempfile::tempdir().unwrap();
    let created = ServerIdentity::in_data_dir(dir.path()).unwrap();
    let (cert, key) = (
        dir.path().join("tls/cert.pem"),
        dir.path().join("tls/key.pem"),
    );
    let identity = ServerIdentity::from_files(&cert, &key).unwrap();
    assert_eq!(identity.fingerprint(), created.fingerprint());
    assert_eq!(identity.certificate_path(), cert);
}

#[test]
fn an_incomplete_key_pair_is_not_replaced() {
    let dir = tempfile::tempdir().unwrap();
    ServerIdentity::in_data_dir(dir.path()).unwrap();
    fs::remove_file(dir.path().join("tls/key.pem")).unwrap();
    let error = ServerIdentity::in_data_dir(dir.path()).unwrap_err();
    assert!(
        matches!(&error, TlsError::IncompletePair { missing, .. } if missing.ends_with("key.pem"))
    );
}

#[test]
fn bad_files_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    ServerIdentity::in_data_dir(dir.path()).unwrap();
    let other = tempfile::tempdir().unwrap();
    ServerIdentity::in_data_dir(other.path()).unwrap();
    let (cert, key) = (
        dir.path().join("tls/cert.pem"),
        dir.path().join("tls/key.pem"),
    );
    let invalid = dir.path().join("nonsense.pem");
    fs::write(
        &invalid,
        "-----BEGIN CERTIFICATE-----\n!!\n-----END CERTIFICATE-----\n",
    )
    .unwrap();
    let empty = dir.path().join("empty.pem");
    fs::write(&empty, "").unwrap();
    let missing = dir.path().join("missing.pem");
    let other_key = other.path().join("tls/key.pem");
    let cases = [
        (&missing, &key, "missing.pem"),
        (&cert, &missing, "missing.pem"),
        (&invalid, &key, "nonsense.pem"),
        (&empty, &key, "empty.pem"),
        (&cert, &cert, "cert.pem"),
        (&cert, &other_key, "cert.pem"),
    ];
    for (cert, key, expected) in cases {
        let error = ServerIdentity::from_files(cert, key)
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn files_are_read_in_common_encodings() {
    let dir = tempfile::tempdir().unwrap();
    let created = ServerIdentity::in_data_dir(dir.path()).unwrap();
    let read = |name: &str| fs::read_to_string(dir.path().join("tls").join(name)).unwrap();
    let save = |name: &str, bytes: Vec<u8>| {
        let path = dir.path().join(name);
        fs::write(&path, bytes).unwrap();
        path
    };
    let utf16 = |text: &str| {
        let text = format!("\u{feff}{text}");
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    };
    let with_bom = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes();
    for encode in [&utf16 as &dyn Fn(&str) -> Vec<u8>, &with_bom] {
        let cert = save("cert.pem", encode(&read("cert.pem")));
        let key = save("key.pem", encode(&read("key.pem")));
        let identity = ServerIdentity::from_files(&cert, &key).unwrap();
        assert_eq!(identity.fingerprint(), created.fingerprint());
    }
}

#[test]
fn an_unusable_key_reports_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    ServerIdentity::in_data_dir(dir.path()).unwrap();
    let cert = dir.path().join("tls/cert.pem");
    let other = tempfile::tempdir().unwrap();
    ServerIdentity::in_data_dir(other.path()).unwrap();
    let load_error = |key: &std::path::Path| {
        let load_error = ServerIdentity::from_files(&cert, key);
        load_error.unwrap_err().to_string()
    };
    let error = load_error(&other.path().join("tls/key.pem"));
    assert!(
        error.contains("is not the key of the certificate"),
        "{error}"
    );
    let encrypted = dir.path().join("encrypted.pem");
    let text = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    fs::write(&encrypted, text).unwrap();
    assert!(load_error(&encrypted).contains("the private key is encrypted"));
}
