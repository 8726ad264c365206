//! Passwords, tokens and keys.

use std::fmt;

use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

/// Bytes that must not appear in logs. They are formatted as `[hidden]` and zeroed on drop.
/// Comparison takes constant time for equal lengths.
#[derive(Clone, Default)]
pub struct Secret(Zeroizing<Vec<u8>>);

impl Secret {
    /// Takes ownership of the bytes without leaving a copy.
    #[must_use]
    pub fn new(bytes: Vec<u8>) -> Self {
        Self(Zeroizing::new(bytes))
    }

    /// Returns the bytes, for verifying or sending them.
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    /// Parses a single `name:password` line, as used by HTTP and credential files, splitting at the
    /// first colon. Neither part may be empty. A byte order mark and trailing blank lines are ignored.
    #[must_use]
    pub fn name_and_password(&self) -> Option<(String, Self)> {
        let text = crate::text::without_bom(&self.0);
        let mut lines = text.split(|byte| *byte == b'\n');
        let line = lines.next()?;
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let colon = line.iter().position(|byte| *byte == b':')?;
        let (name, password) = (&line[..colon], &line[colon + 1..]);
        let is_one_line = lines.all(|line| line.trim_ascii().is_empty());
        let name = std::str::from_utf8(name).ok()?;
        (is_one_line && !name.is_empty() && !password.is_empty())
            .then(|| (name.to_owned(), Self::new(password.to_vec())))
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

impl Eq for Secret {}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self::new(text.into_bytes())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_ends_at_the_first_colon() {
        let read = |text: &str| Secret::from(text.to_owned()).name_and_password();
        let alice = Some(("alice".to_owned(), Secret::from("a:b ".to_owned())));
        for text in ["alice:a:b ", "alice:a:b \n", "alice:a:b \r\n"] {
            assert_eq!(read(text), alice, "{text:?}");
        }
        for text in ["", "alice", "alice:", ":a", "alice:a\nbob:b", "\nalice:a"] {
            assert_eq!(read(text), None, "{text:?}");
        }
    }

    #[test]
    fn a_secret_is_redacted() {
        let secret = Secret::from("hunter2".to_owned());
        for text in [
            format!("{secret}"),
            format!("{secret:?}"),
            format!("{:#?}", Some(&secret)),
        ] {
            assert!(
                text.contains("[hidden]") && !text.contains("hunter2"),
                "{text}"
            );
        }
        assert_eq!(secret, Secret::new(b"hunter2".to_vec()));
        assert_ne!(secret, Secret::new(b"hunter3".to_vec()));
        assert_ne!(secret, Secret::default());
    }
}
