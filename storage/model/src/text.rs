//! Hexadecimal encoding, and byte order marks in text files.

const UTF8_BOM: &[u8] = b"\xEF\xBB\xBF";

/// Encodes bytes as lowercase hexadecimal.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digits = bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .map(|digit| char::from(DIGITS[usize::from(digit)]));
    digits.collect()
}

/// Decodes hexadecimal digits of either case, or returns `None` if they are invalid.
#[must_use]
pub fn unhex(text: &str) -> Option<Vec<u8>> {
    let digit = |digit: char| {
        digit
            .to_digit(16)
            .and_then(|digit| u8::try_from(digit).ok())
    };
    let digits: Vec<u8> = text.chars().map(digit).collect::<Option<_>>()?;
    let (pairs, rest) = digits.as_chunks::<2>();
    let bytes = pairs.iter().map(|[high, low]| high << 4 | low);
    rest.is_empty().then(|| bytes.collect())
}

/// Returns the bytes without a leading UTF-8 byte order mark.
#[must_use]
pub fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(UTF8_BOM).unwrap_or(bytes)
}

/// Converts a file's content to UTF-8 without a byte order mark. Content that is neither UTF-16 nor
/// marked is returned unchanged, even if invalid.
#[must_use]
pub fn to_utf8(mut bytes: Vec<u8>) -> Vec<u8> {
    if bytes.starts_with(UTF8_BOM) {
        bytes.drain(..UTF8_BOM.len());
        return bytes;
    }
    let unit = match bytes[..] {
        [0xFF, 0xFE, ..] => u16::from_le_bytes,
        [0xFE, 0xFF, ..] => u16::from_be_bytes,
        // Without a mark, rely on configurations and certificates starting with an ASCII character.
        [first, 0, ..] if first.is_ascii() && first != 0 => u16::from_le_bytes,
        [0, second, ..] if second.is_ascii() && second != 0 => u16::from_be_bytes,
        _ => return bytes,
    };
    let (units, _) = bytes.as_chunks();
    let characters = char::decode_utf16(units.iter().map(|pair| unit(*pair)));
    let text: String = characters
        .map(|character| character.unwrap_or(char::REPLACEMENT_CHARACTER))
        .collect();
    text.trim_start_matches('\u{feff}').to_owned().into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hexadecimal_round_trips() {
        assert_eq!(hex(&[0, 15, 255]), "000fff");
        assert_eq!(unhex("000FfF"), Some(vec![0, 15, 255]));
        assert_eq!(unhex(""), Some(Vec::new()));
        for text in ["0", "0g", "+1", "0x00", "00 ", "é"] {
            assert_eq!(unhex(text), None, "{text}");
        }
    }

    #[test]
    fn only_a_complete_leading_bom_is_removed() {
        assert_eq!(without_bom(b"\xEF\xBB\xBFa"), b"a");
        assert_eq!(without_bom(b"\xEF\xBB"), b"\xEF\xBB");
    }

    #[test]
    fn boms_are_stripped_and_utf_16_is_decoded() {
        let text = "log.level = \"info\" # é\r\n";
        let wide = |bytes: fn(u16) -> [u8; 2], mark: &str| -> Vec<u8> {
            let text = format!("{mark}{text}");
            text.encode_utf16().flat_map(bytes).collect()
        };
        let marked = [UTF8_BOM, text.as_bytes()].concat();
        for bytes in [
            text.as_bytes().to_vec(),
            marked,
            wide(u16::to_le_bytes, "\u{feff}"),
            wide(u16::to_be_bytes, "\u{feff}"),
            wide(u16::to_le_bytes, ""),
            wide(u16::to_be_bytes, ""),
        ] {
            assert_eq!(to_utf8(bytes), text.as_bytes());
        }
    }

    #[test]
    fn other_text_is_unchanged() {
        for bytes in [&b""[..], b"x", b"caf\xE9 = 1", b"\0\0\0\0"] {
            assert_eq!(to_utf8(bytes.to_vec()), bytes);
        }
    }
}
