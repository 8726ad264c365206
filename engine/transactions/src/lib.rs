//! Transactions: who may write under a transactional id, which partitions its transaction has, and how it ends in all
//! of them.
//!
//! One [`Coordinator`] serves the ids of one partition of `__transaction_state`. It is a machine without I/O:
//! [`Coordinator::handle`] takes the time, the leaders of partitions and one [`Input`], and fills a caller-owned list
//! of [`Effect`]s. The shell (`millrace-engine`) owns the log: it appends what [`Effect::Append`] says, tells the
//! machine when that is durable, and replays the log into a new machine when it begins to lead.
//!
//! **Invariant:** the durable state is a function of the records in the log, in order.
//! **Invariant:** what a transition promises, an answer or a marker, leaves when its record is durable. What is held
//! here may be ahead of the log; a machine one of whose writes failed is thrown away, and its successor knows what is
//! durable, so no transition stays pending behind a failed write.
//! **Invariant:** a transaction that has begun to end (PrepareCommit, PrepareAbort) ends that way, whoever
//! coordinates.
//! **Invariant:** a producer id and epoch are given to one producer only, but for the repeat of a request whose
//! answer was lost.
//!
//! Both flows are served side by side, and the request says which one it is of ([`Flow`]):
//!
//! | | TV1 | TV2 |
//! | --- | --- | --- |
//! | a partition joins | the client adds it, and its leader verifies that | its leader adds it |
//! | the epoch after a transaction | the same | the next |
//!
//! How it is laid out:
//!
//! - `coordinator` routes an input to its id and carries out what that leaves.
//! - `transaction` is what is known of one id, and every rule of what may follow on what.
//! - `markers` sends the ends of transactions to the leaders of their partitions until all have them.
//! - `answers` knows who waits for which write, `held` who waits for the end of a transaction, `timers` what is due.
//! - [`record`] is the format of the log, [`codes`] what clients of each version are told.
//!
//! **Limits:** ids, bytes of names, and partitions of a transaction, whose record has to fit in a batch. One timer
//! serves all ids.
//!
//! Absent here: which broker coordinates an id, whether a topic exists and a client may write to it, the log of a
//! partition with its open transactions, and the Kafka protocol's bytes.

mod answers;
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
