//! Reads a YAML file with one mapping of scalars, the form of workload and driver files.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::str::FromStr;

use saphyr_parser::{Event, Parser};

/// The largest file. Real ones have about a kilobyte.
const MAX_LEN: u64 = 1 << 20;

/// The line and the value of each key.
pub(crate) struct Entries(BTreeMap<String, (usize, String)>);

impl Entries {
    /// Reads a file that may contain only `keys`.
    pub(crate) fn read(path: &Path, keys: &[&str]) -> Result<Self, String> {
        let text = text(path)?;
        let (mut entries, mut unknown) = (BTreeMap::new(), Vec::new());
        let (mut key, mut has_mapping) = (None::<String>, false);
        let mut anchors = BTreeMap::new();
        for event in Parser::new_from_str(&text) {
            let (event, span) = event.map_err(|error| format!("invalid YAML: {error}"))?;
            let line = span.start.line();
            let scalar = match event {
                Event::MappingStart(..) if !has_mapping => {
                    has_mapping = true;
                    continue;
                }
                Event::Scalar(text, _, anchor, _) if has_mapping => {
                    anchors.insert(anchor, text.to_string());
                    text.into_owned()
                }
                Event::Alias(anchor) if anchors.contains_key(&anchor) => anchors[&anchor].clone(),
                Event::Scalar(..)
                | Event::Alias(_)
                | Event::MappingStart(..)
                | Event::SequenceStart(..) => {
                    return Err(match key {
                        Some(key) => format!("line {line}: {key:?} must have a single value"),
                        None => {
                            format!("line {line}: expected one document with `key: value` lines")
                        }
                    });
                }
                _ => continue,
            };
            match key.take() {
                None => key = Some(scalar),
                Some(key) if !keys.contains(&key.as_str()) => {
                    unknown.push(format!("{key:?} (line {line})"))
                }
                Some(key) if entries.contains_key(&key) => {
                    return Err(format!("line {line}: {key} is set twice"));
                }
                Some(key) => drop(entries.insert(key, (line, scalar))),
            }
        }
        if !unknown.is_empty() {
            return Err(format!(
                "cannot honour {}; the supported keys are {}",
                unknown.join(", "),
                keys.join(", ")
            ));
        }
        entries.retain(|_, (_, value)| !["", "~", "null"].contains(&value.as_str()));
        Ok(Self(entries))
    }

    pub(crate) fn get<T: FromStr>(&self, key: &str, expected: &str) -> Result<Option<T>, String> {
        let Some((_, value)) = self.0.get(key) else {
            return Ok(None);
        };
        // YAML 1.1 allows underscores in numbers.
        let parsed = value
            .trim()
            .parse()
            .or_else(|_| value.replace('_', "").parse());
        parsed.map(Some).map_err(|_| self.invalid(key, expected))
    }

    pub(crate) fn require<T: FromStr>(&self, key: &str, expected: &str) -> Result<T, String> {
        self.get(key, expected)?
            .ok_or_else(|| format!("{key} is missing"))
    }

    pub(crate) fn number(&self, key: &str, max: f64) -> Result<Option<f64>, String> {
        let expected = format!("a number from 0 to {max}");
        match self.get(key, &expected)? {
            Some(number) if !(0.0..=max).contains(&number) => Err(self.invalid(key, &expected)),
            number => Ok(number),
        }
    }

    pub(crate) fn flag(&self, key: &str) -> Result<bool, String> {
        match self
            .0
            .get(key)
            .map(|(_, value)| value.to_lowercase())
            .as_deref()
        {
            Some("true" | "yes" | "on") => Ok(true),
            Some("false" | "no" | "off") | None => Ok(false),
            Some(_) => Err(self.invalid(key, "true or false")),
        }
    }

    pub(crate) fn invalid(&self, key: &str, expected: &str) -> String {
        let (line, value) = &self.0[key];
        format!("line {line}: {key} is {value:?}, but must be {expected}")
    }
}

fn text(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read =
        std::fs::File::open(path).and_then(|file| file.take(MAX_LEN + 1).read_to_end(&mut bytes));
    if read.map_err(|error| error.to_string())? as u64 > MAX_LEN {
        return Err("the file is larger than 1 MiB".to_owned());
    }
    // Text that is copied from a web page can have no-break spaces.
    let text =
        String::from_utf8_lossy(&millrace_model::text::to_utf8(bytes)).replace('\u{a0}', " ");
    // The parser would take a NUL for the end of the file.
    match text.contains('\0') {
        true => Err("the file contains NUL bytes: save it as UTF-8".to_owned()),
        false => Ok(text),
    }
}
