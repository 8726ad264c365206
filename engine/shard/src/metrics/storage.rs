//! Metrics of the data directories and of tiered storage, which are computed at scrape time.

use millrace_latency::storage::{DirectoryEntry, StorageDocument, StoreEntry, TieringTotals};

use super::Unit::{Bytes, Count, Seconds};
use super::exposition::Kind::{Counter, Gauge};
use super::exposition::{Page, escaped};

pub(super) fn render(page: &mut Page, storage: &StorageDocument) {
    directories(page, &storage.directories);
    let help = "Replicas that are moving between the data directories of this broker.";
    page.family("directory_moves", Gauge, Count, help)
        .value(storage.moving);
    if !storage.stores.is_empty() {
        stores(page, &storage.stores);
    }
    let failing = storage.stores.iter().filter(|it| it.failure.is_some());
    let help = "Object stores that are failing or were refused.";
    page.family("remote_failing_stores", Gauge, Count, help)
        .value(failing.count());
    backlog(page, &storage.tiering);
    reads(page, &storage.tiering);
}

fn directories(page: &mut Page, directories: &[DirectoryEntry]) {
    let mut gauge = |name, unit, help, value: fn(&DirectoryEntry) -> Option<u64>| {
        let mut family = page.family(name, Gauge, unit, help);
        for (it, value) in directories.iter().filter_map(|it| Some((it, value(it)?))) {
            family.sample(format_args!("directory=\"{}\"", escaped(&it.path)), value);
        }
    };
    let help = "Size of a data directory's file system.";
    gauge("directory_size", Bytes, help, |it| it.total_bytes);
    let help = "Space in a data directory that is available to the broker.";
    gauge("directory_free", Bytes, help, |it| it.usable_bytes);
    let help = "Size of the open logs in a data directory.";
    gauge("directory_log", Bytes, help, |it| Some(it.log_bytes));
    let help = "Whether a data directory is cordoned (1) or not (0).";
    gauge("directory_cordoned", Count, help, |it| {
        Some(it.cordoned.into())
    });
    let help = "Whether a data directory is in this state (1) or not (0).";
    let mut family = page.family("directory_state", Gauge, Count, help);
    for it in directories {
        let path = escaped(&it.path);
        for state in DirectoryEntry::STATES {
            let labels = format_args!("directory=\"{path}\",state=\"{state}\"");
            family.sample(labels, u8::from(it.state == state));
        }
    }
}

fn stores(page: &mut Page, stores: &[StoreEntry]) {
    let labels =
        |it: &StoreEntry| format!("source=\"{}\"", escaped(it.source.as_deref().unwrap_or("")));
    let help = "Requests to an object store. The source is empty for the broker's own store.";
    let mut family = page.family("remote_requests", Counter, Count, help);
    for it in stores {
        let counts = [
            ("put", it.puts),
            ("get", it.gets),
            ("list", it.lists),
            ("delete", it.deletes),
        ];
        for (operation, count) in counts {
            family.sample(
                format_args!("{},operation=\"{operation}\"", labels(it)),
                count,
            );
        }
    }
    let mut per_store = |name, unit, help, value: fn(&StoreEntry) -> u64| {
        let mut family = page.family(name, Counter, unit, help);
        for it in stores {
            family.sample(format_args!("{}", labels(it)), value(it));
        }
    };
    let help = "Requests to an object store that failed.";
    per_store("remote_errors", Count, help, |it| it.errors);
    let help = "Requests that an object store throttled.";
    per_store("remote_throttled", Count, help, |it| it.throttled);
    let help = "Bytes written to an object store.";
    per_store("remote_write", Bytes, help, |it| it.written_bytes);
    let help = "Bytes read from an object store.";
    per_store("remote_read", Bytes, help, |it| it.read_bytes);
}

fn backlog(page: &mut Page, totals: &TieringTotals) {
    let mut gauge =
        |name, unit, help, value: u64| page.family(name, Gauge, unit, help).value(value);
    let help = "Size in the object store of the open partitions that this broker leads.";
    gauge("remote_log", Bytes, help, totals.remote_bytes);
    let help = "Size of the records that this broker has yet to upload.";
    gauge("remote_backlog", Bytes, help, totals.backlog_bytes);
    let help = "Age of the oldest record that this broker has yet to upload.";
    gauge(
        "remote_backlog_age",
        Seconds,
        help,
        totals.backlog_age_ms / 1000,
    );
    let help = "Partitions whose uploads fail or are overdue.";
    gauge(
        "remote_stalled_partitions",
        Count,
        help,
        totals.stalled_partitions,
    );
    let help = "Partitions that refuse appends until uploads free disk space.";
    gauge(
        "remote_refusing_partitions",
        Count,
        help,
        totals.refusing_partitions,
    );
    let help = "Whether metadata backups or purges of deleted topics fail (1) or not (0).";
    gauge(
        "remote_backup_failing",
        Count,
        help,
        totals.backup_failure.is_some().into(),
    );
}

fn reads(page: &mut Page, totals: &TieringTotals) {
    let help = "Partitions whose reads from an object store fail.";
    page.family("remote_unreadable_partitions", Gauge, Count, help)
        .value(totals.unreadable_partitions);
    let help = "Memory in use by records that were read from an object store.";
    page.family("remote_cache", Gauge, Bytes, help)
        .value(totals.cache_bytes);
    let help = "Reads of remote records that were served from memory.";
    page.family("remote_cache_hits", Counter, Count, help)
        .value(totals.cache_hits);
    let help = "Reads that had to wait for an object store.";
    page.family("remote_cache_misses", Counter, Count, help)
        .value(totals.cache_misses);
}
