//! Generates valid messages from arbitrary bytes, so that fuzzers and seeded tests get past a
//! decoder's first checks.

/// A source of choices. It yields the given bytes, then zeros.
#[derive(Debug)]
pub(crate) struct Sampler<'a> {
    choices: &'a [u8],
    /// The version of the generated message.
    pub(crate) version: i16,
}

impl<'a> Sampler<'a> {
    pub(crate) fn new(choices: &'a [u8], version: i16) -> Self {
        Self { choices, version }
    }

    pub(crate) fn byte(&mut self) -> u8 {
        self.choices.split_off_first().copied().unwrap_or_default()
    }

    pub(crate) fn coin(&mut self) -> bool {
        self.byte() & 1 == 1
    }

    /// Returns a number of up to 8 bytes, biased towards 0, -1 and small values, which are common
    /// in the protocol.
    pub(crate) fn number(&mut self) -> i64 {
        match self.byte() % 8 {
            0 => 0,
            1 => -1,
            2 | 3 => i64::from(self.byte()),
            _ => i64::from_be_bytes(std::array::from_fn(|_| self.byte())),
        }
    }

    /// Returns a byte string: usually short, occasionally too long for the writer to copy.
    pub(crate) fn bytes(&mut self) -> Vec<u8> {
        let (len, fill) = (self.byte(), self.byte());
        let len = usize::from(len);
        let len = if len == 0xff { 1_000 } else { len % 24 };
        let mut bytes = vec![fill; len];
        bytes
            .iter_mut()
            .take(4)
            .for_each(|byte| *byte = self.byte());
        bytes
    }

    pub(crate) fn text(&mut self) -> String {
        const LETTERS: [char; 8] = ['a', 'Z', '0', '.', '"', 'é', '€', '🐈'];
        let len = self.byte() % 8;
        (0..len)
            .map(|_| LETTERS[usize::from(self.byte()) % LETTERS.len()])
            .collect()
    }

    /// Returns an array length.
    pub(crate) fn count(&mut self) -> usize {
        usize::from(self.byte()) % 4
    }
}
