//! Peer certificates for a `millrace dev` cluster. They are discarded with the cluster, so the CA
//! key is never stored.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use millrace_model::{BrokerId, ClusterId};
use millrace_wire::PeerName;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};

/// The TLS files of one broker.
pub(super) struct Files {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    pub(super) ca: PathBuf,
}

/// The certificate authority of one cluster.
pub(super) struct CertificateAuthority {
    cluster: ClusterId,
    file: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

impl CertificateAuthority {
    /// Creates a CA and writes its certificate to `directory`.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(super) fn create(directory: &Path, cluster: ClusterId) -> io::Result<Self> {
        let mut params = CertificateParams::default();
        let name = format!("Millrace cluster {cluster}");
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let pair = KeyPair::generate().map_err(io::Error::other)?;
        let certificate = params.self_signed(&pair).map_err(io::Error::other)?;
        let file = directory.join("ca.pem");
        fs::write(&file, certificate.pem())?;
        let issuer = Issuer::new(params, pair);
        Ok(Self {
            cluster,
            file,
            issuer,
        })
    }

    /// Writes a new key and certificate for a broker to `directory`.
    ///
    /// # Errors
    /// A file cannot be written.
    pub(super) fn issue(&self, directory: &Path, broker: BrokerId) -> io::Result<Files> {
        let cluster = self.cluster;
        let name = PeerName { broker, cluster }.to_string();
        let names = [&name, "localhost", "127.0.0.1", "::1"].map(str::to_owned);
        let mut params = CertificateParams::new(names).map_err(io::Error::other)?;
        let subject = format!("Millrace broker {broker}");
        params.distinguished_name.push(DnType::CommonName, subject);
        // Strict verifiers, such as that of Python 3.13, require this extension.
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let pair = KeyPair::generate().map_err(io::Error::other)?;
        let signed = params.signed_by(&pair, &self.issuer);
        let files = Files {
            certificate: directory.join("cert.pem"),
            key: directory.join("key.pem"),
            ca: self.file.clone(),
        };
        fs::write(&files.certificate, signed.map_err(io::Error::other)?.pem())?;
        let mut options = OpenOptions::new();
        let key = options.write(true).create_new(true).mode(0o600);
        key.open(&files.key)?
            .write_all(pair.serialize_pem().as_bytes())?;
        Ok(files)
    }
}
