//! Fuzz targets for the objects of tiered storage.
//!
//! A checksum would reject nearly every input, so each decoder runs twice: with the raw bytes, and
//! with the length and checksum corrected.

use millrace_model::{LogId, Offset, PartitionId, TopicId};
use millrace_tier::{Entry, Head, ObjectIndex, Seek, decode_page, document};

use super::super::Target;

/// The log of the seeds.
const LOG: LogId = LogId {
    topic: TopicId(*b"0123456789abcdef"),
    partition: PartitionId(7),
};

/// The first entry of this head is the object of [`INDEX`], and the second is [`PAGE`].
const HEAD: &[u8] = include_bytes!("seeds/tier.head");
const INDEX: &[u8] = include_bytes!("seeds/tier.index");
const PAGE: &[u8] = include_bytes!("seeds/tier.page");

/// Returns the targets of `millrace-tier`.
pub(super) fn targets() -> Vec<Target> {
    let json = [document::header(b"{}").as_bytes(), b"{}".as_slice()].concat();
    vec![
        Target::new("tier::head", head, vec![HEAD.to_vec()]),
        Target::new("tier::index", index, vec![INDEX.to_vec()]),
        Target::new("tier::page", page, vec![PAGE.to_vec()]),
        Target::new("tier::document", json_document, vec![json]),
    ]
}

fn head(input: &[u8]) {
    for bytes in raw_and_sealed(input) {
        if let Ok(head) = Head::decode(&bytes, LOG) {
            assert_eq!(Head::decode(&head.encode(), LOG).ok(), Some(head));
        }
    }
}

fn index(input: &[u8]) {
    let entry = seed_entry(0);
    for bytes in raw_and_sealed(input) {
        if let Ok(index) = ObjectIndex::decode(&bytes, LOG, &entry) {
            let span = index.span(Seek::Offset(Offset(6)), 100);
            assert!(span.is_some_and(|span| span.offsets.contains(&Offset(6))));
        }
    }
}

fn page(input: &[u8]) {
    let id = seed_entry(1).id;
    for bytes in raw_and_sealed(input) {
        if let Ok(entries) = decode_page(&bytes, LOG, id) {
            assert!(Seek::Offset(id.base).find_in(&entries).is_some());
        }
    }
}

fn json_document(input: &[u8]) {
    if let Ok(body) = document::body(input) {
        assert!(input.starts_with(document::header(body).as_bytes()));
    }
}

fn seed_entry(position: usize) -> Entry {
    let head = Head::decode(HEAD, LOG).expect("the seed is valid");
    head.entries[position]
}

fn raw_and_sealed(input: &[u8]) -> [Vec<u8>; 2] {
    let mut sealed = input.to_vec();
    if let Ok(len @ 12..) = u32::try_from(sealed.len()) {
        sealed[8..12].copy_from_slice(&len.to_le_bytes());
        let checksum = crc32c::crc32c_append(LOG.checksum_seed(), &sealed[8..]);
        sealed[4..8].copy_from_slice(&checksum.to_le_bytes());
    }
    [input.to_vec(), sealed]
}
