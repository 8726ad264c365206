//! Parses the start position of `millctl consume`.

use millrace_client::OffsetSpec;

use super::time::parse_timestamp;

/// Parses `earliest`, `latest`, an offset, or a time with an optional `@` prefix. A bare number is
/// an offset, so a time in milliseconds needs the `@`.
pub(super) fn parse_from(text: &str) -> Result<OffsetSpec, String> {
    match text {
        "earliest" | "beginning" => return Ok(OffsetSpec::Earliest),
        "latest" | "end" => return Ok(OffsetSpec::Latest),
        _ => {}
    }
    if let Some(time) = text.strip_prefix('@') {
        return parse_timestamp(time).map(OffsetSpec::Timestamp);
    }
    if let Ok(offset) = text.parse() {
        return Ok(OffsetSpec::At(offset));
    }
    let is_time = |text: &str| text.chars().any(|c| c.is_ascii_alphanumeric());
    match parse_timestamp(text) {
        Ok(time) => Ok(OffsetSpec::Timestamp(time)),
        Err(reason) if is_time(text) => Err(format!(
            "{reason}; earliest, latest and offsets are also accepted"
        )),
        _ => Err(format!(
            "'{text}' is not earliest, latest, an offset, or a time such as '2 hours ago' or \
             2026-11-22T13:29:15Z"
        )),
    }
}

#[cfg(test)]
mod tests {
    use millrace_client::{Offset, Timestamp};

    use super::*;

    #[test]
    fn the_start_position_is_parsed() {
        let time = OffsetSpec::Timestamp(Timestamp(1_700_000_000_000));
        let cases = [
            ("earliest", OffsetSpec::Earliest),
            ("beginning", OffsetSpec::Earliest),
            ("latest", OffsetSpec::Latest),
            ("42", OffsetSpec::At(Offset(42))),
            ("@1700000000000", time),
            ("@2023-11-14T22:13:20Z", time),
            ("2023-11-14T22:13:20Z", time),
        ];
        for (text, from) in cases {
            assert_eq!(parse_from(text), Ok(from), "{text}");
        }
        assert!(matches!(
            parse_from("2 hours ago"),
            Ok(OffsetSpec::Timestamp(_))
        ));
        for text in [
            "",
            "-1",
            "begin",
            "@",
            "@now",
            "yesterday",
            "99999999999999999999",
        ] {
            let error = parse_from(text).unwrap_err();
            assert!(error.contains("ago") || error.contains("future"), "{error}");
        }
    }
}
