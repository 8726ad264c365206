//! Broker settings, grouped by subject.

mod cluster;
mod groups;
mod implemented;
mod network;
mod remote;
mod security;
mod storage;

use super::Family;

/// All families of broker settings.
pub(super) const FAMILIES: &[&[Family]] = &[
    cluster::FAMILIES,
    groups::FAMILIES,
    super::share::BROKER,
    network::FAMILIES,
    implemented::FAMILIES,
    remote::FAMILIES,
    security::FAMILIES,
    storage::FAMILIES,
];
