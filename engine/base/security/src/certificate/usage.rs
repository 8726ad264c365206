//! What a certificate may be used for, by the rules of Java's TLS implementation.

use yasna::tags::{TAG_BITSTRING, TAG_INTEGER, TAG_OID};
use yasna::{ASN1Error, ASN1ErrorKind, ASN1Result, BERReader, DERWriter, Tag};

use super::x509::{self, DerError, Fields, primitive};

/// Encoded object ids of extensions.
const KEY_USAGE: &[u8] = &[0x55, 29, 15];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 29, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 29, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 29, 30];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 29, 37];
const NETSCAPE_TYPE: &[u8] = &[0x60, 0x86, 0x48, 1, 0x86, 0xf8, 0x42, 1, 1];

/// The extensions that [`Certificate::end_entity`] leaves out.
const CHECKED_SEPARATELY: [&[u8]; 3] = [BASIC_CONSTRAINTS, EXTENDED_KEY_USAGE, NETSCAPE_TYPE];

/// The extended key usages that allow client authentication: `clientAuth` and
/// `anyExtendedKeyUsage`.
const CLIENT_USAGES: [&[u8]; 2] = [&[0x2b, 6, 1, 5, 5, 7, 3, 2], &[0x55, 29, 37, 0]];

/// The extended key usages that allow server authentication: `serverAuth` and `anyExtendedKeyUsage`.
const SERVER_USAGES: [&[u8]; 2] = [&[0x2b, 6, 1, 5, 5, 7, 3, 1], &[0x55, 29, 37, 0]];

const COMMON_NAME: &[u8] = &[0x55, 4, 3];

/// Bits in the first byte of the key usage.
const DIGITAL_SIGNATURE: u8 = 0x80;
const KEY_CERT_SIGN: u8 = 0x04;
/// A bit in the first byte of the Netscape certificate type.
const SSL_CLIENT: u8 = 0x80;

/// A parsed X.509 certificate of any version. Nothing in it has been verified.
#[derive(Debug)]
pub struct Certificate<'a>(Fields<'a>);

/// The result of [`Certificate::end_entity`].
#[derive(Debug)]
pub struct EndEntity {
    /// The re-encoded certificate, with the original signature.
    pub der: Vec<u8>,
    /// Its `TBSCertificate`. The signature is that of [`Certificate::signed`] instead.
    pub signed: Vec<u8>,
}

impl<'a> Certificate<'a> {
    /// Parses a DER-encoded certificate.
    ///
    /// # Errors
    /// The certificate is malformed, repeats an extension, or has extensions before version 3.
    pub fn parse(der: &'a [u8]) -> Result<Self, DerError> {
        let fields = x509::fields(der)?;
        let mut ids: Vec<&[u8]> = fields.extensions.iter().map(|it| &it.id[..]).collect();
        ids.sort_unstable();
        let has_repeats = ids.windows(2).any(|pair| pair[0] == pair[1]);
        if has_repeats || !(fields.is_version_3 || ids.is_empty()) {
            return Err(ASN1Error::new(ASN1ErrorKind::Invalid).into());
        }
        Ok(Self(fields))
    }

    /// Returns whether the certificate is version 3, the only version with extensions.
    #[must_use]
    pub fn is_version_3(&self) -> bool {
        self.0.is_version_3
    }

    /// Returns the DER-encoded `TBSCertificate`, which the issuer has signed.
    #[must_use]
    pub fn signed(&self) -> &'a [u8] {
        self.0.signed
    }

    /// Returns the DER-encoded name of the issuer.
    #[must_use]
    pub fn issuer(&self) -> &'a [u8] {
        self.0.issuer
    }

    /// Returns the DER-encoded name of the subject.
    #[must_use]
    pub fn subject(&self) -> &'a [u8] {
        self.0.subject
    }

    /// Returns the DER-encoded `SubjectPublicKeyInfo`.
    #[must_use]
    pub fn public_key(&self) -> &'a [u8] {
        self.0.public_key
    }

    /// Returns the most specific common name (CN) of the subject.
    #[must_use]
    pub fn common_name(&self) -> Option<String> {
        let components = x509::components(self.0.subject).ok()?;
        let mut attributes = components.into_iter().flatten();
        let name = attributes.rfind(|attribute| attribute.id == COMMON_NAME)?;
        String::from_utf8(name.value).ok()
    }

    /// Returns whether the certificate restricts the names in the certificates that it signs.
    #[must_use]
    pub fn has_name_constraints(&self) -> bool {
        self.extension(NAME_CONSTRAINTS).is_some()
    }

    /// Returns whether the certificate may sign others. Before version 3 there is no CA flag, so
    /// only a root qualifies.
    #[must_use]
    pub fn is_ca(&self) -> bool {
        if !self.0.is_version_3 {
            return self.0.issuer == self.0.subject;
        }
        let constraints = self.extension(BASIC_CONSTRAINTS);
        constraints.is_some_and(|value| yasna::parse_der(value, ca_flag) == Ok(true))
            && self.allows(KEY_USAGE, KEY_CERT_SIGN)
    }

    /// Returns whether the certificate's key usages allow a TLS client to authenticate with it.
    #[must_use]
    pub fn allows_client_authentication(&self) -> bool {
        self.allows(KEY_USAGE, DIGITAL_SIGNATURE)
            && self.allows(NETSCAPE_TYPE, SSL_CLIENT)
            && self.allows_extended(CLIENT_USAGES)
    }

    /// Returns whether the certificate's extended key usages allow a TLS server to present it.
    #[must_use]
    pub fn allows_server_authentication(&self) -> bool {
        self.allows_extended(SERVER_USAGES)
    }

    /// Re-encodes the certificate for a verifier that is stricter than Java about its form: as
    /// version 3, without the CA flag and without the extended usages. The caller must check
    /// [`Certificate::allows_client_authentication`] or its twin for servers instead. The result can
    /// never act as a CA.
    /// `dns_name`, if given, replaces the alternative names.
    #[must_use]
    pub fn end_entity(&self, dns_name: Option<&str>) -> EndEntity {
        let names = dns_name.map(alternative_names);
        let signed = yasna::construct_der(|writer| self.write_end_entity(writer, names.as_deref()));
        let der = yasna::construct_der(|writer| {
            writer.write_sequence(|parts| {
                parts.next().write_der(&signed);
                for part in self.0.signature {
                    parts.next().write_der(part);
                }
            });
        });
        EndEntity { der, signed }
    }

    fn write_end_entity(&self, writer: DERWriter<'_>, names: Option<&[u8]>) {
        let fields = &self.0;
        let extensions = fields.extensions.iter();
        let retained = extensions.filter(|it| !CHECKED_SEPARATELY.contains(&&it.id[..]));
        let retained = retained.filter(|it| names.is_none() || it.id != ALTERNATIVE_NAMES);
        let retained: Vec<&[u8]> = retained.map(|it| it.encoded).chain(names).collect();
        writer.write_sequence(|parts| {
            parts
                .next()
                .write_tagged(Tag::context(0), |version| version.write_u8(2));
            for field in [
                fields.serial_number,
                fields.algorithm,
                fields.issuer,
                fields.validity,
                fields.subject,
                fields.public_key,
            ] {
                parts.next().write_der(field);
            }
            if retained.is_empty() {
                return;
            }
            parts.next().write_tagged(Tag::context(3), |list| {
                list.write_sequence(|list| {
                    for extension in &retained {
                        list.next().write_der(extension);
                    }
                });
            });
        });
    }

    fn extension(&self, id: &[u8]) -> Option<&[u8]> {
        let found = self.0.extensions.iter().find(|it| it.id == id)?;
        Some(&found.value)
    }

    /// Returns whether the extended key usages are absent or include one of `accepted`.
    fn allows_extended(&self, accepted: [&[u8]; 2]) -> bool {
        self.extension(EXTENDED_KEY_USAGE).is_none_or(|value| {
            let usages = yasna::parse_der(value, |list| {
                list.collect_sequence_of(|usage| primitive(usage, TAG_OID))
            });
            usages.is_ok_and(|usages| usages.iter().any(|it| accepted.contains(&&it[..])))
        })
    }

    /// Returns whether a bit string extension is absent or has `bit` in its first byte.
    fn allows(&self, id: &[u8], bit: u8) -> bool {
        self.extension(id).is_none_or(|value| {
            let bits = yasna::parse_der(value, |bits| primitive(bits, TAG_BITSTRING));
            // The encoding begins with the number of unused bits.
            bits.is_ok_and(|bits| bits.get(1).is_some_and(|byte| byte & bit != 0))
        })
    }
}

/// Encodes the extension for alternative names with one DNS name.
fn alternative_names(dns_name: &str) -> Vec<u8> {
    let names = yasna::construct_der(|writer| {
        writer.write_sequence(|names| {
            let name = names.next();
            name.write_tagged_implicit(Tag::context(2), |it| it.write_bytes(dns_name.as_bytes()));
        });
    });
    yasna::construct_der(|writer| {
        writer.write_sequence(|parts| {
            let id = parts.next();
            id.write_tagged_implicit(TAG_OID, |it| it.write_bytes(ALTERNATIVE_NAMES));
            parts.next().write_bytes(&names);
        });
    })
}

/// Reads `BasicConstraints`.
fn ca_flag(reader: BERReader<'_, '_>) -> ASN1Result<bool> {
    reader.read_sequence(|parts| {
        let is_ca = parts.read_optional(|part| part.read_bool())?;
        let _path_length = parts.read_optional(|part| primitive(part, TAG_INTEGER))?;
        Ok(is_ca == Some(true))
    })
}
