//! Tests of the share state: single behaviours, the stored format, and the simulator.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod checker;
mod delivery;
mod format;
mod holes;
mod simulator;
