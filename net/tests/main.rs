//! The integration tests, in one program so that they are compiled and linked once.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod bind;
mod certificate;
mod echo;
mod garbage;
mod http;
mod limits;
mod peer_link;
mod peers;
mod port_change;
mod restart;
mod speed;
mod steering;
mod streams;
mod support;
