//! Tests the records visible to `read_committed` consumers across crashes, truncation, retention
//! and compaction.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod support;

mod transactions {
    mod histories;
    mod model;
    mod reader;
    mod scenarios;
    mod world;
}
