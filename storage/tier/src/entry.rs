//! Entries, which describe objects, and pages, which hold the entries that the head has no room for.

use bytes::{BufMut, Bytes};
use millrace_model::{LogId, Offset, Timestamp};

use crate::codec::{FieldReader, ensure, put_list, seal};
use crate::{FormatError, keys};

const PAGE_MAGIC: [u8; 4] = *b"MRG1";

/// Bounds the recursion through pages. Even pages of two entries never reach it.
const MAX_LEVEL: u32 = 64;

/// Identifies a data object or page of a partition. An ID is never used for other bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectId {
    /// The first offset.
    pub base: Offset,
    /// The term of the writer that created the object.
    pub term: u32,
    /// The object's number within that term.
    pub number: u32,
    /// 0 for a data object. A page lists objects of the level below its own.
    pub level: u32,
}

impl ObjectId {
    /// Returns the object's key.
    #[must_use]
    pub fn key(&self, log: LogId) -> String {
        format!("{}/{}", keys::partition_directory(log), self.name())
    }

    fn name(&self) -> String {
        let kind = if self.level == 0 { "data" } else { "page" };
        format!("{:020}-{}-{}.{kind}", self.base, self.term, self.number)
    }

    /// Parses the last part of a key. Names have no level, so every page gets level 1.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        let mut parts = name.split(['-', '.']);
        let id = Self {
            base: parts.next()?.parse().ok()?,
            term: parts.next()?.parse().ok()?,
            number: parts.next()?.parse().ok()?,
            level: u32::from(parts.next()? == "page"),
        };
        (id.name() == name).then_some(id)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.base.0);
        out.put_u32_le(self.term);
        out.put_u32_le(self.number);
        out.put_u32_le(self.level);
    }

    pub(crate) fn read(fields: &mut FieldReader<'_>) -> Result<Self, FormatError> {
        let id = Self {
            base: fields.offset()?,
            term: fields.u32()?,
            number: fields.u32()?,
            level: fields.u32()?,
        };
        ensure(id.level <= MAX_LEVEL, "pages are nested too deeply")?;
        Ok(id)
    }
}

/// Describes a data object, or all data objects below a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The object.
    pub id: ObjectId,
    /// The position of the first frame in a data object. 0 for a page.
    pub index_len: u32,
    /// The offset after the last record.
    pub end: Offset,
    /// The size of the data objects, including their indexes.
    pub bytes: u64,
    /// The largest record timestamp.
    pub max_timestamp: Timestamp,
    /// The time from which retention counts: the largest timestamp, or else the last append time.
    pub newest_timestamp: Timestamp,
    /// The append time of the first frame.
    pub first_appended: Timestamp,
}

impl Entry {
    /// The first offset.
    #[must_use]
    pub const fn base(&self) -> Offset {
        self.id.base
    }

    /// Whether the object is a page.
    #[must_use]
    pub const fn is_page(&self) -> bool {
        self.id.level > 0
    }

    /// Returns the object's key.
    #[must_use]
    pub fn key(&self, log: LogId) -> String {
        self.id.key(log)
    }

    /// Returns the entry of the page `id`, which lists at least one child.
    pub(crate) fn of_page(id: ObjectId, children: &[Self]) -> Self {
        let first = Self {
            id,
            index_len: 0,
            ..children[0]
        };
        children[1..].iter().fold(first, |page, child| Self {
            end: child.end,
            bytes: page.bytes + child.bytes,
            max_timestamp: page.max_timestamp.max(child.max_timestamp),
            newest_timestamp: page.newest_timestamp.max(child.newest_timestamp),
            ..page
        })
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        out.put_u32_le(self.index_len);
        out.put_u64_le(self.end.0);
        out.put_u64_le(self.bytes);
        out.put_i64_le(self.max_timestamp.0);
        out.put_i64_le(self.newest_timestamp.0);
        out.put_i64_le(self.first_appended.0);
    }

    /// Reads a list of consecutive entries.
    pub(crate) fn read_list(fields: &mut FieldReader<'_>) -> Result<Vec<Self>, FormatError> {
        let entries = fields.list(Self::read)?;
        ensure(
            are_consecutive(&entries),
            "its entries have a gap or an overlap",
        )?;
        let bytes = entries
            .iter()
            .try_fold(0_i64, |sum, entry| sum.checked_add_unsigned(entry.bytes));
        ensure(bytes.is_some(), "its entries are too large")?;
        Ok(entries)
    }

    fn read(fields: &mut FieldReader<'_>) -> Result<Self, FormatError> {
        let entry = Self {
            id: ObjectId::read(fields)?,
            index_len: fields.u32()?,
            end: fields.offset()?,
            bytes: fields.u64()?,
            max_timestamp: fields.time()?,
            newest_timestamp: fields.time()?,
            first_appended: fields.time()?,
        };
        let has_frames = entry.base() < entry.end && u64::from(entry.index_len) < entry.bytes;
        ensure(has_frames, "an entry is empty")?;
        Ok(entry)
    }
}

pub(crate) fn are_consecutive(entries: &[Entry]) -> bool {
    entries.windows(2).all(|pair| pair[0].end == pair[1].base())
}

/// The target of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seek {
    /// The range that contains this offset.
    Offset(Offset),
    /// The first range that ends after `from` and has a timestamp of at least `time`. If that
    /// timestamp is only below `from`, the caller continues from the end of the range.
    Time {
        /// The lowest matching timestamp.
        time: Timestamp,
        /// The lowest matching offset.
        from: Offset,
    },
}

impl Seek {
    /// Returns the matching entry of a head or page, which may itself be a page.
    #[must_use]
    pub fn find_in(self, entries: &[Entry]) -> Option<&Entry> {
        let rest = &entries[entries.partition_point(|entry| entry.end <= self.start())..];
        rest.iter()
            .find(|entry| self.accepts(entry.base(), entry.max_timestamp))
    }

    pub(crate) const fn start(self) -> Offset {
        let (Self::Offset(from) | Self::Time { from, .. }) = self;
        from
    }

    /// Whether a range that ends after [`Self::start`] matches.
    pub(crate) fn accepts(self, base: Offset, max_timestamp: Timestamp) -> bool {
        match self {
            Self::Offset(offset) => base <= offset,
            Self::Time { time, .. } => max_timestamp >= time,
        }
    }
}

pub(crate) fn encode_page(log: LogId, id: ObjectId, entries: &[Entry]) -> Bytes {
    seal(PAGE_MAGIC, log, |out| {
        id.put(out);
        put_list(out, entries, Entry::put);
    })
}

/// Returns the entries of a page.
///
/// # Errors
/// [`FormatError`] if the bytes are not the page `id` of this log.
pub fn decode_page(bytes: &[u8], log: LogId, id: ObjectId) -> Result<Vec<Entry>, FormatError> {
    let mut fields = FieldReader::open(bytes, PAGE_MAGIC, log)?;
    ensure(ObjectId::read(&mut fields)? == id, "it is another page")?;
    let entries = Entry::read_list(&mut fields)?;
    fields.finish()?;
    ensure(
        entries.first().map(Entry::base) == Some(id.base),
        "it starts at another offset",
    )?;
    let are_children = entries.iter().all(|entry| entry.id.level + 1 == id.level);
    ensure(are_children, "an entry has the wrong level")?;
    Ok(entries)
}
