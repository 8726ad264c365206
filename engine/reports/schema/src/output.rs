//! JSON output of bounded size and depth.
//!
//! Decoders write something for each value and open a bracket before they recurse, so these limits
//! also bound their time and stack.

use std::io;

use serde::Serialize;

use crate::Error;

/// Maximum size of the JSON for one key or value.
const MAX_OUTPUT_LEN: usize = 4 << 20;

/// The JSON may have this size plus [`MAX_EXPANSION`] bytes for each byte of input.
const BASE_OUTPUT_LEN: usize = 64 << 10;

/// A null field of Avro takes one byte, and its name may be long.
const MAX_EXPANSION: usize = 128;

/// Maximum nesting of objects and arrays.
pub(crate) const MAX_DEPTH: usize = 64;

/// Where the last byte of the JSON is.
#[derive(Clone, Copy)]
enum Position {
    Outside,
    InString,
    AfterBackslash,
}

pub(crate) struct Output {
    json: Vec<u8>,
    max_len: usize,
    depth: usize,
    position: Position,
    /// The limit that a write has reached. Serializers do not preserve the error's type.
    failure: Option<Error>,
}

impl Output {
    pub(crate) fn for_input(len: usize) -> Self {
        Self {
            json: Vec::new(),
            max_len: MAX_OUTPUT_LEN.min(BASE_OUTPUT_LEN + len * MAX_EXPANSION),
            depth: 0,
            position: Position::Outside,
            failure: None,
        }
    }

    /// Appends bytes that are JSON syntax already.
    pub(crate) fn raw(&mut self, bytes: &[u8]) -> Result<(), Error> {
        if self.json.len() + bytes.len() > self.max_len {
            return Err(Error::Limit("the size of decoded data"));
        }
        for byte in bytes {
            match (self.position, byte) {
                (Position::Outside, b'[' | b'{') => self.depth += 1,
                (Position::Outside, b']' | b'}') => self.depth -= 1,
                (Position::Outside, b'"') | (Position::AfterBackslash, _) => {
                    self.position = Position::InString
                }
                (Position::InString, b'"') => self.position = Position::Outside,
                (Position::InString, b'\\') => self.position = Position::AfterBackslash,
                _ => {}
            }
        }
        if self.depth > MAX_DEPTH {
            return Err(Error::Limit("nesting"));
        }
        self.json.extend_from_slice(bytes);
        Ok(())
    }

    /// Appends a comma, unless this is the first item of an object or array.
    pub(crate) fn next_item(&mut self) -> Result<(), Error> {
        match self.json.last() {
            Some(b'[' | b'{') => Ok(()),
            _ => self.raw(b","),
        }
    }

    pub(crate) fn key(&mut self, name: &str) -> Result<(), Error> {
        self.next_item()?;
        self.value(name)?;
        self.raw(b":")
    }

    pub(crate) fn value(&mut self, value: impl Serialize) -> Result<(), Error> {
        let written = serde_json::to_writer(&mut *self, &value);
        written.map_err(|error| {
            self.failure
                .take()
                .unwrap_or_else(|| Error::mismatch(error))
        })
    }

    pub(crate) fn finish(self) -> String {
        String::from_utf8(self.json).expect("JSON is UTF-8")
    }
}

impl io::Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.failure = self.raw(bytes).err();
        match self.failure {
            None => Ok(bytes.len()),
            Some(_) => Err(io::ErrorKind::QuotaExceeded.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
