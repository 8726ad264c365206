//! Formats distinguished names as text (RFC 2253), as Java's `X500Principal.getName` does.

use std::fmt::Write as _;

use millrace_model::text::hex;

use super::x509::{self, Attribute};

/// The attributes that have a keyword in RFC 2253, by encoded object id. Others are written in
/// dotted decimal form.
const KEYWORDS: [(&[u8], &str); 9] = [
    (&[0x55, 4, 3], "CN"),
    (&[0x55, 4, 6], "C"),
    (&[0x55, 4, 7], "L"),
    (&[0x55, 4, 8], "ST"),
    (&[0x55, 4, 9], "STREET"),
    (&[0x55, 4, 10], "O"),
    (&[0x55, 4, 11], "OU"),
    (
        &[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25],
        "DC",
    ),
    (
        &[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 1],
        "UID",
    ),
];

/// Tags of the string types read as UTF-8: UTF8String, PrintableString, TeletexString and
/// IA5String.
const STRINGS: [u8; 4] = [0x0c, 0x13, 0x14, 0x16];

/// The tag of a sequence.
const SEQUENCE: u8 = 0x30;

/// Characters that are escaped in any position.
const ESCAPED: &str = ",=+<>#;\"\\";

/// An error in decoding a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The bytes are not a DER-encoded name.
    #[error("the certificate's subject cannot be read")]
    Malformed,
    /// The subject is empty.
    #[error("the certificate has no subject")]
    Empty,
}

/// Returns the subject of a certificate as text.
///
/// # Errors
/// The certificate is malformed or its subject is empty.
pub fn subject(certificate: &[u8]) -> Result<String, NameError> {
    let fields = x509::fields(certificate).map_err(|_| NameError::Malformed)?;
    name_text(fields.subject)
}

/// Formats a DER-encoded name, last component first. The enclosing sequence is optional.
///
/// # Errors
/// The name is malformed or empty.
pub fn distinguished_name(der: &[u8]) -> Result<String, NameError> {
    if der.first() == Some(&SEQUENCE) {
        return name_text(der);
    }
    name_text(&yasna::construct_der(|writer| {
        writer.write_sequence(|sequence| sequence.next().write_der(der));
    }))
}

fn name_text(der: &[u8]) -> Result<String, NameError> {
    let components = x509::components(der).map_err(|_| NameError::Malformed)?;
    if components.is_empty() {
        return Err(NameError::Empty);
    }
    let texts = components.iter().rev().map(|it| component_text(it));
    let texts: Option<Vec<String>> = texts.collect();
    Ok(texts.ok_or(NameError::Malformed)?.join(","))
}

fn component_text(attributes: &[Attribute<'_>]) -> Option<String> {
    let texts: Option<Vec<String>> = attributes.iter().map(attribute_text).collect();
    Some(texts.filter(|texts| !texts.is_empty())?.join("+"))
}

fn attribute_text(attribute: &Attribute<'_>) -> Option<String> {
    let (id, encoded) = (attribute.id.as_slice(), attribute.encoded);
    let keyword = KEYWORDS.iter().find(|(oid, _)| *oid == id);
    let text = std::str::from_utf8(&attribute.value).ok();
    // Other values would be ambiguous as text, so they are written in RFC 2253's hexadecimal form.
    let text = text.filter(|_| encoded.first().is_some_and(|tag| STRINGS.contains(tag)));
    match (keyword, text) {
        (Some((_, keyword)), Some(text)) => Some(format!("{keyword}={}", escaped(text))),
        (Some((_, keyword)), None) => Some(format!("{keyword}=#{}", hex(encoded))),
        (None, _) => Some(format!("{}=#{}", dotted_decimal(id)?, hex(encoded))),
    }
}

fn escaped(text: &str) -> String {
    let is_space = |c: char| matches!(c, ' ' | '\r');
    let start = text.len() - text.trim_start_matches(is_space).len();
    let end = text.trim_end_matches(is_space).len();
    let mut escaped = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        match c {
            '\0' => escaped.push_str("\\00"),
            c if ESCAPED.contains(c) || at < start || at >= end => escaped.extend(['\\', c]),
            c => escaped.push(c),
        }
    }
    escaped
}

/// Formats an object id in dotted decimal form. Each byte holds seven bits, and the first two
/// numbers are encoded as one.
fn dotted_decimal(id: &[u8]) -> Option<String> {
    let (mut text, mut number) = (String::new(), 0_u64);
    for (at, byte) in id.iter().enumerate() {
        number = number.checked_mul(0x80)? + u64::from(byte & 0x7f);
        if byte & 0x80 != 0 {
            // The id must not end in the middle of a number.
            (at + 1 < id.len()).then_some(())?;
            continue;
        }
        let _ = match text.is_empty() {
            true => {
                let first = (number / 40).min(2);
                write!(text, "{first}.{}", number - first * 40)
            }
            false => write!(text, ".{number}"),
        };
        number = 0;
    }
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use millrace_model::text::unhex;

    use super::*;

    const SET: u8 = 0x31;
    const OBJECT_ID: u8 = 0x06;

    fn tlv(tag: u8, value: &[u8]) -> Vec<u8> {
        let len = u8::try_from(value.len()).unwrap();
        let header: &[u8] = if len < 0x80 {
            &[tag, len]
        } else {
            &[tag, 0x81, len]
        };
        [header, value].concat()
    }

    fn attribute(id: &[u8], tag: u8, value: &[u8]) -> Vec<u8> {
        tlv(SEQUENCE, &[tlv(OBJECT_ID, id), tlv(tag, value)].concat())
    }

    fn name(attributes: &[Vec<u8>]) -> Vec<u8> {
        let parts: Vec<_> = attributes.iter().map(|it| tlv(SET, it)).collect();
        parts.concat()
    }

    #[test]
    fn names_are_written_as_java_writes_them() {
        let (country, organization, common) = (&KEYWORDS[1].0, &KEYWORDS[5].0, &KEYWORDS[0].0);
        let encoded = name(&[
            attribute(country, 0x13, b"DE"),
            attribute(organization, 0x0c, "Müller, Söhne #1".as_bytes()),
            attribute(common, 0x0c, b" a=b\0 "),
        ]);
        let text = "CN=\\ a\\=b\\00\\ ,O=Müller\\, Söhne \\#1,C=DE";
        assert_eq!(distinguished_name(&encoded).as_deref(), Ok(text));
        assert_eq!(
            distinguished_name(&tlv(SEQUENCE, &encoded)).as_deref(),
            Ok(text)
        );
        // An email address has no keyword in RFC 2253, and a BMPString is not UTF-8.
        let email = [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 1];
        let others = [[
            attribute(common, 0x1e, &[0, b'a']),
            attribute(&email, 0x16, b"a@b"),
        ]
        .concat()];
        let text = "CN=#1e020061+1.2.840.113549.1.9.1=#1603614062";
        assert_eq!(distinguished_name(&name(&others)).as_deref(), Ok(text));
        assert_eq!(distinguished_name(&[]), Err(NameError::Empty));
        assert_eq!(
            distinguished_name(&tlv(SEQUENCE, &[])),
            Err(NameError::Empty)
        );
    }

    /// Generated by OpenSSL, which prints the same name with `-nameopt RFC2253`.
    const CERTIFICATE: &str = "3082018130820133a00302010202145ecaf520253a228394027c09e9e979a4543abd16300506032b65703035310b300906035504061302444531163014060355040a0c0d4578616d706c652c20496e632e310e300c06035504030c05616c6963653020170d3236313232313132313635305a180f32313039303230393132313635305a3035310b300906035504061302444531163014060355040a0c0d4578616d706c652c20496e632e310e300c06035504030c05616c696365302a300506032b6570032100aec0a54a3d035387c6f50b15a6ebe25f10e59a086e6e82ad308fde63dd9cd049a3533051301d0603551d0e04160414677f50715c2d0c2d258da0b1485fcd36791d5d3c301f0603551d23041830168014677f50715c2d0c2d258da0b1485fcd36791d5d3c300f0603551d130101ff040530030101ff300506032b6570034100968b043730fd78ce3a6382696d994b1a371120633612e059d32f301f2f91a36019441e35ff33bb465046ec6812fc190abd7bd8619c8b3ff1c0b993288af1d90c";

    #[test]
    fn the_subject_of_a_certificate_is_found() {
        let der = unhex(CERTIFICATE).unwrap();
        assert_eq!(
            subject(&der).as_deref(),
            Ok("CN=alice,O=Example\\, Inc.,C=DE")
        );
        for len in 0..der.len() {
            let _ = subject(&der[..len]);
        }
        assert_eq!(subject(&der[1..]), Err(NameError::Malformed));
    }

    #[test]
    fn unsorted_attributes_and_large_object_ids_are_read() {
        let unsorted = [
            attribute(&[0x2b, 0x81, 0x80, 0x01], 0x0c, b"b"),
            attribute(KEYWORDS[0].0, 0x0c, b"a"),
        ];
        assert_eq!(
            distinguished_name(&name(&[unsorted.concat()])).as_deref(),
            Ok("1.3.16385=#0c0162+CN=a")
        );
    }

    #[test]
    fn a_length_that_overflows_is_an_error() {
        let value = [vec![0x0c, 0x88], vec![0xff; 8]].concat();
        let attribute = [tlv(OBJECT_ID, KEYWORDS[0].0), value.clone()].concat();
        let name = name(&[tlv(SEQUENCE, &attribute)]);
        assert_eq!(distinguished_name(&name), Err(NameError::Malformed));
        let certificate = tlv(SEQUENCE, &tlv(SEQUENCE, &value));
        assert_eq!(subject(&certificate), Err(NameError::Malformed));
    }

    #[test]
    fn broken_names_are_rejected() {
        let encoded = name(&[attribute(KEYWORDS[0].0, 0x0c, b"alice")]);
        for len in 1..encoded.len() {
            assert_eq!(
                distinguished_name(&encoded[..len]),
                Err(NameError::Malformed)
            );
        }
        for (at, byte) in [(0, SEQUENCE), (1, 0x80), (1, 0x7f), (2, SET), (4, 5)] {
            let mut broken = encoded.clone();
            broken[at] = byte;
            assert!(distinguished_name(&broken).is_err(), "{at}");
        }
    }
}
