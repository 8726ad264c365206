//! A batch for the visible log.

use millrace_model::batch::BuildError;
use millrace_model::delay_headers::{CURSOR, TICKET};
use millrace_model::{BatchBuilder, BatchSpec, Compression, Header, Record};

use crate::{Cursor, FormatError, WaitingRecord};

/// Due records, and the cursor that includes them. Both are stored in one batch, so a crash or a
/// truncation keeps both or neither.
#[derive(Debug)]
pub struct Delivery {
    /// Never empty.
    pub(crate) records: Vec<WaitingRecord>,
    pub(crate) cursor: Cursor,
}

impl Delivery {
    /// The bytes that a record must leave free for its ticket and its cursor. Only repeated backward
    /// jumps of the clock make a cursor longer than this allows.
    pub const HEADERS_LEN: usize = 192;

    /// Returns the records.
    #[must_use]
    pub fn records(&self) -> &[WaitingRecord] {
        &self.records
    }

    /// Returns the codec that the producer of the first record used.
    #[must_use]
    pub fn codec(&self) -> Compression {
        self.records[0].codec()
    }

    /// Builds the record batch.
    ///
    /// # Errors
    /// [`BuildError`] if compression fails.
    pub fn build(&self, spec: &BatchSpec) -> Result<Vec<u8>, BuildError> {
        let (mut builder, cursor) = (BatchBuilder::new(), self.cursor.to_string());
        for (at, record) in self.records.iter().enumerate() {
            let ticket = record.key().ticket.to_string();
            let mut content = record.content().expect("the record was validated");
            content.headers.push(header(TICKET, &ticket));
            if at + 1 == self.records.len() {
                content.headers.push(header(CURSOR, &cursor));
            }
            let headers = content.headers.iter().copied();
            builder.append(content.key, content.value, headers, content.timestamp)?;
        }
        builder.build(spec)
    }

    /// Returns the cursor of a record of the visible log, if it has one.
    ///
    /// # Errors
    /// [`FormatError`].
    pub fn cursor_of(record: &Record<'_>) -> Result<Option<Cursor>, FormatError> {
        let header = record.headers().find(|it| it.key == CURSOR.as_bytes());
        header
            .and_then(|it| it.value)
            .map(Cursor::parse)
            .transpose()
    }
}

const fn header<'a>(key: &'a str, value: &'a str) -> Header<'a> {
    Header {
        key: key.as_bytes(),
        value: Some(value.as_bytes()),
    }
}
