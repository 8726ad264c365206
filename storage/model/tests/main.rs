//! The integration tests, in one program so that they are compiled and linked once.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod compacted;
mod frame;
mod fuzz;
mod golden;
mod hostile;
mod oracle;
mod produce;
mod settings;
mod support;
mod transactions;
