//! Tests the records visible to `read_committed` consumers across crashes, truncation, retention
//! and compaction.

mod histories;
mod model;
mod reader;
mod scenarios;
mod world;
