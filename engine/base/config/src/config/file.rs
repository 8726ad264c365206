//! Reads a configuration file in TOML or in Kafka's Java properties format.
//!
//! The syntax common to both, one `name = value` per line, is accepted in either. TOML with
//! unquoted strings (`log.retention.ms = 7d`, `listeners=PLAINTEXT://:9092`) is therefore accepted.
//! A file that cannot be TOML because one Kafka name is a prefix of another is read as properties.

use std::fs;
use std::io::Read as _;
use std::path::Path;

use millrace_model::text::to_utf8;

use super::error::ConfigError;
use super::keys::KEYS;
use super::{listeners, properties};
use crate::catalogue;

/// Maximum size of a configuration file (1 MiB). It is far above any real configuration and keeps a
/// wrong path from exhausting memory.
const MAX_LEN: u64 = 1 << 20;

/// The parsed content of a configuration file.
#[derive(Debug)]
pub(super) struct Content {
    /// Names and values, in the order in which they are applied.
    pub(super) entries: Vec<(String, String)>,
    pub(super) format: FileFormat,
}

/// The format of a configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileFormat {
    /// A file written for Millrace.
    Toml,
    /// A file written for Kafka, which ignores unknown settings.
    Properties,
}

/// Reads the file at `path` as text.
pub(super) fn read(path: &Path) -> Result<String, ConfigError> {
    let unreadable = |source| ConfigError::Read {
        path: path.to_owned(),
        source,
    };
    let length = fs::metadata(path).map_err(unreadable)?.len();
    if length > MAX_LEN {
        let reason = format!("a configuration of {length} bytes is over 1 MiB");
        return Err(syntax_error(path, reason));
    }
    let bytes = to_utf8(fs::read(path).map_err(unreadable)?);
    String::from_utf8(bytes).or_else(|error| decode_latin1(error.as_bytes(), path))
}

/// Reads a JAAS file or a file with a password.
///
/// # Errors
/// A message that names the file and none of its content.
pub(super) fn read_secret(path: &Path) -> Result<String, String> {
    let (display_path, mut bytes) = (path.display(), Vec::new());
    fs::File::open(path)
        .and_then(|file| file.take(MAX_LEN + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read {display_path}: {error}"))?;
    if bytes.len() as u64 > MAX_LEN {
        return Err(format!("{display_path} is over 1 MiB"));
    }
    let text = String::from_utf8(to_utf8(bytes));
    text.map(|text| normalize_line_endings(&text))
        .map_err(|_| format!("{display_path} is not in UTF-8: save the file as UTF-8"))
}

/// Converts CRLF and CR to LF. Java ends a line at each of them.
pub(super) fn normalize_line_endings(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Decodes a file that is not UTF-8 as Latin-1, as Java does for properties files. In other files
/// the encoding is ambiguous, so such bytes are accepted only in comment lines.
fn decode_latin1(bytes: &[u8], path: &Path) -> Result<String, ConfigError> {
    let line_matters = |line: &&[u8]| {
        !line.trim_ascii_start().starts_with(b"#") && std::str::from_utf8(line).is_err()
    };
    let line_index = bytes
        .split(|byte| *byte == b'\n')
        .position(|line| line_matters(&line));
    match line_index {
        Some(line) if !is_properties(path) => Err(ConfigError::Encoding {
            path: path.to_owned(),
            line: line + 1,
        }),
        _ => Ok(bytes.iter().copied().map(char::from).collect()),
    }
}

fn is_properties(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| extension.eq_ignore_ascii_case("properties"))
}

/// A hint appended to syntax errors, in case the file has an entirely different format.
const FORMAT_HINT: &str = "a configuration has lines such as `log.retention.ms = 604800000`; `millrace config` prints one with all settings";

/// Parses `text`, which was read from `path`.
pub(super) fn parse_content(text: &str, path: &Path) -> Result<Content, ConfigError> {
    let text = &normalize_line_endings(text);
    let parse_properties = || Content {
        entries: properties::parse(text),
        format: FileFormat::Properties,
    };
    if is_properties(path) {
        return Ok(parse_properties());
    }
    let parse = |text: &str| text.parse::<toml::Table>();
    let mut format = FileFormat::Toml;
    let table = match parse(text) {
        Ok(table) => table,
        // Quoting would keep Java's escapes and cut a password at ` #`.
        Err(_) if has_kafka_secrets(text) && is_written_for_kafka(text) => {
            return Ok(parse_properties());
        }
        Err(error) => match parse(&quote_values(text)) {
            Ok(table) => {
                if is_written_for_kafka(text) {
                    format = FileFormat::Properties;
                }
                table
            }
            Err(_) if is_written_for_kafka(text) => return Ok(parse_properties()),
            Err(_) => {
                let reason = format!("{}\n{FORMAT_HINT}", describe_error(&error, text));
                return Err(syntax_error(path, reason));
            }
        },
    };
    let mut entries = Vec::new();
    flatten("", &table, &mut entries).map_err(|reason| syntax_error(path, reason))?;
    Ok(Content { entries, format })
}

/// Describes a TOML error. The parser quotes the line, unless the file may contain a secret.
fn describe_error(error: &toml::de::Error, text: &str) -> String {
    let secrets = ["password", "jaas", "secret", "keystore.key", "passphrase"];
    if !secrets.iter().any(|word| text.contains(word)) {
        return error.to_string().trim_end().to_owned();
    }
    let before = text.bytes().take(error.span().map_or(0, |span| span.start));
    let line = before.filter(|byte| *byte == b'\n').count() + 1;
    format!("line {line}: {}", error.message().trim_end())
}

fn syntax_error(path: &Path, reason: String) -> ConfigError {
    ConfigError::Syntax {
        path: path.to_owned(),
        reason,
    }
}

/// Adds quotes around each unquoted value that is not valid TOML. Lines with an empty value set
/// nothing and are dropped.
fn quote_values(text: &str) -> String {
    let fix_line = |line: &str| {
        let (name, value) = line.split_once('=')?;
        let value = value.split(" #").next().unwrap_or_default().trim();
        let is_key = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        // A value in brackets is either an IPv6 address or a list, which no key accepts.
        let is_bare =
            !value.contains(['"', '\'', '{']) && (!value.starts_with('[') || value.contains("]:"));
        let name = name.trim();
        if !name.bytes().all(is_key) || !is_bare || line.parse::<toml::Table>().is_ok() {
            return None;
        }
        Some(match value {
            "" => String::new(),
            _ => format!("{name} = {}", toml::Value::String(value.to_owned())),
        })
    };
    let lines = text
        .lines()
        .map(|line| fix_line(line).unwrap_or_else(|| line.to_owned()));
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns whether the text is a properties file: it has Kafka-only names and no TOML-only syntax.
fn is_written_for_kafka(text: &str) -> bool {
    let entries = properties::parse(text);
    let is_toml = |(name, value): &(String, String)| {
        name.starts_with(['[', '"']) || value.starts_with(['"', '\''])
    };
    let is_kafka_only = |(name, _): &(String, String)| {
        let is_key = KEYS.iter().any(|key| key.name == name);
        name.starts_with(listeners::PREFIX) || (!is_key && catalogue::broker(name).is_some())
    };
    !entries.iter().any(is_toml) && entries.iter().any(is_kafka_only)
}

fn has_kafka_secrets(text: &str) -> bool {
    let entries = properties::parse(text);
    let mut names = entries.iter().map(|(name, _)| name);
    names.any(|name| name.ends_with(".password") || name.ends_with(".jaas.config"))
}

fn flatten(
    prefix: &str,
    table: &toml::Table,
    out: &mut Vec<(String, String)>,
) -> Result<(), String> {
    for (name, value) in table {
        let key = if prefix.is_empty() {
            name.clone()
        } else {
            format!("{prefix}.{name}")
        };
        match value {
            toml::Value::Table(inner) => flatten(&key, inner, out)?,
            toml::Value::String(text) => out.push((key, text.clone())),
            toml::Value::Integer(number) => out.push((key, number.to_string())),
            toml::Value::Float(number) => out.push((key, number.to_string())),
            toml::Value::Boolean(flag) => out.push((key, flag.to_string())),
            _ => return Err(format!("`{key}` is neither text, a number, true nor false")),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    fn entries(text: &str) -> Vec<(String, String)> {
        parse_content(text, Path::new("millrace.toml"))
            .unwrap()
            .entries
    }

    #[test]
    fn text_needs_no_quotes() {
        let text = "# mine\nkafka = \"0.0.0.0:9092\" # all\nlog.retention.ms = 7 days # a week\n\
            log.segment.bytes=1GB\nauto.create.topics.enable = True\nbroker.rack =\nnum.partitions = 3\n[shard]\nspin = 5us\n";
        let mut entries = entries(text);
        entries.sort();
        let expected = [
            ("auto.create.topics.enable", "True"),
            ("kafka", "0.0.0.0:9092"),
            ("log.retention.ms", "7 days"),
            ("log.segment.bytes", "1GB"),
            ("num.partitions", "3"),
            ("shard.spin", "5us"),
        ];
        let entries = entries
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()));
        assert_eq!(entries.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn names_that_extend_another_name_are_kafka_properties() {
        let text = "broker.id=1\nbroker.id.generation.enable=false\nlisteners=PLAINTEXT://:9092\n";
        let content = parse_content(text, Path::new("kafka.conf")).unwrap();
        assert_eq!(content.format, FileFormat::Properties);
        assert_eq!(content.entries.len(), 3);
    }

    #[test]
    fn invalid_toml_stays_an_error() {
        for text in [
            "num.partitions = 1\nnum.partitions = 2",
            "kafka = \"0.0.0.0:9092",
            "cores = [1]",
            "cores = [",
            "nonsense",
        ] {
            let rejected = parse_content(text, Path::new("millrace.toml"));
            assert!(
                matches!(rejected, Err(ConfigError::Syntax { .. })),
                "{text}: {rejected:?}"
            );
        }
    }

    #[test]
    fn encodings_are_decoded_or_reported() {
        let dir = tempfile::tempdir().unwrap();
        let read_as = |name: &str, bytes: &[u8]| {
            let path = dir.path().join(name);
            fs::write(&path, bytes).unwrap();
            read(&path)
        };
        let wide: Vec<u8> = "\u{feff}num.partitions = 3"
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        assert_eq!(read_as("wide.toml", &wide).unwrap(), "num.partitions = 3");
        assert_eq!(
            read_as("a.toml", b"# caf\xE9\ncores = 1").unwrap(),
            "# café\ncores = 1"
        );
        assert_eq!(
            read_as("a.properties", b"broker.rack=\xE9").unwrap(),
            "broker.rack=é"
        );
        let error = read_as("b.toml", b"cores = 1\nbroker.rack = \"\xE9\"")
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("line 2") && error.contains("UTF-8"),
            "{error}"
        );
    }
}
