//! Converts input text to UTF-8, removing any byte order mark and decoding UTF-16.
//!
//! A byte order mark is trusted. Input that looks like UTF-16 but has no mark causes an error that
//! names the option, because a wrong guess would corrupt binary data. All other input passes
//! through unchanged, whatever its code page.

use std::fmt;
use std::io::{self, Read};

use clap::ValueEnum;

/// The encoding of the input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Encoding {
    /// Follow the byte order mark if there is one; otherwise pass bytes through.
    #[default]
    Auto,
    /// UTF-8, or any other ASCII-compatible encoding.
    #[value(name = "utf-8", alias = "utf8")]
    Utf8,
    /// UTF-16, little-endian, which Windows calls Unicode.
    #[value(
        name = "utf-16le",
        alias = "utf-16",
        alias = "utf16le",
        alias = "utf16"
    )]
    Utf16Le,
    /// UTF-16, big-endian.
    #[value(name = "utf-16be", alias = "utf16be")]
    Utf16Be,
    /// Windows ANSI for Western Europe and the Americas, and ISO 8859-1. Convert other encodings
    /// with `iconv`.
    #[value(
        name = "windows-1252",
        alias = "cp1252",
        alias = "latin1",
        alias = "iso-8859-1"
    )]
    Windows1252,
}

/// The Windows-1252 characters from 0x80 to 0x9f; all other bytes match Unicode. The five
/// unassigned bytes map to their ISO 8859-1 control characters.
const WINDOWS_1252: [char; 32] = [
    '€', '\u{81}', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', '\u{8d}', 'Ž', '\u{8f}',
    '\u{90}', '‘', '’', '“', '”', '•', '–', '—', '˜', '™', 'š', '›', 'œ', '\u{9d}', 'ž', 'Ÿ',
];

/// An error from decoding text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EncodingError {
    /// The input looks like UTF-16 but has no byte order mark.
    MissingBom(ByteOrder),
    /// The input is UTF-32, which is not supported.
    Utf32,
    /// The input has an incomplete UTF-16 character.
    IncompleteCharacter,
}

/// The byte order of UTF-16.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ByteOrder {
    /// Little-endian.
    Little,
    /// Big-endian.
    Big,
}

impl fmt::Display for EncodingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MissingBom(order) => {
                let name = match order {
                    ByteOrder::Little => "utf-16le",
                    ByteOrder::Big => "utf-16be",
                };
                write!(
                    f,
                    "the input looks like UTF-16 without a byte order mark; use --encoding \
                     {name} to decode it, or --binary to send the bytes unchanged"
                )
            }
            Self::Utf32 => f.write_str(
                "the input is UTF-32; convert it to UTF-8, or send the bytes with --binary",
            ),
            Self::IncompleteCharacter => f.write_str(
                "incomplete UTF-16 character; the input is corrupt or has another encoding (see \
                 --encoding and --binary)",
            ),
        }
    }
}

impl std::error::Error for EncodingError {}

/// Maximum number of bytes used to detect the encoding.
const SAMPLE_LEN: usize = 4096;

/// Bytes per read during detection and conversion.
const READ_LEN: usize = 64 << 10;

/// Reads `source` as UTF-8. An [`EncodingError`] is returned as the inner error of a read, after
/// all text before it.
#[derive(Debug)]
pub struct TextReader<R> {
    source: R,
    encoding: DetectedEncoding,
    /// Buffered bytes that have not been returned yet, already converted if needed.
    buffered: Vec<u8>,
    consumed: usize,
}

#[derive(Debug)]
enum DetectedEncoding {
    /// Not detected yet.
    Unknown(Encoding),
    Bytes,
    Utf16(Utf16Decoder),
    Windows1252,
    Failed(EncodingError),
}

impl<R: Read> TextReader<R> {
    /// Creates a reader for text in this encoding.
    pub fn new(source: R, encoding: Encoding) -> Self {
        Self {
            source,
            encoding: DetectedEncoding::Unknown(encoding),
            buffered: Vec::new(),
            consumed: 0,
        }
    }

    /// Reads until the encoding can be detected.
    fn detect_encoding(&mut self, encoding: Encoding) -> io::Result<()> {
        let mut raw = Vec::new();
        loop {
            let is_end = read_chunk(&mut self.source, &mut raw)? == 0;
            let Some((detected, mark_len)) = detect(encoding, &raw, is_end) else {
                continue;
            };
            self.encoding = detected;
            raw.drain(..mark_len);
            match &mut self.encoding {
                DetectedEncoding::Utf16(decoder) => {
                    if let Err(error) = decoder.convert(&raw, &mut self.buffered) {
                        self.encoding = DetectedEncoding::Failed(error);
                    }
                }
                DetectedEncoding::Windows1252 => from_windows_1252(&raw, &mut self.buffered),
                _ => self.buffered = raw,
            }
            return Ok(());
        }
    }
}

impl<R: Read> Read for TextReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let DetectedEncoding::Unknown(encoding) = self.encoding {
            self.detect_encoding(encoding)?;
        }
        loop {
            let ready = &self.buffered[self.consumed..];
            if !ready.is_empty() && !buffer.is_empty() {
                let len = ready.len().min(buffer.len());
                buffer[..len].copy_from_slice(&ready[..len]);
                self.consumed += len;
                return Ok(len);
            }
            self.buffered.clear();
            self.consumed = 0;
            let decoder = match &mut self.encoding {
                DetectedEncoding::Unknown(_) | DetectedEncoding::Bytes => {
                    return self.source.read(buffer);
                }
                DetectedEncoding::Windows1252 => {
                    let mut raw = Vec::new();
                    if read_chunk(&mut self.source, &mut raw)? == 0 {
                        return Ok(0);
                    }
                    from_windows_1252(&raw, &mut self.buffered);
                    continue;
                }
                DetectedEncoding::Failed(error) => {
                    return Err(io::Error::new(io::ErrorKind::InvalidData, *error));
                }
                DetectedEncoding::Utf16(decoder) => decoder,
            };
            let mut raw = Vec::new();
            let converted = match read_chunk(&mut self.source, &mut raw)? {
                0 if decoder.is_at_char_boundary() => return Ok(0),
                0 => Err(EncodingError::IncompleteCharacter),
                _ => decoder.convert(&raw, &mut self.buffered),
            };
            if let Err(error) = converted {
                self.encoding = DetectedEncoding::Failed(error);
            }
        }
    }
}

fn read_chunk(source: &mut impl Read, buffer: &mut Vec<u8>) -> io::Result<usize> {
    let len = buffer.len();
    buffer.resize(len + READ_LEN, 0);
    let read = loop {
        match source.read(&mut buffer[len..]) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            outcome => break outcome,
        }
    };
    buffer.truncate(len + read.as_ref().map_or(0, |read| *read));
    read
}

/// Returns the encoding and the length of its byte order mark, or `None` if more bytes are needed.
fn detect(encoding: Encoding, bytes: &[u8], is_end: bool) -> Option<(DetectedEncoding, usize)> {
    const UTF_8: &[u8] = b"\xef\xbb\xbf";
    const UTF_16_LE: &[u8] = b"\xff\xfe";
    const UTF_16_BE: &[u8] = b"\xfe\xff";
    const UTF_32: &[u8] = b"\xff\xfe\0\0";
    let has_bom = |mark: &[u8]| bytes.starts_with(mark);
    let may_be = |mark: &[u8]| !is_end && bytes.len() < mark.len() && mark.starts_with(bytes);
    if may_be(UTF_8) || may_be(UTF_16_BE) || may_be(UTF_32) {
        return None;
    }
    let utf16 =
        |order, mark_len| Some((DetectedEncoding::Utf16(Utf16Decoder::new(order)), mark_len));
    match encoding {
        Encoding::Utf16Le => utf16(ByteOrder::Little, if has_bom(UTF_16_LE) { 2 } else { 0 }),
        Encoding::Windows1252 => Some((DetectedEncoding::Windows1252, 0)),
        Encoding::Utf16Be => utf16(ByteOrder::Big, if has_bom(UTF_16_BE) { 2 } else { 0 }),
        Encoding::Auto | Encoding::Utf8 if has_bom(UTF_8) => {
            Some((DetectedEncoding::Bytes, UTF_8.len()))
        }
        Encoding::Utf8 => Some((DetectedEncoding::Bytes, 0)),
        Encoding::Auto if has_bom(UTF_32) => {
            Some((DetectedEncoding::Failed(EncodingError::Utf32), bytes.len()))
        }
        Encoding::Auto if has_bom(UTF_16_LE) => utf16(ByteOrder::Little, UTF_16_LE.len()),
        Encoding::Auto if has_bom(UTF_16_BE) => utf16(ByteOrder::Big, UTF_16_BE.len()),
        Encoding::Auto => Some(
            match guess_byte_order(&bytes[..bytes.len().min(SAMPLE_LEN)]) {
                // Return none of the bytes, because they might be misinterpreted.
                Some(order) => (
                    DetectedEncoding::Failed(EncodingError::MissingBom(order)),
                    bytes.len(),
                ),
                None => (DetectedEncoding::Bytes, 0),
            },
        ),
    }
}

fn from_windows_1252(raw: &[u8], text: &mut Vec<u8>) {
    for byte in raw {
        let character = match byte {
            0x80..=0x9f => WINDOWS_1252[usize::from(byte - 0x80)],
            byte => char::from(*byte),
        };
        text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    }
}

/// Returns the byte order if the bytes are almost certainly UTF-16 text.
///
/// In Latin scripts, nearly every unit has a zero byte. Other scripts are recognized by a newline
/// among units that are all valid characters and mostly not pairs of ASCII bytes.
fn guess_byte_order(bytes: &[u8]) -> Option<ByteOrder> {
    let count = bytes.len() / 2;
    if count < 2 {
        return None;
    }
    [ByteOrder::Little, ByteOrder::Big]
        .into_iter()
        .find(|order| {
            let units = || {
                bytes
                    .chunks_exact(2)
                    .map(|pair| order.unit([pair[0], pair[1]]))
            };
            let mut characters = char::decode_utf16(units());
            // The sample may end inside a surrogate pair.
            let is_text = characters.by_ref().take(count - 1).all(|character| {
                character.is_ok_and(|c| !c.is_control() || matches!(c, '\t' | '\r' | '\n'))
            });
            let latin = units().filter(|unit| *unit < 0x100).count();
            let printable = |byte: &u8| (b' '..=b'~').contains(byte);
            let pairs = bytes.chunks_exact(2);
            let ascii = pairs.filter(|pair| pair.iter().all(printable)).count();
            let has_line_end = units().any(|unit| unit == u16::from(b'\n'));
            is_text
                && (latin * 10 >= count * 9 || (has_line_end && count >= 8 && ascii * 2 < count))
        })
}

impl ByteOrder {
    fn unit(self, pair: [u8; 2]) -> u16 {
        match self {
            Self::Little => u16::from_le_bytes(pair),
            Self::Big => u16::from_be_bytes(pair),
        }
    }
}

/// An incremental UTF-16 decoder.
#[derive(Debug)]
struct Utf16Decoder {
    order: ByteOrder,
    /// The first byte of an incomplete unit.
    pending_byte: Option<u8>,
    /// The high surrogate of an incomplete pair.
    high: Option<u16>,
}

impl Utf16Decoder {
    fn new(order: ByteOrder) -> Self {
        Self {
            order,
            pending_byte: None,
            high: None,
        }
    }

    fn is_at_char_boundary(&self) -> bool {
        self.pending_byte.is_none() && self.high.is_none()
    }

    /// Appends the decoded characters to `text`, stopping at the first invalid one.
    fn convert(&mut self, raw: &[u8], text: &mut Vec<u8>) -> Result<(), EncodingError> {
        let mut bytes = self
            .pending_byte
            .take()
            .into_iter()
            .chain(raw.iter().copied());
        while let Some(first) = bytes.next() {
            let Some(second) = bytes.next() else {
                self.pending_byte = Some(first);
                return Ok(());
            };
            let unit = self.order.unit([first, second]);
            let decoded = match self.high.take() {
                Some(high) => char::decode_utf16([high, unit]).next(),
                None if (0xd800..0xdc00).contains(&unit) => {
                    self.high = Some(unit);
                    continue;
                }
                None => char::decode_utf16([unit]).next(),
            };
            let Some(Ok(character)) = decoded else {
                return Err(EncodingError::IncompleteCharacter);
            };
            text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    /// Returns one byte per read, like the slowest possible pipe.
    struct SlowReader<'a>(&'a [u8]);

    impl Read for SlowReader<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let len = buffer.len().min(1);
            self.0.read(&mut buffer[..len])
        }
    }

    fn read(bytes: &[u8], encoding: Encoding) -> (Vec<u8>, Option<EncodingError>) {
        let mut text = Vec::new();
        let error = TextReader::new(bytes, encoding)
            .read_to_end(&mut text)
            .err();
        let inner = error.map(|error| *error.get_ref().unwrap().downcast_ref().unwrap());
        (text, inner)
    }

    fn utf16(text: &str, order: ByteOrder) -> Vec<u8> {
        let bytes = |unit: u16| match order {
            ByteOrder::Little => unit.to_le_bytes(),
            ByteOrder::Big => unit.to_be_bytes(),
        };
        text.encode_utf16().flat_map(bytes).collect()
    }

    const TEXTS: [&str; 4] = [
        "one\r\ntwo\n",
        "Größe 🚂\nnächste Zeile\n",
        "привет, мир\nвторая строка\n",
        "上海的天气很好\n第二行也很好\n",
    ];

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        for text in TEXTS {
            let marked = format!("\u{feff}{text}");
            let plain = (text.as_bytes().to_vec(), None);
            assert_eq!(read(marked.as_bytes(), Encoding::Auto), plain);
            for (order, encoding) in [
                (ByteOrder::Little, Encoding::Utf16Le),
                (ByteOrder::Big, Encoding::Utf16Be),
            ] {
                let bytes = utf16(&marked, order);
                assert_eq!(read(&bytes, Encoding::Auto), plain);
                assert_eq!(read(&bytes, encoding), plain);
                let mut bytewise = Vec::new();
                let mut reader = TextReader::new(SlowReader(&bytes), Encoding::Auto);
                reader.read_to_end(&mut bytewise).unwrap();
                assert_eq!(bytewise, plain.0);
                assert_eq!(read(&utf16(text, order), encoding), plain);
            }
        }
    }

    #[test]
    fn utf_16_without_a_bom_is_reported() {
        for text in TEXTS {
            for order in [ByteOrder::Little, ByteOrder::Big] {
                let expected = (Vec::new(), Some(EncodingError::MissingBom(order)));
                assert_eq!(
                    read(&utf16(text, order), Encoding::Auto),
                    expected,
                    "{text}"
                );
            }
        }
    }

    #[test]
    fn an_explicit_code_page_is_decoded() {
        let text = read(b"Gr\xf6\xdfe \x805\r\n", Encoding::Windows1252);
        assert_eq!(text, ("Größe €5\r\n".as_bytes().to_vec(), None));
    }

    #[test]
    fn other_bytes_pass_through_unchanged() {
        let rng = &mut fastrand::Rng::with_seed(7);
        let noise: Vec<u8> = (0..9_000).map(|_| rng.u8(1..)).collect();
        let cases: [&[u8]; 11] = [
            b"",
            b"\xef",
            b"\xef\xbb",
            b"a",
            b"\xff\x00\n",
            b"Gr\xf6\xdfe\r\n",
            b"one\0two\0\n",
            b"alpha\0beta\0gamma\0delta\0\nalpha\0beta\0gamma\0\n",
            "上海\n".as_bytes(),
            b"\0\0\0\0\x01\x02",
            &noise,
        ];
        for bytes in cases {
            assert_eq!(
                read(bytes, Encoding::Auto),
                (bytes.to_vec(), None),
                "{bytes:?}"
            );
        }
        let marked = b"\xff\xfea\0";
        assert_eq!(read(marked, Encoding::Utf8), (marked.to_vec(), None));
    }

    #[test]
    fn a_decoding_error_follows_the_preceding_text() {
        let incomplete = Some(EncodingError::IncompleteCharacter);
        assert_eq!(
            read(b"\xff\xfea\0\n\0b", Encoding::Auto),
            (b"a\n".to_vec(), incomplete)
        );
        let lone_surrogate = b"\xfe\xff\0a\0\n\xdc\0\0b";
        assert_eq!(
            read(lone_surrogate, Encoding::Auto),
            (b"a\n".to_vec(), incomplete)
        );
        let truncated = b"\xfe\xff\0a\xd8\0";
        assert_eq!(read(truncated, Encoding::Auto), (b"a".to_vec(), incomplete));
        let utf32 = Some(EncodingError::Utf32);
        assert_eq!(read(b"\xff\xfe\0\0a\0\0\0", Encoding::Auto).1, utf32);
    }
}
