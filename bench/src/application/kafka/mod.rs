//! Application clients for the Kafka protocol. Their requests resemble those of the Java client.

mod accumulator;
mod fetcher;
mod group;
mod identity;
mod producer;

pub(super) use group::consume;
pub(super) use producer::Producer;
