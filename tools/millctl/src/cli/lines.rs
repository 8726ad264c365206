//! Splits standard input into records, one per line, reading in large blocks.
//!
//! A dedicated thread does the reading, because reads from a terminal or pipe block. Lines are
//! passed in shared blocks, so each costs a slice instead of an allocation. The newline is not part
//! of the record, and a final line without one is still a record. The caller handles carriage
//! returns ([`strip_carriage_return`]) and the encoding ([`super::encoding`]).

use std::io::{self, Read};

use bytes::{Bytes, BytesMut};

use super::encoding::EncodingError;

/// Bytes per read: enough to make the system call overhead negligible. A pipe returns at most 64
/// KiB at once.
const READ_LEN: usize = 128 << 10;

/// Bytes per allocation. Several reads, and their lines, share one allocation.
const ALLOCATION_LEN: usize = 1 << 20;

/// Maximum number of blocks queued between the reader thread and the producer.
const BLOCKS_IN_FLIGHT: usize = 8;

const _: () = assert!(READ_LEN < ALLOCATION_LEN);

/// An error that stopped reading.
#[derive(Debug)]
pub enum LineError {
    /// An I/O error.
    Read(io::Error),
    /// The input is not valid in the expected encoding.
    Encoding {
        /// The line number, starting at 1.
        line: u64,
        /// The decoding error.
        error: EncodingError,
    },
    /// A line exceeds the maximum record size.
    TooLong {
        /// The line number, starting at 1.
        line: u64,
    },
}

/// One or more whole lines. Only the last may lack its newline.
#[derive(Debug)]
pub struct Block {
    /// The number of the first line, starting at 1.
    pub first_line: u64,
    /// The lines.
    pub bytes: Bytes,
}

impl Block {
    /// Returns the numbered lines without their newlines.
    pub fn lines(&self) -> impl Iterator<Item = (u64, Bytes)> + '_ {
        let ends = memchr::memchr_iter(b'\n', &self.bytes);
        let unterminated = self.bytes.last() != Some(&b'\n');
        let last = unterminated.then_some(self.bytes.len());
        let mut start = 0;
        (self.first_line..)
            .zip(ends.chain(last))
            .map(move |(number, end)| {
                let line = self.bytes.slice(start..end);
                start = end + 1;
                (number, line)
            })
    }
}

/// Splits a byte stream into [`Block`]s.
#[derive(Debug)]
pub struct LineBlocks<R> {
    source: R,
    /// The bytes read after the last newline.
    partial_line: BytesMut,
    next_line: u64,
    max_line_len: usize,
    at_end: bool,
    /// The number of an overlong line, reported after the lines before it.
    too_long: Option<u64>,
}

impl<R: Read> LineBlocks<R> {
    /// Creates a splitter for `source` that accepts lines of up to `max_line_len` bytes.
    pub fn new(source: R, max_line_len: usize) -> Self {
        Self {
            source,
            partial_line: BytesMut::new(),
            next_line: 1,
            max_line_len,
            at_end: false,
            too_long: None,
        }
    }

    /// Returns the next block as soon as at least one line is complete, or `None` at end of input.
    ///
    /// # Errors
    /// A read fails or a line is too long. The preceding lines are returned first, and nothing
    /// follows the error.
    pub fn next_block(&mut self) -> Result<Option<Block>, LineError> {
        if let Some(line) = self.too_long.take() {
            return Err(LineError::TooLong { line });
        }
        while !self.at_end {
            let searched = self.partial_line.len();
            let read = match self.read_more() {
                Ok(read) => read,
                Err(error) => {
                    self.at_end = true;
                    return Err(self.line_error(error));
                }
            };
            if read == 0 {
                self.at_end = true;
                let last = std::mem::take(&mut self.partial_line);
                return if last.is_empty() {
                    Ok(None)
                } else {
                    self.block(last).map(Some)
                };
            }
            if let Some(newline) = memchr::memrchr(b'\n', &self.partial_line[searched..]) {
                let complete_lines = self.partial_line.split_to(searched + newline + 1);
                return self.block(complete_lines).map(Some);
            }
            if self.partial_line.len() > self.max_line_len {
                self.at_end = true;
                return Err(LineError::TooLong {
                    line: self.next_line,
                });
            }
        }
        Ok(None)
    }

    fn line_error(&self, error: io::Error) -> LineError {
        let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
        match inner {
            Some(inner) => LineError::Encoding {
                line: self.next_line,
                error: *inner,
            },
            None => LineError::Read(error),
        }
    }

    fn read_more(&mut self) -> io::Result<usize> {
        let len = self.partial_line.len();
        if self.partial_line.capacity() - len < READ_LEN {
            let mut larger = BytesMut::with_capacity(ALLOCATION_LEN.max(len * 2 + READ_LEN));
            larger.extend_from_slice(&self.partial_line);
            self.partial_line = larger;
        }
        self.partial_line.resize(len + READ_LEN, 0);
        let read = loop {
            match self.source.read(&mut self.partial_line[len..]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                outcome => break outcome,
            }
        };
        self.partial_line
            .truncate(len + read.as_ref().map_or(0, |read| *read));
        read
    }

    /// Returns the lines before the first overlong one, or the error if that is the first line.
    fn block(&mut self, complete_lines: BytesMut) -> Result<Block, LineError> {
        let mut block = Block {
            first_line: self.next_line,
            bytes: complete_lines.freeze(),
        };
        let mut valid_len = 0;
        let too_long = block.lines().find(|(number, line)| {
            let fits = line.len() <= self.max_line_len;
            if fits {
                valid_len += line.len() + 1;
                self.next_line = number + 1;
            }
            !fits
        });
        if let Some((line, _)) = too_long {
            self.at_end = true;
            if valid_len == 0 {
                return Err(LineError::TooLong { line });
            }
            self.too_long = Some(line);
            block.bytes.truncate(valid_len);
        }
        Ok(block)
    }
}

/// Strips a trailing carriage return, as written by Windows editors and some protocols.
#[must_use]
pub fn strip_carriage_return(line: Bytes) -> Bytes {
    match line.last() {
        Some(b'\r') => line.slice(..line.len() - 1),
        _ => line,
    }
}

/// Reads `source` on a dedicated thread. The channel closes after the last block or an error.
/// Dropping the receiver stops the thread at its next block.
///
/// # Errors
/// The thread cannot be spawned.
pub fn read_in_background(
    source: impl Read + Send + 'static,
    max_line_len: usize,
) -> io::Result<tokio::sync::mpsc::Receiver<Result<Block, LineError>>> {
    let (sender, receiver) = tokio::sync::mpsc::channel(BLOCKS_IN_FLIGHT);
    std::thread::Builder::new()
        .name("stdin".into())
        .spawn(move || {
            let mut blocks = LineBlocks::new(source, max_line_len);
            while let Some(block) = blocks.next_block().transpose() {
                let failed = block.is_err();
                if sender.blocking_send(block).is_err() || failed {
                    break;
                }
            }
        })?;
    Ok(receiver)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns one piece per read.
    struct Pieces(Vec<&'static [u8]>);

    impl Read for Pieces {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            if self.0.is_empty() {
                return Ok(0);
            }
            let piece = self.0.remove(0);
            buffer[..piece.len()].copy_from_slice(piece);
            Ok(piece.len())
        }
    }

    /// The lines, and the number of the overlong line if there is one.
    type SplitResult = (Vec<(u64, Bytes)>, Option<u64>);

    fn lines(pieces: Vec<&'static [u8]>, max: usize) -> SplitResult {
        let mut blocks = LineBlocks::new(Pieces(pieces), max);
        let mut results = Vec::new();
        loop {
            match blocks.next_block() {
                Ok(Some(block)) => results.extend(block.lines()),
                Ok(None) => return (results, None),
                Err(LineError::TooLong { line }) => {
                    assert!(matches!(blocks.next_block(), Ok(None)));
                    return (results, Some(line));
                }
                Err(error) => panic!("{error:?}"),
            }
        }
    }

    fn numbered(lines: &[&'static [u8]]) -> Vec<(u64, Bytes)> {
        (1..)
            .zip(lines.iter().map(|line| Bytes::from_static(line)))
            .collect()
    }

    #[test]
    fn lines_are_split_across_read_boundaries() {
        let expected = numbered(&[b"one", b"", b"two\r", b"\xff\x00", b"last"]);
        let single_read = lines(vec![b"one\n\ntwo\r\n\xff\x00\nlast"], 10);
        assert_eq!(single_read, (expected.clone(), None));
        let bytewise = b"one\n\ntwo\r\n\xff\x00\nlast".chunks(1).collect();
        assert_eq!(lines(bytewise, 10), (expected, None));
    }

    #[test]
    fn empty_input_has_no_record_and_a_newline_has_an_empty_record() {
        assert_eq!(lines(vec![], 10), (vec![], None));
        assert_eq!(lines(vec![b"\n"], 10), (numbered(&[b""]), None));
    }

    #[test]
    fn a_line_that_is_too_long_is_reported_after_the_lines_before_it() {
        let before = numbered(&[b"1", b"2"]);
        assert_eq!(lines(vec![b"1\n2\n12345\nx\n"], 4), (before, Some(3)));
        let unterminated = lines(vec![b"1\n", b"123", b"45", b"6789"], 4);
        assert_eq!(unterminated, (numbered(&[b"1"]), Some(2)));
        assert_eq!(lines(vec![b"12345\n"], 4), (vec![], Some(1)));
        assert_eq!(
            lines(vec![b"1\n1234"], 4),
            (numbered(&[b"1", b"1234"]), None)
        );
    }

    #[test]
    fn one_carriage_return_belongs_to_the_line_end() {
        let text = |line: &'static [u8]| strip_carriage_return(Bytes::from_static(line));
        assert_eq!(text(b"a\r"), "a");
        assert_eq!(text(b"a\rb\r\r"), "a\rb\r");
        assert_eq!(text(b""), "");
    }

    #[test]
    fn invalid_text_is_reported_with_its_line() {
        use super::super::encoding::{Encoding, TextReader};
        let source = TextReader::new(&b"\xff\xfea\0\n\0b\0\n\0\0\xdcc\0"[..], Encoding::Auto);
        let mut blocks = LineBlocks::new(source, 10);
        let block = blocks.next_block().unwrap().unwrap();
        assert_eq!(block.lines().collect::<Vec<_>>(), numbered(&[b"a", b"b"]));
        let failed = blocks.next_block();
        assert!(
            matches!(failed, Err(LineError::Encoding { line: 3, .. })),
            "{failed:?}"
        );
        assert!(matches!(blocks.next_block(), Ok(None)));
    }

    #[test]
    fn the_thread_delivers_and_ends() {
        let mut receiver = read_in_background(&b"a\nb"[..], 10).unwrap();
        let mut results = Vec::new();
        while let Some(block) = receiver.blocking_recv() {
            results.extend(block.unwrap().lines());
        }
        assert_eq!(results, numbered(&[b"a", b"b"]));
    }
}
