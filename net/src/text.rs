//! Decodes text files that have a byte order mark, as some editors write, or are in UTF-16, as
//! Windows shell redirection writes.

use millrace_model::text::without_bom;

/// Converts a file's content to UTF-8 without a byte order mark. Content that is neither UTF-16 nor
/// marked is returned unchanged, even if invalid.
#[must_use]
pub fn to_utf8(mut bytes: Vec<u8>) -> Vec<u8> {
    let mark_len = bytes.len() - without_bom(&bytes).len();
    if mark_len > 0 {
        bytes.drain(..mark_len);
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
    fn marks_and_wide_characters_are_taken_off() {
        let text = "log.level = \"info\" # é\r\n";
        let wide = |bytes: fn(u16) -> [u8; 2], mark: &str| -> Vec<u8> {
            let text = format!("{mark}{text}");
            text.encode_utf16().flat_map(bytes).collect()
        };
        let marked = format!("\u{feff}{text}").into_bytes();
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
    fn anything_else_stays() {
        for bytes in [&b""[..], b"x", b"caf\xE9 = 1", b"\0\0\0\0"] {
            assert_eq!(to_utf8(bytes.to_vec()), bytes);
        }
    }
}
