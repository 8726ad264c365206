//! A spill writes one new run, from the records in memory and from older runs. It works on a copy,
//! so delivery continues meanwhile.

use millrace_model::{Compression, Offset};

use crate::{Cursor, Page, Run, WaitingRecord};

/// A spill that still needs the pages of its source runs.
#[derive(Debug)]
pub struct Spill {
    pub(crate) records: Vec<WaitingRecord>,
    /// The spill includes the records in memory before this ticket.
    pub(crate) recent_end: Offset,
    pub(crate) sources: Vec<Run>,
    pub(crate) cursor: Cursor,
}

impl Spill {
    /// Adds a page of one of the [`Spill::sources`].
    pub fn add(&mut self, page: Page) {
        let waiting = page.filter(|record| !self.cursor.contains(record.key()));
        self.records.extend(waiting);
    }

    /// Returns the runs that the new run replaces.
    #[must_use]
    pub fn sources(&self) -> &[Run] {
        &self.sources
    }

    /// Sorts the records into pages of at most `page_bytes`, or of one record.
    #[must_use]
    pub fn sort(mut self, page_bytes: usize) -> SortedSpill {
        self.records.sort_by_key(WaitingRecord::key);
        let (mut starts, mut len) = (Vec::new(), page_bytes);
        for (at, record) in self.records.iter().enumerate() {
            if len + record.bytes().len() > page_bytes {
                starts.push(at);
                len = 0;
            }
            len += record.bytes().len();
        }
        let spill = self;
        SortedSpill { spill, starts }
    }
}

/// A spill that is ready to be written.
#[derive(Debug)]
pub struct SortedSpill {
    pub(crate) spill: Spill,
    /// The index of each page's first record.
    starts: Vec<usize>,
}

impl SortedSpill {
    /// Encodes the pages, which must be appended at consecutive offsets.
    pub fn pages(&self) -> impl Iterator<Item = Vec<u8>> {
        let records = &self.spill.records;
        let ends = self.starts.iter().skip(1).copied().chain([records.len()]);
        self.starts.iter().zip(ends).map(|(&start, end)| {
            Page::encode(
                &records[start..end],
                records.get(end).map(WaitingRecord::key),
            )
        })
    }

    /// Returns the codec for the pages: a fast one if the first record arrived compressed.
    #[must_use]
    pub fn codec(&self) -> Compression {
        match self.spill.records.first().map(WaitingRecord::codec) {
            None | Some(Compression::None) => Compression::None,
            Some(_) => Compression::Lz4,
        }
    }

    /// Returns the number of records.
    #[must_use]
    pub const fn record_count(&self) -> usize {
        self.spill.records.len()
    }

    /// Returns the part of the run that was not delivered while it was written.
    pub(crate) fn run(&self, first_page: Offset, cursor: &Cursor) -> Option<Run> {
        let records = &self.spill.records;
        let delivered = records.partition_point(|record| cursor.contains(record.key()));
        let rest = &records[delivered..];
        let head = rest.first()?.key();
        let page = self.starts.partition_point(|start| *start <= delivered) - 1;
        let to_u32 = |n: usize| u32::try_from(n).expect("a run is far below 4 GiB");
        Some(Run {
            head,
            page: first_page.plus(page as u64),
            end: first_page.plus(self.starts.len() as u64),
            records: to_u32(rest.len()),
            bytes: to_u32(rest.iter().map(|record| record.bytes().len()).sum()),
        })
    }
}
