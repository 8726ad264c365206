//! Share groups (KIP-932).

mod settings;

pub use settings::{OffsetReset, ShareSettings};
