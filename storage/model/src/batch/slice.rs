//! Presents some records of an uncompressed batch as a batch of their own, without copying them.

use std::ops::Range;

use super::{BATCH_HEADER_LEN, BatchHeader, Compression, Records};
use crate::Offset;

/// A batch that looks as if compaction had removed the other records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchSlice {
    /// The new header.
    pub header: [u8; BATCH_HEADER_LEN],
    /// The bytes of the original batch that follow the new header.
    pub records: Range<usize>,
}

impl BatchSlice {
    /// Selects the records at `offsets` of a batch whose CRC has been verified. Returns `None` if
    /// the batch is compressed or malformed, or has no such records.
    #[must_use]
    pub fn of(batch: &[u8], offsets: Range<Offset>) -> Option<Self> {
        let mut parsed = BatchHeader::parse(batch).ok()?;
        if parsed.compression != Compression::None {
            return None;
        }
        let mut all_records = Records::new(&parsed, &batch[BATCH_HEADER_LEN..]);
        let (mut records, mut count) = (BATCH_HEADER_LEN..BATCH_HEADER_LEN, 0);
        while let Some(record) = all_records.next().transpose().ok()?
            && record.offset < offsets.end
        {
            records.end = batch.len() - all_records.remaining_bytes().len();
            match record.offset < offsets.start {
                true => records.start = records.end,
                false => count += 1,
            }
        }
        (parsed.len, parsed.record_count) = (BATCH_HEADER_LEN + records.len(), count);
        let header = parsed.sealed_for(&batch[records.clone()]);
        (count > 0).then_some(Self { header, records })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BatchBuilder, BatchSpec, Decompressor, RecordBatch, Timestamp};

    #[test]
    fn a_slice_is_a_valid_batch_with_the_original_offsets() {
        let mut builder = BatchBuilder::new();
        for value in 0..5 {
            builder
                .append(None, Some(&[value]), [], Timestamp(7))
                .unwrap();
        }
        let batch = builder.build(&BatchSpec::default()).unwrap();
        for range in [0..1, 1..3, 4..5, 0..5] {
            let slice = BatchSlice::of(&batch, Offset(range.start)..Offset(range.end)).unwrap();
            let bytes = [&slice.header, &batch[slice.records]].concat();
            let mut scratch = Decompressor::new();
            let records = RecordBatch::check(&bytes)
                .unwrap()
                .records(&mut scratch, 999);
            let records = records.unwrap().map(Result::unwrap);
            let actual = records.map(|it| (it.offset.0, u64::from(it.value.unwrap()[0])));
            assert!(actual.eq(range.map(|it| (it, it))));
        }
        assert_eq!(BatchSlice::of(&batch, Offset(5)..Offset(9)), None);
    }
}
