//! Tests the records visible to `read_committed` consumers across crashes, truncation, retention
//! and compaction.

use crate::support;

mod histories;
mod model;
mod reader;
mod scenarios;
mod world;
