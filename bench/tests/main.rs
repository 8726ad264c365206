//! The integration tests, in one program so that they are compiled and linked once.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod application;
mod compare;
mod faults;
mod kafka;
mod limits;
mod loads;
mod synthetic;
