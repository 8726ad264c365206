//! The certificate authority (CA) of a cluster and the broker certificates that it signs.
//!
//! | file | mode | contents |
//! | --- | --- | --- |
//! | `cluster-id` | 0644 | the cluster ID, 32 hexadecimal digits |
//! | `ca.pem` | 0644 | the CA certificate, which every broker needs |
//! | `ca-key.pem` | 0600 | the CA key, which can certify new brokers; no broker needs it |
//! | `broker-<id>/cert.pem` | 0644 | a broker's certificate, with its name in the cluster |
//! | `broker-<id>/key.pem` | 0600 | the broker's key |
//!
//! **Invariant:** a key is never overwritten. A renewal certifies the same key and installs the
//! certificate with one rename, so an interrupted renewal leaves the old one.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use millrace_model::{BrokerId, ClusterId};
use millrace_wire::PeerName;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SerialNumber,
};

const CLUSTER_ID: &str = "cluster-id";
const CA_CERTIFICATE: &str = "ca.pem";
const CA_KEY: &str = "ca-key.pem";
const CERTIFICATE: &str = "cert.pem";
const KEY: &str = "key.pem";

/// File mode of keys, which only the owner may read.
const SECRET_MODE: u32 = 0o600;
const PUBLIC_MODE: u32 = 0o644;

/// Names added to every broker's certificate for connections from the same machine.
const LOCAL_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Validity of the CA in days, long enough for a cluster's lifetime. To replace the CA, give the
/// brokers a file with both the old and the new certificate.
const CA_DAYS: u64 = 20 * 365;

/// Time by which certificates are backdated to allow for clock skew.
const CLOCK_SKEW: Duration = Duration::from_secs(24 * 3600);

/// An error from creating certificates.
#[derive(Debug)]
pub enum CertificateError {
    /// A file or directory cannot be read or written.
    Io {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// A file already exists and would have to be overwritten.
    Exists(PathBuf),
    /// The existing files are invalid or do not match the request.
    Invalid(String),
    /// Generating the certificate failed.
    Generate(rcgen::Error),
}

impl std::fmt::Display for CertificateError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Io { path, source } => write!(f, "{}: {source}", path.display()),
            Self::Exists(path) => write!(
                f,
                "{} exists and is not overwritten; use --renew to issue a new certificate for \
                 the same key",
                path.display()
            ),
            Self::Invalid(message) => f.write_str(message),
            Self::Generate(error) => write!(f, "cannot create a certificate: {error}"),
        }
    }
}

impl std::error::Error for CertificateError {}

impl From<rcgen::Error> for CertificateError {
    fn from(error: rcgen::Error) -> Self {
        Self::Generate(error)
    }
}

/// A cluster's certificate authority, stored in a directory.
pub struct CertificateAuthority {
    dir: PathBuf,
    cluster: ClusterId,
    issuer: Issuer<'static, KeyPair>,
}

/// A broker's certificate and key files.
#[derive(Clone, Debug)]
pub struct BrokerCertificate {
    /// The broker's name in the cluster.
    pub name: PeerName,
    /// Path of the certificate.
    pub certificate: PathBuf,
    /// Path of the key.
    pub key: PathBuf,
    /// The last day of validity, as year, month and day.
    pub valid_until: (i32, u8, u8),
}

/// The parameters of a broker's certificate.
#[derive(Clone, Debug)]
pub struct CertificateSpec {
    /// Additional names and addresses of the broker's host.
    pub hosts: Vec<String>,
    /// The validity in days.
    pub days: u64,
}

impl CertificateAuthority {
    /// Returns whether `dir` contains a CA.
    #[must_use]
    pub fn exists(dir: &Path) -> bool {
        dir.join(CA_KEY).exists()
    }

    /// Opens the CA in `dir`, creating both if necessary. `cluster` is the expected cluster ID; if
    /// it is `None`, the stored ID is used or a new one is generated.
    ///
    /// # Errors
    /// See [`CertificateError`].
    pub fn open(dir: &Path, cluster: Option<ClusterId>) -> Result<Self, CertificateError> {
        match Self::exists(dir) {
            true => Self::load(dir, cluster),
            false => Self::create(dir, cluster.unwrap_or_else(generate_cluster_id)),
        }
    }

    /// Returns the cluster ID.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the path of the CA certificate, which brokers need.
    #[must_use]
    pub fn file(&self) -> PathBuf {
        self.dir.join(CA_CERTIFICATE)
    }

    /// Returns the path of the CA key.
    #[must_use]
    pub fn key_file(&self) -> PathBuf {
        self.dir.join(CA_KEY)
    }

    /// Creates the key and certificate of a broker that has none.
    ///
    /// # Errors
    /// [`CertificateError::Exists`], or generating or writing the files fails.
    pub fn issue(
        &self,
        broker: BrokerId,
        spec: &CertificateSpec,
    ) -> Result<BrokerCertificate, CertificateError> {
        self.ensure_not_issued([broker])?;
        let files = self.files(broker);
        let pair = KeyPair::generate()?;
        let (certificate, until) = self.sign(files.name, &pair, spec)?;
        create_private_dir(files.key.parent().unwrap_or(&self.dir))?;
        write_new(&files.key, &pair.serialize_pem(), SECRET_MODE)?;
        write_new(&files.certificate, &certificate.pem(), PUBLIC_MODE)?;
        Ok(BrokerCertificate {
            valid_until: until,
            ..files
        })
    }

    /// Creates a new certificate for a broker's existing key.
    ///
    /// # Errors
    /// The key is missing or unreadable, or generating or writing the certificate fails.
    pub fn renew(
        &self,
        broker: BrokerId,
        spec: &CertificateSpec,
    ) -> Result<BrokerCertificate, CertificateError> {
        let files = self.files(broker);
        if !files.key.exists() {
            return Err(CertificateError::Invalid(format!(
                "broker {broker} has no key to renew a certificate for ({} does not exist); \
                 create both without --renew: --nodes {broker}",
                files.key.display()
            )));
        }
        let pair = read_key(&files.key)?;
        let (certificate, until) = self.sign(files.name, &pair, spec)?;
        let new = files.certificate.with_extension("pem.new");
        remove_leftover(&new)?;
        write_new(&new, &certificate.pem(), PUBLIC_MODE)?;
        fs::rename(&new, &files.certificate).map_err(io_error(&files.certificate))?;
        Ok(BrokerCertificate {
            valid_until: until,
            ..files
        })
    }

    /// Checks that these brokers have no keys or certificates yet.
    ///
    /// # Errors
    /// [`CertificateError::Exists`] with the first existing file.
    pub fn ensure_not_issued(
        &self,
        brokers: impl IntoIterator<Item = BrokerId>,
    ) -> Result<(), CertificateError> {
        for broker in brokers {
            let files = self.files(broker);
            for path in [files.key, files.certificate] {
                if path.exists() {
                    return Err(CertificateError::Exists(path));
                }
            }
        }
        Ok(())
    }

    /// Returns the paths of a broker's files, whether or not they exist.
    fn files(&self, broker: BrokerId) -> BrokerCertificate {
        let dir = self.dir.join(format!("broker-{broker}"));
        BrokerCertificate {
            name: PeerName {
                broker,
                cluster: self.cluster,
            },
            certificate: dir.join(CERTIFICATE),
            key: dir.join(KEY),
            valid_until: (0, 0, 0),
        }
    }

    fn create(dir: &Path, cluster: ClusterId) -> Result<Self, CertificateError> {
        let certificate = dir.join(CA_CERTIFICATE);
        if certificate.exists() {
            return Err(CertificateError::Invalid(format!(
                "{} exists without its key {CA_KEY}: restore the key, or use another --dir",
                certificate.display()
            )));
        }
        create_private_dir(dir)?;
        let pair = KeyPair::generate()?;
        let created = ca_params(cluster).self_signed(&pair)?;
        let id = dir.join(CLUSTER_ID);
        remove_leftover(&id)?;
        write_new(&id, &format!("{cluster}\n"), PUBLIC_MODE)?;
        write_new(&certificate, &created.pem(), PUBLIC_MODE)?;
        // Write the key last, because its presence marks the CA as complete.
        write_new(&dir.join(CA_KEY), &pair.serialize_pem(), SECRET_MODE)?;
        Ok(Self {
            dir: dir.to_owned(),
            cluster,
            issuer: Issuer::new(ca_params(cluster), pair),
        })
    }

    fn load(dir: &Path, expected: Option<ClusterId>) -> Result<Self, CertificateError> {
        let id = dir.join(CLUSTER_ID);
        let text = fs::read_to_string(&id).map_err(io_error(&id))?;
        let cluster: ClusterId = text
            .trim()
            .parse()
            .map_err(|error| CertificateError::Invalid(format!("{}: {error}", id.display())))?;
        if let Some(expected) = expected.filter(|expected| *expected != cluster) {
            return Err(CertificateError::Invalid(format!(
                "{} has the certificates of cluster {cluster}, not of {expected}; use another --dir",
                dir.display()
            )));
        }
        Ok(Self {
            dir: dir.to_owned(),
            cluster,
            issuer: Issuer::new(ca_params(cluster), read_key(&dir.join(CA_KEY))?),
        })
    }

    fn sign(
        &self,
        name: PeerName,
        pair: &KeyPair,
        spec: &CertificateSpec,
    ) -> Result<(Certificate, (i32, u8, u8)), CertificateError> {
        let local = LOCAL_NAMES.map(str::to_owned);
        let mut names = vec![name.to_string()];
        for host in local.iter().chain(&spec.hosts) {
            if !names.contains(host) {
                names.push(host.clone());
            }
        }
        // Brokers identify each other by this name, so a host name of the same form could
        // impersonate another broker.
        if spec
            .hosts
            .iter()
            .any(|host| host.parse::<PeerName>().is_ok())
        {
            let message = "a host name must not have the form of a broker identity".to_owned();
            return Err(CertificateError::Invalid(message));
        }
        let mut params = CertificateParams::new(names)?;
        let subject = format!("Millrace broker {}", name.broker);
        params.distinguished_name.push(DnType::CommonName, subject);
        // Strict verifiers, such as that of Python 3.13, require this extension.
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let until = set_validity(&mut params, spec.days);
        Ok((params.signed_by(pair, &self.issuer)?, until))
    }
}

/// Returns the parameters of the CA certificate. Apart from the dates, they depend only on the
/// cluster ID, so that the key alone is enough to sign later.
fn ca_params(cluster: ClusterId) -> CertificateParams {
    let mut params = CertificateParams::default();
    let subject = format!("Millrace cluster {cluster}");
    params.distinguished_name.push(DnType::CommonName, subject);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_validity(&mut params, CA_DAYS);
    params
}

/// Sets a certificate's validity period and a random serial number. Returns the last day of
/// validity.
fn set_validity(params: &mut CertificateParams, days: u64) -> (i32, u8, u8) {
    let now = SystemTime::now();
    params.not_before = now.checked_sub(CLOCK_SKEW).unwrap_or(now).into();
    params.not_after = (now + Duration::from_secs(days * 24 * 3600)).into();
    let until = params.not_after;
    // Keep the top bit clear, because a serial number must be positive.
    let serial = fastrand::u128(1 << 64..1 << 127).to_be_bytes();
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    (until.year(), until.month().into(), until.day())
}

/// Generates a cluster ID.
fn generate_cluster_id() -> ClusterId {
    ClusterId(fastrand::u128(..).to_be_bytes())
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> CertificateError + use<> {
    let path = path.to_owned();
    |source| CertificateError::Io { path, source }
}

/// Creates a directory and its parents, accessible only to the owner.
fn create_private_dir(path: &Path) -> Result<(), CertificateError> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(0o700);
    builder.create(path).map_err(io_error(path))
}

/// Creates and writes a new file, which has `mode` from the start.
fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), CertificateError> {
    let mut options = OpenOptions::new();
    let opened = options.write(true).create_new(true).mode(mode).open(path);
    let mut file = opened.map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => CertificateError::Exists(path.to_owned()),
        _ => io_error(path)(source),
    })?;
    let written = file
        .write_all(text.as_bytes())
        .and_then(|()| file.sync_all());
    written.map_err(io_error(path))
}

fn remove_leftover(path: &Path) -> Result<(), CertificateError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error(path)(error)),
        _ => Ok(()),
    }
}

fn read_key(path: &Path) -> Result<KeyPair, CertificateError> {
    let text = fs::read_to_string(path).map_err(io_error(path))?;
    KeyPair::from_pem(&text).map_err(|error| {
        let path = path.display();
        CertificateError::Invalid(match text.contains("ENCRYPTED") {
            true => format!(
                "{path} is encrypted, which is not supported; decrypt it with `openssl pkey -in \
                 {path} -out KEY`"
            ),
            false => format!("{path} is not a private key: {error}"),
        })
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    const BROKER: BrokerId = BrokerId(1);

    fn spec() -> CertificateSpec {
        CertificateSpec {
            hosts: vec![
                "broker-1.example.com".into(),
                "10.0.0.1".into(),
                "localhost".into(),
            ],
            days: 30,
        }
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn keys_are_secret_and_nothing_is_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("certs");
        let cluster = ClusterId([0xc1; 16]);
        let ca = CertificateAuthority::open(&dir, Some(cluster)).unwrap();
        let broker = ca.issue(BROKER, &spec()).unwrap();
        assert_eq!((mode(&ca.key_file()), mode(&broker.key)), (0o600, 0o600));
        assert_eq!(mode(&broker.certificate), 0o644);
        let key = fs::read_to_string(&broker.key).unwrap();

        let reopened = CertificateAuthority::open(&dir, None).unwrap();
        assert_eq!(reopened.cluster(), cluster);
        let rejected = reopened.issue(BROKER, &spec()).unwrap_err();
        assert!(
            matches!(&rejected, CertificateError::Exists(path) if *path == broker.key),
            "{rejected}"
        );
        assert!(
            reopened.issue(BrokerId(4), &spec()).is_ok(),
            "a broker is added later"
        );
        let other = CertificateAuthority::open(&dir, Some(ClusterId([2; 16])));
        assert!(matches!(other, Err(CertificateError::Invalid(_))));

        let before = fs::read_to_string(&broker.certificate).unwrap();
        reopened.renew(BROKER, &spec()).unwrap();
        assert_ne!(fs::read_to_string(&broker.certificate).unwrap(), before);
        assert_eq!(
            fs::read_to_string(&broker.key).unwrap(),
            key,
            "the key is unchanged"
        );
        let error = reopened.renew(BrokerId(9), &spec()).unwrap_err();
        assert!(error.to_string().contains("--nodes 9"), "{error}");
        let encrypted =
            "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
        fs::write(&broker.key, encrypted).unwrap();
        let error = reopened.renew(BROKER, &spec()).unwrap_err();
        assert!(error.to_string().contains("is encrypted"), "{error}");
    }

    #[test]
    fn a_ca_without_its_key_cannot_sign() {
        let dir = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::open(dir.path(), None).unwrap();
        fs::remove_file(ca.key_file()).unwrap();
        let error = CertificateAuthority::open(dir.path(), None)
            .map(drop)
            .unwrap_err();
        assert!(error.to_string().contains("without its key"), "{error}");
    }

    #[test]
    fn a_host_cannot_use_a_broker_name() {
        let dir = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::open(dir.path(), None).unwrap();
        let name = PeerName {
            broker: BrokerId(2),
            cluster: ca.cluster(),
        };
        let invalid_spec = CertificateSpec {
            hosts: vec![name.to_string()],
            days: 1,
        };
        assert!(ca.issue(BROKER, &invalid_spec).is_err());
    }
}
