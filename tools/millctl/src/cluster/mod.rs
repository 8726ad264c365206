//! Broker certificates ([`certificates`]), and the directories ([`local`]) and processes
//! ([`process`]) of local clusters.

pub mod certificates;
pub mod local;
pub mod process;
