//! Reads PEM text (RFC 7468), also after a properties file or an environment variable has joined
//! its lines.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use millrace_model::text::to_utf8;
use rustls_pki_types::PrivateKeyDer;

use super::{KeyEntry, Store, StoreError, StoredKey};

const BEGIN: &str = "-----BEGIN";
const END: &str = "-----END";
const DASHES: &str = "-----";

/// Returns all certificates as trusted, and as the chain of the first key. Further keys and
/// sections of other types are ignored.
pub(super) fn parse(bytes: &[u8]) -> Result<Store, StoreError> {
    let text = to_utf8(bytes.to_vec());
    // Environment files keep line breaks as escape sequences.
    let text = String::from_utf8_lossy(&text)
        .replace("\\r", "\n")
        .replace("\\n", "\n");
    let (mut certificates, mut keys) = (Vec::new(), Vec::new());
    let mut rest = text.as_str();
    while let Some((before, after)) = rest.split_once(BEGIN) {
        rest = after;
        // A section that is commented out must not become trusted.
        let line = before.rsplit(['\n', '\r']).next().unwrap_or_default();
        if !line.chars().all(|c| is_filler(c) || "\"',".contains(c)) {
            continue;
        }
        let truncated = || StoreError::Malformed("a BEGIN line has no END line".to_owned());
        let (label, after) = after.split_once(DASHES).ok_or_else(truncated)?;
        let (body, after) = after.split_once(END).ok_or_else(truncated)?;
        let (end_label, after) = after.split_once(DASHES).ok_or_else(truncated)?;
        rest = after;
        let label = without_fillers(label);
        if label != without_fillers(end_label) {
            return Err(truncated());
        }
        match label.as_str() {
            "CERTIFICATE" => certificates.push(decode(body)?.into()),
            _ => keys.extend(key(&label, body)?),
        }
    }
    let first = keys.into_iter().next().map(|key| KeyEntry {
        alias: String::new(),
        key,
        chain: certificates.clone(),
    });
    Ok(Store {
        keys: first.into_iter().collect(),
        trusted: certificates,
    })
}

/// Decodes a section if it holds a private key. `label` has no blanks.
fn key(label: &str, body: &str) -> Result<Option<StoredKey>, StoreError> {
    let plain = match label {
        _ if body.contains("4,ENCRYPTED") => return Ok(Some(StoredKey::LegacyEncrypted)),
        "ENCRYPTEDPRIVATEKEY" => return Ok(Some(StoredKey::Encrypted(decode(body)?))),
        "PRIVATEKEY" => PrivateKeyDer::Pkcs8(decode(body)?.into()),
        "RSAPRIVATEKEY" => PrivateKeyDer::Pkcs1(decode(body)?.into()),
        "ECPRIVATEKEY" => PrivateKeyDer::Sec1(decode(body)?.into()),
        _ => return Ok(None),
    };
    Ok(Some(StoredKey::Plain(plain)))
}

fn decode(body: &str) -> Result<Vec<u8>, StoreError> {
    let decoded = STANDARD_NO_PAD.decode(without_fillers(body).trim_end_matches('='));
    // The decoder's message would quote a part of a key.
    decoded.map_err(|_| StoreError::Malformed("a PEM section is not valid base64".to_owned()))
}

fn without_fillers(text: &str) -> String {
    text.chars().filter(|c| !is_filler(*c)).collect()
}

/// Returns whether `c` is white space, a line continuation, or the byte order mark of a file that
/// was appended to another.
fn is_filler(c: char) -> bool {
    c.is_whitespace() || matches!(c, '\\' | '\u{feff}')
}
