//! The state from which a new leader loads its schedule.

use bytes::{Buf, BufMut};
use millrace_model::Offset;

use crate::{Cursor, FormatError, Key, Run, VERSION, check_version};

/// A snapshot of a schedule. Every undelivered record is either in one of the runs, or in the
/// waiting log at or after `replay_from`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    /// The end of the visible log that `cursor` describes. Earlier records may be deleted.
    pub visible_end: Offset,
    /// The first offset of the waiting log that is still needed.
    pub replay_from: Offset,
    /// The runs with undelivered records.
    pub runs: Vec<Run>,
    /// The delivered records.
    pub cursor: Cursor,
}

impl Checkpoint {
    /// The record key of a checkpoint in the schedule log.
    pub const KEY: &[u8] = b"checkpoint";

    /// Parses a stored checkpoint.
    ///
    /// # Errors
    /// [`FormatError`].
    pub fn decode(mut bytes: &[u8]) -> Result<Self, FormatError> {
        check_version(bytes.try_get_u16()?)?;
        let visible_end = Offset(bytes.try_get_u64()?);
        let replay_from = Offset(bytes.try_get_u64()?);
        let mut runs = Vec::new();
        for _ in 0..bytes.try_get_u32()? {
            runs.push(Run {
                head: Key::read(&mut bytes)?,
                page: Offset(bytes.try_get_u64()?),
                end: Offset(bytes.try_get_u64()?),
                records: bytes.try_get_u32()?,
                bytes: bytes.try_get_u32()?,
            });
        }
        Ok(Self {
            visible_end,
            replay_from,
            runs,
            cursor: Cursor::parse(bytes)?,
        })
    }

    /// Forgets the tickets from `end` on, which an unclean election has given to other records.
    pub fn truncate(&mut self, end: Offset) {
        self.replay_from = self.replay_from.min(end);
        let cursor = std::mem::take(&mut self.cursor);
        self.cursor.merge(&cursor, end);
    }

    /// Encodes the checkpoint.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u16(VERSION);
        out.put_u64(self.visible_end.0);
        out.put_u64(self.replay_from.0);
        out.put_u32(u32::try_from(self.runs.len()).expect("small runs are merged"));
        for run in &self.runs {
            run.head.write(&mut out);
            out.put_u64(run.page.0);
            out.put_u64(run.end.0);
            out.put_u32(run.records);
            out.put_u32(run.bytes);
        }
        out.put_slice(self.cursor.to_string().as_bytes());
        out
    }

    /// Returns the first page of the schedule log that is still needed.
    #[must_use]
    pub fn first_page(&self) -> Option<Offset> {
        self.runs.iter().map(|run| run.page).min()
    }
}
