//! Converts a configured cluster ID to the 16 bytes that certificates and data directories carry.

use base64::Engine as _;
use base64::alphabet::URL_SAFE;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use millrace_model::ClusterId;
use ring::digest::{SHA256, digest};

/// Maximum bytes of a cluster ID.
const MAX_LEN: usize = 255;

/// Decodes 32 hexadecimal digits or Kafka's base64 form. Kafka accepts any other text too, which
/// stands for the first half of its SHA-256.
///
/// # Errors
/// A description of the valid values.
pub fn parse(text: &str) -> Result<ClusterId, &'static str> {
    if text.is_empty() || text.len() > MAX_LEN || text.contains(char::is_control) {
        return Err("a cluster ID of 1 to 255 bytes without control characters");
    }
    let hashed = || {
        let hash = digest(&SHA256, text.as_bytes());
        ClusterId(std::array::from_fn(|at| hash.as_ref()[at]))
    };
    Ok(text
        .parse()
        .ok()
        .or_else(|| from_base64(text))
        .unwrap_or_else(hashed))
}

/// Like Java, this accepts padding and unused bits that are set, which occur in widely copied IDs.
fn from_base64(text: &str) -> Option<ClusterId> {
    let lenient = GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent);
    let bytes = GeneralPurpose::new(&URL_SAFE, lenient).decode(text).ok()?;
    bytes.try_into().ok().map(ClusterId)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_has_fixed_bytes() {
        for text in [
            "1f".repeat(16).as_str(),
            "Hx8fHx8fHx8fHx8fHx8fHw",
            "Hx8fHx8fHx8fHx8fHx8fHx==",
        ] {
            assert_eq!(parse(text), Ok(ClusterId([0x1f; 16])), "{text}");
        }
        assert_eq!(parse("abc"), parse("ba7816bf8f01cfea414140de5dae2223"));
        for text in ["", "a\nb", &"x".repeat(256)] {
            assert!(parse(text).is_err());
        }
    }
}
