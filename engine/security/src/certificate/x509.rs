//! Reads the subject and validity period of an X.509 certificate (RFC 5280, section 4.1).

use yasna::tags::{TAG_OID, TAG_SEQUENCE, TAG_SET, TAG_UTCTIME};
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
pub(super) struct Fields<'a> {
    validity: &'a [u8],
    pub(super) subject: &'a [u8],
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
            let fields = parts.next().read_sequence(signed_fields)?;
            let _algorithm = contents(parts.next())?;
            let _signature = contents(parts.next())?;
            Ok(fields)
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

/// Reads a `TBSCertificate`.
fn signed_fields<'a>(parts: &mut BERReaderSeq<'a, '_>) -> ASN1Result<Fields<'a>> {
    // Version 1 certificates omit the version.
    let _version = parts.read_optional(|part| part.read_tagged(Tag::context(0), contents))?;
    let _serial_number = contents(parts.next())?;
    let _algorithm = contents(parts.next())?;
    let _issuer = contents(parts.next())?;
    let (_, validity) = parts.next().read_with_buffer(contents)?;
    let (_, subject) = parts.next().read_with_buffer(contents)?;
    let _public_key = contents(parts.next())?;
    for unique_id in [Tag::context(1), Tag::context(2)] {
        parts.read_optional(|part| primitive(part, unique_id))?;
    }
    let _extensions = parts.read_optional(contents)?;
    Ok(Fields { validity, subject })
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

fn primitive(reader: BERReader<'_, '_>, tag: Tag) -> ASN1Result<Vec<u8>> {
    reader.read_tagged_implicit(tag, |reader| reader.read_bytes())
}
