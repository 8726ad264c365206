//! The number of requests, and the size of the head.

use futures_lite::future::block_on;
use millrace_model::Offset;
use millrace_tier::Writer;
use millrace_tier::memory::{Faults, MemoryBucket};

use crate::support::{NOW, claim, filled, object};

/// Each small object stands for one of 16 MiB, and gets a commit of its own that also expires one.
#[test]
fn a_tebibyte_costs_less_than_seventy_cents() {
    const OBJECTS: u64 = 2_048;
    const RETAINED: u64 = 1_000;
    let bucket = MemoryBucket::new(0);
    let mut writer = block_on(Writer::claim(&bucket, claim(1), NOW)).unwrap();
    for n in 0..OBJECTS {
        block_on(writer.append(&bucket, object(2 * n..2 * n + 2))).unwrap();
        block_on(writer.trim(&bucket, Offset(2 * n.saturating_sub(RETAINED)))).unwrap();
        block_on(writer.empty_trash(&bucket, NOW)).unwrap();
        block_on(writer.commit(&bucket, NOW)).unwrap();
        assert!(writer.head().entries.len() < 800);
    }
    let requests = bucket.requests();
    let dollars = (requests.puts + requests.lists) as f64 * 5e-6 + requests.gets as f64 * 4e-7;
    let per_tebibyte = dollars * (65_536 / OBJECTS) as f64;
    eprintln!("${per_tebibyte:.3} per TiB: {requests:?}");
    assert!(per_tebibyte < 0.70);
}

#[test]
fn an_idle_writer_makes_no_request() {
    let (bucket, mut writer) = filled(40);
    let before = bucket.requests();
    block_on(writer.trim(&bucket, Offset::ZERO)).unwrap();
    block_on(writer.empty_trash(&bucket, NOW)).unwrap();
    block_on(writer.commit(&bucket, NOW)).unwrap();
    assert_eq!(bucket.requests(), before);
}

#[test]
fn an_outage_does_not_grow_the_head_without_bound() {
    let (bucket, mut writer) = filled(0);
    bucket.set_faults(Faults {
        is_unavailable: true,
        ..Faults::default()
    });
    for _ in 0..1_000 {
        block_on(writer.append(&bucket, object(0..2))).unwrap_err();
    }
    assert!(writer.draft().encode().len() < 10_000);
}
