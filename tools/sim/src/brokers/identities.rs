//! The peer certificates of simulated brokers. The simulation does not encrypt, but each broker
//! still needs a certificate.

use std::path::Path;
use std::sync::OnceLock;

use millctl::cluster::certificates::{CertificateAuthority, CertificateSpec};
use millrace_model::{BrokerId, ClusterId};
use millrace_net::{PeerFiles, PeerIdentity};

/// The maximum number of brokers.
pub(super) const MAX_BROKERS: u32 = 6;

/// The cluster id of all histories.
pub(super) const CLUSTER: ClusterId = ClusterId([7; 16]);

/// The cluster id of a mirror's source.
pub(super) const SOURCE: ClusterId = ClusterId([8; 16]);

/// Returns a broker's identity. Identities are generated once per process.
pub(super) fn for_broker(cluster: ClusterId, broker: BrokerId) -> PeerIdentity {
    static IDENTITIES: [OnceLock<Vec<PeerIdentity>>; 2] = [const { OnceLock::new() }; 2];
    let index = usize::from(cluster == SOURCE);
    let identities = IDENTITIES[index].get_or_init(|| {
        let name = format!("millrace-sim-{}-{index}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        let created = create(&dir, cluster);
        // A failure leaves only a few kilobytes in the temporary directory.
        let _ = std::fs::remove_dir_all(&dir);
        created
    });
    identities[broker.0 as usize - 1].clone()
}

fn create(dir: &Path, cluster: ClusterId) -> Vec<PeerIdentity> {
    let ca = CertificateAuthority::open(dir, Some(cluster))
        .expect("the CA can be created in the temporary directory");
    let spec = CertificateSpec {
        hosts: Vec::new(),
        days: 30,
    };
    let identity = |id| {
        let broker = ca
            .issue(BrokerId(id), &spec)
            .expect("a certificate can be created next to the CA");
        let ca = ca.file();
        let files = PeerFiles {
            certificate: &broker.certificate,
            key: &broker.key,
            ca: &ca,
        };
        PeerIdentity::from_files(files, broker.name).expect("the new certificates are valid")
    };
    (1..=MAX_BROKERS).map(identity).collect()
}
