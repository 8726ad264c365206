//! The transaction coordinator: which producer owns a transactional id, which partitions its
//! transaction includes, and how the transaction ends in all of them.
//!
//! One [`Coordinator`] serves the ids of one partition of `__transaction_state`. It is a state
//! machine without I/O: [`Coordinator::handle`] takes the time, the partition leaders and one
//! [`Input`], and fills a caller-owned list of [`Effect`]s. The caller (`millrace-engine`) owns the
//! log. It executes each [`Effect::Append`], reports when the write is durable, and replays the log
//! into a new coordinator when it becomes the leader.
//!
//! **Invariant:** the durable state is a function of the log's records, in order.
//! **Invariant:** a transition's responses and markers are sent only after its record is durable.
//! The in-memory state may be ahead of the log, but a coordinator is discarded after a failed write
//! and its successor loads the durable state, so no transition stays pending.
//! **Invariant:** a transaction in PrepareCommit or PrepareAbort completes with that outcome, under
//! any coordinator.
//! **Invariant:** a producer id and epoch are issued to only one producer, except when a request
//! whose response was lost is retried.
//!
//! Both flows are supported concurrently, and each request indicates its own ([`Flow`]):
//!
//! | | TV1 | TV2 |
//! | --- | --- | --- |
//! | adding a partition | the client adds it, and the leader verifies that | the leader adds it |
//! | the epoch after a transaction | unchanged | bumped |
//!
//! Modules:
//!
//! - `coordinator` routes an input to its id and emits the results.
//! - `transaction` holds the state of one id and its transition rules.
//! - `markers` sends transaction markers to partition leaders until all are written.
//! - `responses` holds responses until their writes are durable, `held` holds requests until a
//!   transaction completes, and `timers` tracks deadlines.
//! - [`record`] defines the log format, and [`codes`] the error codes for each client version.
//!
//! **Limits:** the number of ids, the length of names, and the partitions of a transaction, whose
//! record must fit in a batch. One timer serves all ids.
//!
//! This crate does not place ids on brokers, check that topics exist or that clients are
//! authorized, track open transactions in partition logs, or encode the Kafka protocol.

pub mod codes;
mod coordinator;
mod effect;
pub mod fuzz;
mod held;
mod list;
mod markers;
mod partitions;
pub mod planted;
mod producer;
pub mod record;
mod request;
mod response;
mod responses;
mod settings;
mod state;
mod timers;
mod transaction;

pub use coordinator::Coordinator;
pub use effect::{Effect, Input, Leader, Leaders, Marker, MarkerId};
pub use list::ListFilter;
pub use millrace_model::TransactionFlow as Flow;
pub use millrace_model::coordinator::{Record, RecordError, Ticket, WriteId};
pub use partitions::Partitions;
pub use producer::Producer;
pub use record::{TransactionRecord, TransactionValue};
pub use request::{AddPartitions, EndTransaction, InitProducer, Request};
pub use response::{DescribedTransaction, ListedTransaction, Response};
pub use settings::{TransactionSettings, TransactionVersion};
pub use state::{Outcome, TransactionState};
