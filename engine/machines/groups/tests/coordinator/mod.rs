//! Tests of the group coordinator that replay its log.

mod log;
mod model;
mod scripts;
mod share;
mod transactions;
