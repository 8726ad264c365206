//! The decisions of mirroring. This crate is pure: it does no I/O and reads no clock.
//!
//! | file | decides |
//! | --- | --- |
//! | `cursor` | what a partition fetches and appends, and when it must stop |
//! | `batches` | whether batches are valid, and whether two logs agree |
//! | `session` | the incremental Fetch requests to one broker (KIP-227) |
//! | `append_time` | the time from which a copied batch's producer expires |
//! | `selection`, `settings` | which topics, groups and settings are copied |
//! | `probe` | the names that show whether a source hides what is selected |
//!
//! **Invariant:** no decision removes a local record, except below the source's log start offset.

mod append_time;
mod batches;
mod cursor;
mod probe;
mod selection;
mod session;
mod settings;

pub use append_time::{Progress, append_time};
pub use batches::{Comparison, compare, empty_batch, split};
pub use cursor::{Cursor, Fault, LocalLog, Plan, SourceOffsets, Step};
pub use probe::Probe;
pub use selection::{Pattern, exclusion_reason};
pub use session::{FetchPosition, FetchSession, SourcePartition};
pub use settings::SourceSettings;
