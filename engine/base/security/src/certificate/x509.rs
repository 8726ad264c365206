//! Reads the fields of an X.509 certificate (RFC 5280, section 4.1).

use yasna::tags::{TAG_INTEGER, TAG_OID, TAG_SEQUENCE, TAG_SET, TAG_UTCTIME};
use yasna::{ASN1Error, ASN1Result, BERReader, BERReaderSeq, Tag, TagClass};

/// The validity period of a certificate, in Unix seconds. Both ends are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The first second in which the certificate is valid.
    pub not_before: i64,
    /// The last second in which the certificate is valid.
    pub not_after: i64,
}

/// The bytes are not a DER-encoded certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(transparent)]
pub struct DerError(#[from] ASN1Error);

/// The DER encodings of the fields that the broker uses.
#[derive(Debug)]
pub(super) struct Fields<'a> {
    /// The `TBSCertificate`, which the issuer has signed.
    pub(super) signed: &'a [u8],
    /// The signature algorithm and the signature.
    pub(super) signature: [&'a [u8]; 2],
    /// Only version 3 has extensions.
    pub(super) is_version_3: bool,
    pub(super) serial_number: &'a [u8],
    pub(super) algorithm: &'a [u8],
    pub(super) issuer: &'a [u8],
    pub(super) validity: &'a [u8],
    pub(super) subject: &'a [u8],
    pub(super) public_key: &'a [u8],
    pub(super) extensions: Vec<Extension<'a>>,
}

/// An extension of a certificate.
#[derive(Debug)]
pub(super) struct Extension<'a> {
    /// The encoded object id, without tag and length.
    pub(super) id: Vec<u8>,
    /// The DER encoding of the value.
    pub(super) value: Vec<u8>,
    /// The whole extension.
    pub(super) encoded: &'a [u8],
}

/// An attribute of a distinguished name.
pub(super) struct Attribute<'a> {
    /// The encoded object id, without tag and length.
    pub(super) id: Vec<u8>,
    /// The value without tag and length. Empty for a constructed value.
    pub(super) value: Vec<u8>,
    /// The value with tag and length.
    pub(super) encoded: &'a [u8],
}

/// Returns the validity period of a DER-encoded certificate.
///
/// # Errors
/// The certificate is malformed.
pub fn validity(certificate: &[u8]) -> Result<Validity, DerError> {
    let validity = yasna::parse_der(fields(certificate)?.validity, |reader| {
        reader.read_sequence(|times| {
            Ok(Validity {
                not_before: time(times.next())?,
                not_after: time(times.next())?,
            })
        })
    });
    Ok(validity?)
}

/// Finds the fields of a certificate.
pub(super) fn fields(certificate: &[u8]) -> ASN1Result<Fields<'_>> {
    yasna::parse_der(certificate, |reader| {
        reader.read_sequence(|parts| {
            let (fields, signed) = parts
                .next()
                .read_with_buffer(|signed| signed.read_sequence(signed_fields))?;
            Ok(Fields {
                signed,
                signature: [encoded(parts.next())?, encoded(parts.next())?],
                ..fields
            })
        })
    })
}

/// Returns the components of a distinguished name, each with its attributes in encoded order.
pub(super) fn components(name: &[u8]) -> ASN1Result<Vec<Vec<Attribute<'_>>>> {
    yasna::parse_der(name, |reader| {
        reader.collect_sequence_of(|component| {
            // `collect_set_of` would reject attributes that are not sorted.
            component.read_tagged_implicit(TAG_SET, |set| set.collect_sequence_of(attribute))
        })
    })
}

/// Reads a `TBSCertificate`. The caller fills in `signed` and `signature`.
fn signed_fields<'a>(parts: &mut BERReaderSeq<'a, '_>) -> ASN1Result<Fields<'a>> {
    // Version 1 certificates omit the version, which is counted from 0.
    let version = parts.read_optional(|part| {
        part.read_tagged(Tag::context(0), |version| primitive(version, TAG_INTEGER))
    })?;
    let mut fields = Fields {
        signed: &[],
        signature: [&[], &[]],
        is_version_3: version.is_some_and(|version| version == [2]),
        serial_number: encoded(parts.next())?,
        algorithm: encoded(parts.next())?,
        issuer: encoded(parts.next())?,
        validity: encoded(parts.next())?,
        subject: encoded(parts.next())?,
        public_key: encoded(parts.next())?,
        extensions: Vec::new(),
    };
    for unique_id in [Tag::context(1), Tag::context(2)] {
        parts.read_optional(|part| primitive(part, unique_id))?;
    }
    let extensions = parts.read_optional(|part| {
        part.read_tagged(Tag::context(3), |list| list.collect_sequence_of(extension))
    })?;
    fields.extensions = extensions.unwrap_or_default();
    Ok(fields)
}

fn extension<'a>(reader: BERReader<'a, '_>) -> ASN1Result<Extension<'a>> {
    let ((id, value), encoded) = reader.read_with_buffer(|extension| {
        extension.read_sequence(|parts| {
            let id = primitive(parts.next(), TAG_OID)?;
            let _is_critical = parts.read_optional(|part| part.read_bool())?;
            Ok((id, parts.next().read_bytes()?))
        })
    })?;
    Ok(Extension { id, value, encoded })
}

/// Consumes any element and returns it with its tag and length.
fn encoded<'a>(reader: BERReader<'a, '_>) -> ASN1Result<&'a [u8]> {
    Ok(reader.read_with_buffer(contents)?.1)
}

fn attribute<'a>(reader: BERReader<'a, '_>) -> ASN1Result<Attribute<'a>> {
    reader.read_sequence(|parts| {
        // `read_oid` rejects valid ids that contain the byte 0x80.
        let id = primitive(parts.next(), TAG_OID)?;
        let (value, encoded) = parts.next().read_with_buffer(contents)?;
        Ok(Attribute { id, value, encoded })
    })
}

/// Reads a `UTCTime` or `GeneralizedTime`.
fn time(reader: BERReader<'_, '_>) -> ASN1Result<i64> {
    match reader.lookahead_tag()? == TAG_UTCTIME {
        true => Ok(reader.read_utctime()?.datetime().unix_timestamp()),
        false => Ok(reader.read_generalized_time()?.datetime().unix_timestamp()),
    }
}

/// Consumes any element and returns its contents, which are empty for a sequence, a set or an
/// explicitly tagged element. yasna limits the depth of the recursion.
///
/// yasna's `read_der` is not used, because it panics on a length near `usize::MAX`.
fn contents(reader: BERReader<'_, '_>) -> ASN1Result<Vec<u8>> {
    let tag = reader.lookahead_tag()?;
    if tag.tag_class == TagClass::Universal && tag != TAG_SEQUENCE && tag != TAG_SET {
        return primitive(reader, tag);
    }
    reader.read_tagged_implicit(tag, |reader| {
        reader.read_sequence_of(|element| contents(element).map(drop))
    })?;
    Ok(Vec::new())
}

pub(super) fn primitive(reader: BERReader<'_, '_>, tag: Tag) -> ASN1Result<Vec<u8>> {
    reader.read_tagged_implicit(tag, |reader| reader.read_bytes())
}
