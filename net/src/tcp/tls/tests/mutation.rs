//! Feeds seeded mutations of valid input to the handshake and the record layer.

use std::io::ErrorKind;

use fastrand::Rng;

use super::*;

/// Runs `check` on new connections of each suite, before their handshakes.
fn for_each_seed(check: impl Fn(Pair, &mut Rng)) {
    for (suite, first) in ALL_CIPHER_SUITES.iter().zip((0..).step_by(40)) {
        let identity = load_with_suite(suite.suite());
        for seed in first..first + 40 {
            let pair = Pair::start(&identity, suite.version(), MIB);
            check(pair, &mut Rng::with_seed(seed));
        }
    }
}

fn mutate(bytes: &mut Vec<u8>, rng: &mut Rng) {
    let start = rng.usize(..=bytes.len());
    let end = rng.usize(start..=bytes.len());
    let (range, new) = match rng.u8(..4) {
        0 => (start..end, Vec::new()),
        1 => (start..start, bytes[start..end].to_vec()),
        2 => (start..start, vec![rng.u8(20..25), 3, 3, 0, rng.u8(..3)]),
        _ => (start..bytes.len().min(start + 1), vec![rng.u8(..)]),
    };
    bytes.splice(range, new);
}

/// Sends `bytes` in parts. Returns the plaintext, and whether the connection accepts more.
fn send(pair: &mut Pair, bytes: &[u8], rng: &mut Rng) -> (Vec<u8>, bool) {
    let mut plaintext = Vec::new();
    for part in bytes.chunks(rng.usize(1..200)) {
        let (plain, last) = pair.feed(part);
        plaintext.extend(plain);
        match last.map_err(|error| error.kind()) {
            Ok(None) => assert!(!pair.server.is_readable(), "the reader would spin"),
            Ok(Some(0)) | Err(ErrorKind::InvalidData) => return (plaintext, false),
            other => panic!("{other:?}"),
        }
    }
    (plaintext, true)
}

#[test]
fn mutated_ciphertext_yields_exactly_the_records_before_the_change() {
    for_each_seed(|pair, rng| {
        let mut pair = pair.establish();
        let plain = random(rng.u64(..), 100);
        let parts = plain.chunks(rng.usize(1..50));
        let records: Vec<_> = parts.clone().map(|part| pair.encrypt(part)).collect();
        let mut bytes = records.concat();
        (0..rng.u8(1..4)).for_each(|_| mutate(&mut bytes, rng));
        let (mut rest, mut expected) = (&bytes[..], Vec::new());
        for (record, part) in records.iter().zip(parts) {
            let Some(tail) = rest.strip_prefix(&record[..]) else {
                break;
            };
            expected.extend_from_slice(part);
            rest = tail;
        }
        assert_eq!(send(&mut pair, &bytes, rng).0, expected);
    });
}

#[test]
fn mutated_messages_with_valid_tags_yield_only_application_data() {
    let messages: [(u8, &[u8]); 5] = [
        (21, &[1, 90]),
        (22, &[24, 0, 0, 1, 1]),
        (22, &[24, 0]),
        (22, &[0, 1, 0]),
        (23, b"data\0"),
    ];
    for_each_seed(|pair, rng| {
        let mut pair = pair.establish();
        loop {
            let (content_type, message) = rng.choice(messages).unwrap();
            let mut message = message.to_vec();
            (0..rng.u8(..2)).for_each(|_| mutate(&mut message, rng));
            let record = pair.craft(&[(content_type.into(), &message)]);
            let (plain, is_open) = send(&mut pair, &record, rng);
            match is_open && content_type == 23 {
                true => assert_eq!(plain, message),
                false => assert!(plain.is_empty()),
            }
            if !is_open {
                break;
            }
        }
    });
}

#[test]
fn a_mutated_handshake_yields_no_plaintext() {
    for_each_seed(|mut pair, rng| {
        if rng.bool() {
            pair.request(&[]);
            pair.read_at_client(&mut Vec::new());
        }
        let mut bytes = pair.encrypt(&[]);
        (0..rng.u8(1..4)).for_each(|_| mutate(&mut bytes, rng));
        bytes.extend([23, 3, 3, 0, 1, b'a']);
        assert!(send(&mut pair, &bytes, rng).0.is_empty());
    });
}
