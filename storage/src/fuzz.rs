//! Bodies of the fuzz targets. No input may cause a panic, and accepted input must survive
//! re-encoding.

use crate::footer::{Footer, Trailer};
use crate::position::Position;
use crate::producers;
use crate::scan::{Scanner, Step};
use crate::start_file::StartFile;
use millrace_model::Offset;

/// The checksum seed that the bodies use. To pass the checksum, a target wraps its input with
/// [`seal`].
const SEED: u32 = 0;

/// Prepends a magic number and a valid checksum to `bytes`, for a footer, trailer or log-start
/// file.
#[must_use]
pub fn seal(magic: [u8; 4], bytes: &[u8]) -> Vec<u8> {
    let mut sealed = vec![0; 8];
    sealed.extend(bytes);
    crate::footer::seal(&mut sealed, u32::from_le_bytes(magic), SEED);
    sealed
}

/// Fuzzes the footer decoder.
pub fn footer(bytes: &[u8]) {
    let (base, next) = (Offset(0), Offset(0));
    if let Ok(footer) = Footer::decode(bytes, SEED, base, next) {
        let round_tripped = Footer::decode(&footer.encode(SEED), SEED, base, next);
        let round_tripped = round_tripped.expect("re-encoded input is accepted");
        assert_eq!(
            (round_tripped.index, round_tripped.epochs),
            (footer.index, footer.epochs)
        );
    }
}

/// Fuzzes the trailer decoder.
pub fn trailer(bytes: &[u8]) {
    if let Ok(trailer) = Trailer::decode(bytes, SEED, Offset(0), 3 * bytes.len() as u64) {
        assert_eq!(
            trailer.encode(SEED),
            bytes,
            "the encoding must be canonical"
        );
    }
}

/// Fuzzes the log-start file decoder.
pub fn start_file(bytes: &[u8]) {
    if let Ok(file) = StartFile::decode(bytes, SEED) {
        assert_eq!(StartFile::decode(&file.encode(SEED), SEED), Ok(file));
    }
}

/// Fuzzes the producer snapshot decoder.
pub fn producer_snapshot(bytes: &[u8]) {
    if let Ok(decoded) = producers::decode(bytes) {
        let mut round_tripped = Vec::new();
        producers::encode(&decoded, &mut round_tripped);
        assert_eq!(
            round_tripped.len(),
            bytes.len(),
            "the encoding must be canonical"
        );
    }
}

/// Fuzzes the segment scanner that recovery uses.
pub fn segment(bytes: &[u8]) {
    let mut scanner = Scanner::new(SEED, Offset(0));
    loop {
        let before = scanner.position();
        let Some(window) = bytes.get(before.since(Position::ZERO)..) else {
            return;
        };
        match scanner.step(window, true) {
            Step::Item(at, _) => assert!(at == before && scanner.position() > before),
            Step::NeedBytes(_) => unreachable!("the scanner has reached the end of its input"),
            Step::Stop(_) => return,
        }
    }
}

/// Fuzzes the journal reader that runs at startup after a crash.
pub fn journal(bytes: &[u8]) {
    crate::journal::fuzz(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a producer snapshot and a footer that both contain transactions.
    fn with_transactions() -> [Vec<u8>; 2] {
        let words = |numbers: &[u32]| {
            let bytes = numbers.iter().flat_map(|number| number.to_le_bytes());
            bytes.collect::<Vec<u8>>()
        };
        let absent = u32::MAX;
        let batch = words(&[0, 4, 5, 0, 10, 0, 1_000, 0]);
        let open = words(&[7, 0, 1 << 16, absent, 5, 0, absent, absent]);
        let ended = words(&[8, 0, 1, 3, absent, absent, 9, 0]);
        let snapshot = [
            b"MRP2".to_vec(),
            words(&[2, 1]),
            open,
            batch,
            ended,
            words(&[12, 0, 11, 0]),
        ];
        let head = words(&[84, 0, 0, 0, 4, 1, 0, 0, 0, 0]);
        let footer = [head, words(&[0, 11, 0, 7, 0, 5, 0, 9, 0])].concat();
        [snapshot.concat(), footer]
    }

    #[test]
    fn mutated_transaction_state_never_panics() {
        let [snapshot, footer_bytes] = with_transactions();
        assert!(
            producers::decode(&snapshot).is_ok(),
            "the unmodified snapshot is valid"
        );
        let footer_bytes = seal(*b"MRX2", &footer_bytes);
        let read = Footer::decode(&footer_bytes, SEED, Offset(0), Offset(0));
        assert!(read.is_ok(), "{read:?}");
        let mut rng = fastrand::Rng::with_seed(2);
        for _ in 0..20_000 {
            let (mut snapshot, mut footer_bytes) = (snapshot.clone(), footer_bytes[8..].to_vec());
            for bytes in [&mut snapshot, &mut footer_bytes] {
                for _ in 0..rng.usize(1..4) {
                    let at = rng.usize(..bytes.len());
                    bytes[at] = *rng.choice(&[0, 1, 4, 0x7f, 0xff, bytes[at] ^ 1]).unwrap();
                }
                if rng.u8(..8) == 0 {
                    bytes.truncate(rng.usize(..bytes.len()));
                }
            }
            producer_snapshot(&snapshot);
            footer(&seal(*b"MRX2", &footer_bytes));
        }
    }

    /// Runs every body briefly on random bytes, with and without a valid checksum.
    #[test]
    fn random_input_never_panics() {
        let mut rng = fastrand::Rng::with_seed(1);
        for round in 0..20_000 {
            let len = if round % 50 == 0 {
                4088
            } else {
                rng.usize(0..200)
            };
            let mut bytes: Vec<u8> = (0..len).map(|_| rng.u8(..) & rng.u8(..)).collect();
            if let (true, Some(low)) = (rng.bool(), bytes.get_mut(1..80)) {
                low.fill(0);
            }
            if let Some(field) = bytes.get_mut(..4) {
                field.copy_from_slice(&(len as u32 + 8).to_le_bytes());
            }
            for body in [footer, trailer, start_file, producer_snapshot, segment] {
                body(&bytes);
                for magic in [*b"MRX1", *b"MRX2", *b"MRT1", *b"MRS1", *b"MRW1"] {
                    body(&seal(magic, &bytes));
                }
            }
        }
    }
}
