//! Reads workload and driver files. Every error names its line.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::rc::Rc;
use std::str::FromStr;

use clap::ValueEnum;
use saphyr_parser::{Event, Parser, ScanError};

use crate::options::value_name;

/// The largest file, which holds tens of thousands of captured topics.
const MAX_LEN: u64 = 32 << 20;

/// The deepest nesting. A captured workload has five levels.
const MAX_DEPTH: usize = 16;

/// A value with the line on which it starts. An alias shares the value of its anchor.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    line: usize,
    value: Rc<Value>,
}

#[derive(Debug)]
enum Value {
    Scalar(String),
    Sequence(Vec<Node>),
    Mapping(Vec<(Node, Node)>),
}

impl Node {
    /// Reads a file with one document.
    pub(crate) fn read(path: &Path) -> Result<Self, String> {
        Self::from_text(&text(path)?)
    }

    pub(crate) fn from_text(text: &str) -> Result<Self, String> {
        // The line, the anchor and the items of each unfinished collection, and the documents.
        let (mut open, mut documents) = (Vec::<(usize, usize, Vec<Self>)>::new(), Vec::new());
        let mut anchors = BTreeMap::<usize, Rc<Value>>::new();
        for event in Parser::new_from_str(text) {
            let (event, span) = event.map_err(|error| syntax_error(text, &error))?;
            let line = span.start.line();
            let (line, anchor, value) = match event {
                Event::MappingStart(anchor, _) | Event::SequenceStart(anchor, _) => {
                    if open.len() == MAX_DEPTH {
                        return Err(format!("line {line}: the values are nested too deeply"));
                    }
                    open.push((line, anchor, Vec::new()));
                    continue;
                }
                Event::MappingEnd | Event::SequenceEnd => {
                    let (line, anchor, items) = open.pop().expect("the parser balances events");
                    let pairs = items.chunks_exact(2);
                    let value = match event {
                        Event::SequenceEnd => Value::Sequence(items),
                        _ => {
                            Value::Mapping(pairs.map(|it| (it[0].clone(), it[1].clone())).collect())
                        }
                    };
                    (line, anchor, Rc::new(value))
                }
                Event::Scalar(text, _, anchor, _) => {
                    (line, anchor, Rc::new(Value::Scalar(text.into_owned())))
                }
                Event::Alias(anchor) => {
                    let value = anchors.get(&anchor).cloned();
                    let circular = || format!("line {line}: the alias is inside its own anchor");
                    (line, 0, value.ok_or_else(circular)?)
                }
                _ => continue,
            };
            if anchor > 0 {
                anchors.insert(anchor, Rc::clone(&value));
            }
            let parent = open.last_mut().map_or(&mut documents, |(.., items)| items);
            parent.push(Self { line, value });
        }
        documents.retain(|document| !document.is_null());
        match &documents[..] {
            [] => Err("the file is empty".to_owned()),
            [document] if document.is_mapping() => Ok(document.clone()),
            [.., Self { line, .. }] => Err(format!(
                "line {line}: expected one document with `key: value` lines"
            )),
        }
    }

    pub(crate) fn is_mapping(&self) -> bool {
        matches!(*self.value, Value::Mapping(_))
    }

    /// Returns whether this is a mapping in which `key` has a list or another mapping.
    pub(crate) fn has_collection(&self, key: &str) -> bool {
        let Value::Mapping(pairs) = &*self.value else {
            return false;
        };
        (pairs.iter()).any(|(name, value)| name.scalar() == Some(key) && value.scalar().is_none())
    }

    /// Parses a single value, which errors call `name`.
    pub(crate) fn parse<T>(
        &self,
        name: &str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<T, String> {
        let parsed = self.scalar().and_then(|text| parse(text.trim()));
        parsed.ok_or_else(|| self.invalid(name, expected))
    }

    fn invalid(&self, name: &str, expected: &str) -> String {
        let actual = match &*self.value {
            Value::Scalar(text) => format!("is {text:?}"),
            Value::Sequence(items) => format!("is a list of {}", items.len()),
            Value::Mapping(_) => "has `key: value` pairs".to_owned(),
        };
        format!(
            "line {}: {name} {actual}, but must be {expected}",
            self.line
        )
    }

    fn scalar(&self) -> Option<&str> {
        match &*self.value {
            Value::Scalar(text) => Some(text),
            _ => None,
        }
    }

    fn is_null(&self) -> bool {
        matches!(self.scalar(), Some("" | "~" | "null"))
    }
}

/// The values of a mapping, by key.
pub(crate) struct Entries<'a> {
    line: usize,
    values: BTreeMap<&'a str, &'a Node>,
}

impl<'a> Entries<'a> {
    /// Checks that `node` is a mapping that contains only `keys`.
    pub(crate) fn new(node: &'a Node, keys: &[&str]) -> Result<Self, String> {
        let Value::Mapping(pairs) = &*node.value else {
            return Err(node.invalid("the entry", "`key: value` pairs"));
        };
        let (mut values, mut unknown) = (BTreeMap::new(), Vec::new());
        for (key, value) in pairs {
            let (line, key) = (key.line, key.scalar().unwrap_or_default());
            if !keys.contains(&key) {
                unknown.push(format!("{key:?} (line {line})"));
            } else if values.insert(key, value).is_some() {
                return Err(format!("line {line}: {key} is set twice"));
            }
        }
        if !unknown.is_empty() {
            return Err(format!(
                "cannot honour {}; the supported keys are {}",
                unknown.join(", "),
                keys.join(", ")
            ));
        }
        values.retain(|_, value| !value.is_null());
        Ok(Self {
            line: node.line,
            values,
        })
    }

    pub(crate) fn node(&self, key: &str) -> Option<&'a Node> {
        self.values.get(key).copied()
    }

    pub(crate) fn parse<T>(
        &self,
        key: &str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let node = self.node(key);
        node.map(|it| it.parse(key, expected, parse)).transpose()
    }

    pub(crate) fn get<T: FromStr>(&self, key: &str, expected: &str) -> Result<Option<T>, String> {
        // YAML 1.1 allows underscores in numbers.
        self.parse(key, expected, |text| {
            text.parse().or_else(|_| text.replace('_', "").parse()).ok()
        })
    }

    pub(crate) fn require<T: FromStr>(&self, key: &str, expected: &str) -> Result<T, String> {
        self.get(key, expected)?.ok_or_else(|| self.missing(key))
    }

    pub(crate) fn number(&self, key: &str, max: f64) -> Result<Option<f64>, String> {
        let expected = format!("a number from 0 to {max}");
        match self.get(key, &expected)? {
            Some(number) if !(0.0..=max).contains(&number) => Err(self.invalid(key, &expected)),
            number => Ok(number),
        }
    }

    pub(crate) fn flag(&self, key: &str) -> Result<bool, String> {
        let flag = self.parse(key, "true or false", |text| match &*text.to_lowercase() {
            "true" | "yes" | "on" => Some(true),
            "false" | "no" | "off" => Some(false),
            _ => None,
        });
        Ok(flag?.unwrap_or(false))
    }

    pub(crate) fn choice<T: ValueEnum>(&self, key: &str) -> Result<Option<T>, String> {
        let names: Vec<_> = T::value_variants().iter().map(value_name).collect();
        let expected = format!("one of {}", names.join(", "));
        self.parse(key, &expected, |text| T::from_str(text, true).ok())
    }

    /// Returns the items of a list, which are none if the key is absent.
    pub(crate) fn list(&self, key: &str) -> Result<&'a [Node], String> {
        match self.node(key).map(|node| &*node.value) {
            None => Ok(&[]),
            Some(Value::Sequence(items)) => Ok(items),
            Some(_) => Err(self.invalid(key, "a list whose items start with `-`")),
        }
    }

    /// Returns the pairs of a mapping, which are none if the key is absent.
    pub(crate) fn pairs(&self, key: &str) -> Result<&'a [(Node, Node)], String> {
        match self.node(key).map(|node| &*node.value) {
            None => Ok(&[]),
            Some(Value::Mapping(pairs)) => Ok(pairs),
            Some(_) => Err(self.invalid(key, "`key: value` pairs")),
        }
    }

    pub(crate) fn missing(&self, key: &str) -> String {
        format!("line {}: {key} is missing", self.line)
    }

    /// Returns the error for a key that is present.
    pub(crate) fn invalid(&self, key: &str, expected: &str) -> String {
        self.values[key].invalid(key, expected)
    }
}

fn syntax_error(text: &str, error: &ScanError) -> String {
    // The parser reports a tab at the value before it.
    let mut lines = (1..)
        .zip(text.lines())
        .skip(error.marker().line().saturating_sub(1));
    let tab = lines.find(|(_, line)| line.trim_start_matches(' ').starts_with('\t'));
    match tab.filter(|_| error.info().contains("tab")) {
        Some((line, _)) => format!("line {line}: indent with spaces instead of tabs"),
        None => format!("invalid YAML: {error}"),
    }
}

fn text(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read =
        std::fs::File::open(path).and_then(|file| file.take(MAX_LEN + 1).read_to_end(&mut bytes));
    if read.map_err(|error| error.to_string())? as u64 > MAX_LEN {
        return Err("the file is larger than 32 MiB".to_owned());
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
