//! Reads `otlp.headers.file`, which holds the headers that a collector requires.
//!
//! A line is either `Name: value`, or a list `name=value,name=value` with percent-encoded values
//! as in `OTEL_EXPORTER_OTLP_HEADERS`.
//!
//! **Invariant:** errors contain nothing of the file, because it holds credentials.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use hyper::header::HeaderName;
use millrace_console::address::percent_decode;
use millrace_model::text::to_utf8;

/// Maximum size of the file. Servers reject much smaller request heads.
const MAX_FILE_LEN: usize = 64 << 10;

/// Headers that describe the request itself, so the exporter sets them.
const RESERVED: [&str; 6] = [
    "connection",
    "content-encoding",
    "content-length",
    "content-type",
    "host",
    "transfer-encoding",
];

/// Hosted collectors show their headers as an assignment to this variable, which users paste.
const VARIABLE: &str = "OTEL_EXPORTER_OTLP_HEADERS=";

/// Header names in lower case, with their values.
pub(super) type Headers = Vec<(String, String)>;

/// Reads the headers in a file. This blocks.
pub(super) fn read(path: &Path) -> Result<Headers, String> {
    let headers = text(path).and_then(|text| parse(&text));
    headers.map_err(|reason| format!("otlp.headers.file: {}: {reason}", path.display()))
}

fn text(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = File::open(path)
        .and_then(|file| file.take(MAX_FILE_LEN as u64 + 1).read_to_end(&mut bytes));
    if read.map_err(|error| error.to_string())? > MAX_FILE_LEN {
        return Err(format!("the file is longer than {MAX_FILE_LEN} bytes"));
    }
    String::from_utf8(to_utf8(bytes))
        .map_err(|_| "the file is not UTF-8; save it in that encoding".to_owned())
}

fn parse(text: &str) -> Result<Headers, String> {
    let mut headers = Headers::new();
    for (number, line) in (1_u32..).zip(text.lines()) {
        let line = line.trim();
        if !line.is_empty() && !line.starts_with('#') {
            parse_line(line, &mut headers).map_err(|reason| format!("line {number}: {reason}"))?;
        }
    }
    match headers.is_empty() {
        true => Err("the file contains no header".to_owned()),
        false => Ok(headers),
    }
}

fn parse_line(line: &str, headers: &mut Headers) -> Result<(), &'static str> {
    const USAGE: &str = "expected `Name: value` or `name=value`";
    let line = line.strip_prefix("export ").unwrap_or(line);
    let line = unquoted(line.strip_prefix(VARIABLE).unwrap_or(line));
    if let Some((name, value)) = line.split_once(':').filter(|(name, _)| !name.contains('=')) {
        return add(name, unquoted(value), headers);
    }
    for pair in line.split(',').filter(|pair| !pair.trim().is_empty()) {
        let (name, value) = pair.split_once('=').ok_or(USAGE)?;
        add(name, &percent_decode(unquoted(value)), headers)?;
    }
    Ok(())
}

fn add(name: &str, value: &str, headers: &mut Headers) -> Result<(), &'static str> {
    let name = HeaderName::from_bytes(unquoted(name).as_bytes());
    let name = name.map_err(|_| "the header name is invalid")?.to_string();
    if RESERVED.contains(&name.as_str()) {
        return Err("the exporter sets this header itself");
    }
    if headers.iter().any(|(existing, _)| *existing == name) {
        return Err("the header is already set");
    }
    if value.is_empty() || !value.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
        return Err("the value must be printable ASCII and not empty");
    }
    headers.push((name, value.to_owned()));
    Ok(())
}

/// Strips blanks, and one pair of quotes around the whole text.
fn unquoted(text: &str) -> &str {
    let text = text.trim();
    let inner = |quote: char| {
        let inner = text.strip_prefix(quote)?.strip_suffix(quote)?;
        (!inner.contains(quote)).then_some(inner)
    };
    inner('"').or_else(|| inner('\'')).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMS: [&str; 5] = [
        "Authorization: Basic YTpi==\nX-Scope: a:b",
        "\u{feff}# the collector\r\n\r\nAUTHORIZATION : \"Basic YTpi==\"  \r\nx-scope='a:b'\r\n",
        "Authorization=Basic%20YTpi==,X-Scope=a:b\n",
        "export OTEL_EXPORTER_OTLP_HEADERS=\"Authorization=Basic YTpi==, x-scope=a%3Ab\"",
        "\"Authorization\" = \"Basic YTpi==\"\n'X-Scope: a:b'",
    ];

    #[test]
    fn all_forms_give_the_same_headers() {
        let expected = [("authorization", "Basic YTpi=="), ("x-scope", "a:b")];
        let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
        for form in FORMS {
            let file = tempfile::NamedTempFile::new().expect("a temporary file");
            std::fs::write(&file, form).expect("a writable file");
            assert_eq!(read(file.path()), Ok(expected.to_vec()), "{form}");
        }
    }

    #[test]
    fn errors_name_the_line_and_not_the_secret() {
        for line in [
            "secret",
            "Bearer secret=",
            "a: secret",
            "b=secret%0D%0Ac:d",
            "b: secr\u{e9}t",
            "b:",
            "Host: secret",
        ] {
            let error = parse(&format!("a: 1\n{line}")).unwrap_err();
            assert!(
                error.starts_with("line 2: ") && !error.contains("secr"),
                "{error}"
            );
        }
        assert!(parse("# nothing\n").is_err());
    }

    #[test]
    fn corrupt_files_never_yield_an_invalid_header() {
        let mut state = 1_u64;
        for round in 0..20_000 {
            let mut bytes = FORMS[round % FORMS.len()].as_bytes().to_vec();
            for _ in 0..3 {
                state = state
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1);
                let at = (state >> 33) as usize % bytes.len();
                bytes[at] = (state >> 24) as u8 % 0x84;
            }
            for (name, value) in parse(&String::from_utf8_lossy(&bytes)).unwrap_or_default() {
                assert!(
                    hyper::Request::builder()
                        .header(&name, &value)
                        .body(())
                        .is_ok(),
                    "{name}: {value}"
                );
            }
        }
    }
}
