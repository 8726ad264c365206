//! Tests Streams groups through the coordinator's public interface.

mod assignment;
mod membership;
mod records;
mod rig;
mod topics;
