//! A certificate authority that issues valid and invalid certificates.

use millrace_wire::PeerName;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, date_time_ymd,
};
use std::fs;
use std::path::{Path, PathBuf};

/// A CA that writes each certificate to a separate directory.
pub struct CertificateAuthority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: tempfile::TempDir,
}

/// The paths of a broker's certificate files.
pub struct Files {
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub authority: PathBuf,
}

/// The expiry of a certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    Future,
    Past,
}

impl CertificateAuthority {
    pub fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("ca.pem"), issuer.pem()).unwrap();
        Self { issuer, dir }
    }

    pub fn file(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    /// Issues the certificate files of a broker.
    pub fn broker(&self, name: PeerName) -> Files {
        self.issue(&[name], Expiry::Future)
    }

    pub fn issue(&self, names: &[PeerName], expiry: Expiry) -> Files {
        let mut sans: Vec<String> = names.iter().map(PeerName::to_string).collect();
        sans.push("localhost".to_owned());
        self.sign(CertificateParams::new(sans).unwrap(), expiry)
    }

    /// Issues a client certificate with the subject `CN=name`.
    pub fn user(&self, name: &str, expiry: Expiry) -> Files {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        self.sign(params, expiry)
    }

    fn sign(&self, mut params: CertificateParams, expiry: Expiry) -> Files {
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        if expiry == Expiry::Past {
            params.not_before = date_time_ymd(2001, 1, 1);
            params.not_after = date_time_ymd(2002, 1, 1);
        }
        let pair = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&pair, &self.issuer).unwrap();
        let dir = tempfile::tempdir_in(self.dir.path()).unwrap().keep();
        let write_file = |name: &str, text: String| {
            let path: &Path = &dir.join(name);
            fs::write(path, text).unwrap();
            path.to_owned()
        };
        Files {
            certificate: write_file("cert.pem", certificate.pem()),
            key: write_file("key.pem", pair.serialize_pem()),
            authority: self.file(),
        }
    }
}
