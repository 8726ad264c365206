//! A broker's report in which every metric has a sample.

use std::time::Duration;

use millrace_engine::metrics::{
    BrokerReport, BrokersInState, CertificateValidity, ClusterReport, FileSystemReport, MemberLag,
    MetadataReport, ProcessReport, Usage,
};
use millrace_latency::storage::{DirectoryEntry, StorageDocument, StoreEntry};

pub(crate) fn broker() -> BrokerReport {
    BrokerReport {
        io: "uring".to_owned(),
        is_ready: true,
        cluster: Some(ClusterReport {
            brokers: vec![BrokersInState {
                state: "fenced",
                brokers: 1,
            }],
            partitions: 12,
            leaderless: 2,
            under_replicated: 5,
            under_min_in_sync: 3,
            reassigning: 1,
            led_locally: 4,
            disk_fault: Some(millrace_replication::cluster::DiskFault::Slow),
        }),
        metadata: Some(MetadataReport {
            leader: None,
            term: 7,
            lag: 9,
            members: vec![MemberLag { broker: 2, lag: 8 }],
            ..MetadataReport::default()
        }),
        file_system: Some(FileSystemReport {
            size: 1 << 40,
            free: 1 << 30,
        }),
        storage: Some(StorageDocument {
            directories: vec![DirectoryEntry {
                path: "/data".to_owned(),
                total_bytes: Some(1 << 40),
                usable_bytes: Some(1 << 30),
                ..DirectoryEntry::default()
            }],
            stores: vec![StoreEntry::default()],
            ..StorageDocument::default()
        }),
        certificates: vec![CertificateValidity {
            certificate: "server".to_owned(),
            seconds: -5,
        }],
        lost_audit_events: Some(3),
        process: ProcessReport {
            cpu_time: Duration::from_millis(1_500),
            open_files: Some(17),
            open_files_limit: u64::MAX,
            usage: Some(Usage {
                resident: 1 << 20,
                address_space: 1 << 21,
                threads: 3,
                start_time: 1_766_292_000.25,
            }),
        },
    }
}
