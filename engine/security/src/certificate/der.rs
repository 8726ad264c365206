//! A minimal DER (X.690) reader for distinguished names. It supports only definite lengths and
//! single-byte tags.

/// A tag-length-value element.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tlv<'a> {
    pub(super) tag: u8,
    /// The content bytes.
    pub(super) value: &'a [u8],
    /// The whole encoding, including tag and length.
    pub(super) whole: &'a [u8],
}

pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;
pub(super) const OBJECT_ID: u8 = 0x06;

/// Consumes the first element.
pub(super) fn next<'a>(bytes: &mut &'a [u8]) -> Option<Tlv<'a>> {
    let all = *bytes;
    let (&[tag, first], mut rest) = all.split_first_chunk()?;
    // None of the elements read here has a multi-byte tag.
    (tag & 0x1f != 0x1f).then_some(())?;
    let len = match first {
        0..=0x7f => usize::from(first),
        0x81..=0x83 => {
            let (digits, after) = rest.split_at_checked(usize::from(first & 0x7f))?;
            rest = after;
            digits
                .iter()
                .fold(0, |len, digit| len << 8 | usize::from(*digit))
        }
        _ => return None,
    };
    let (value, after) = rest.split_at_checked(len)?;
    *bytes = after;
    Some(Tlv {
        tag,
        value,
        whole: &all[..all.len() - after.len()],
    })
}

/// Consumes the first element and returns its content if it has this tag.
pub(super) fn expect<'a>(bytes: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    next(bytes)
        .filter(|found| found.tag == tag)
        .map(|found| found.value)
}
