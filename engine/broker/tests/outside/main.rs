//! Tests broker processes that depend on something outside: a token issuer, or peers that are
//! configured as in a Kafka deployment.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cluster;
mod issuer;
mod properties;
