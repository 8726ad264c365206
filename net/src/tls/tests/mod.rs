//! Tests with files that OpenSSL and keytool have made (`net/tests/material/generate`).

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod clients;
pub(crate) mod handshakes;
mod servers;
mod sources;

use std::path::{Path, PathBuf};

use rustls_pki_types::CertificateDer;

use super::credentials::read_chain;
use super::{KeySource, Password, TrustSource};

const STORE_PASSWORD: &str = "store-secret";
const KEY_PASSWORD: &str = "key-secret";

fn material(name: &str) -> PathBuf {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/material");
    directory.join(name)
}

fn text(name: &str) -> String {
    std::fs::read_to_string(material(name)).unwrap()
}

fn certificate(name: &str) -> CertificateDer<'static> {
    let mut chain = read_chain(&material(&format!("{name}.pem"))).unwrap();
    chain.remove(0)
}

fn pem_files(name: &str) -> KeySource {
    let file = |extension| material(&format!("{name}.{extension}"));
    KeySource::pem_files(&file("pem"), &file("key"))
}

fn store(name: &str, password: Option<&str>, key_password: Option<&str>) -> KeySource {
    KeySource::Store {
        path: material(name),
        password: password.map(Password::new),
        key_password: key_password.map(Password::new),
    }
}

fn trust_store(name: &str, password: Option<&str>) -> TrustSource {
    TrustSource::Store {
        path: material(name),
        password: password.map(Password::new),
    }
}

#[track_caller]
fn assert_error_contains<T: std::fmt::Debug>(result: Result<T, impl ToString>, parts: &[&str]) {
    let message = result.map_err(|error| error.to_string()).unwrap_err();
    for part in parts {
        assert!(message.contains(part), "`{part}` is not in: {message}");
    }
}
