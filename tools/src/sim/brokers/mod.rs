//! The simulator of whole brokers: the shards that ship, with their sessions, replicas, coordinators and controllers, as processes of one
//! world in virtual time, each history following from its seed.
//!
//! There are four kinds of histories, which differ in what clients do: see [`Load`].
//!
//! A history begins with three brokers of one or more shards. Clients that speak the bytes of Kafka's protocol produce, consume and
//! commit, while a [`nemesis`] kills, pauses and cuts off brokers, lets machines lose their power, and disturbs network and disks. Then all
//! is made well, and within a bound of virtual time every client must have ended its work.
//!
//! In a [`cluster`] that people change there are more brokers, an [`operator`], clients of the [`native`] protocol and members of
//! [`groups`]; logs rot, and clocks are set. Each such history has a [`climate`] of its own, and in some of them faults wait in [`ambush`].
//!
//! The checker ([`ledger`]) knows what clients were told and nothing of the product. It holds that
//! - a record that was acknowledged stands for ever where it was said to stand;
//! - there is one record at an offset for ever, whoever reads it, and whenever;
//! - of an idempotent producer no record stands twice, none is missing before another one, and none is out of order;
//! - an offset that a group committed stays until a later commit;
//! - a leader has what was acknowledged before its epoch, and says so when it is asked for the end;
//! - of transactions readers see all or nothing, and so do groups: see [`transactions`];
//! - whoever may be elected has all that is committed: see [`heirs`], the only checker that looks into brokers;
//! - while all is well nothing is refused ([`calm`]), and a topic that is deleted leaves nobody waiting and no files ([`passing`]);
//! - brokers agree about who leads what, and about the metadata: see [`told`];
//! - no two members of a group read the same partition, and a cluster that is left alone becomes what people wanted: see [`quorum`];
//! - whoever asks is answered as long as its connection is whole, and in the end every replica is in sync again;
//! - brokers that nobody uses any more are silent: see [`silence`]. So far this is asked in a cluster that people change.
//!
//! A history of [`stalls`] has one lasting fault instead, and checks how long producers wait.
//!
//! Not here: QUIC itself, TLS, and the system's files and sockets.

mod absence;
mod ambush;
mod calm;
mod client;
mod climate;
mod cluster;
mod committer;
mod consumer;
mod coordinator;
mod faults;
mod fetched;
mod groups;
mod heirs;
mod history;
mod identities;
mod ledger;
mod machine;
mod native;
mod nemesis;
mod operator;
mod passing;
mod producer;
mod quorum;
mod replicas;
mod rot;
mod sending;
mod setting;
mod silence;
mod stalls;
mod steady_transactions;
mod told;
mod total;
mod transactions;
mod transactor;
mod watcher;

pub use faults::{Fault, Faults};
pub use history::{Load, Summary, run_history};
pub use total::{Total, run_many};
