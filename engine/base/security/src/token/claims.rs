//! Parses the header and the claims of a token.

use serde_json::{Map, Value};

use super::{Algorithm, TokenError};

/// The largest accepted date, in seconds. It is beyond the year 10,000 and still fits in
/// milliseconds.
const MAX_DATE_S: f64 = 1e12;

/// A token's signature algorithm and key id.
#[derive(Debug)]
pub(super) struct Header {
    pub(super) algorithm: Algorithm,
    pub(super) key_id: Option<String>,
}

/// A token's issuer, audiences, subject and validity period.
#[derive(Debug)]
pub(super) struct Claims {
    pub(super) issuer: Option<String>,
    pub(super) audiences: Vec<String>,
    pub(super) subject: String,
    issued_ms: i64,
    not_before_ms: Option<i64>,
    expires_ms: i64,
}

impl Header {
    pub(super) fn parse(json: &[u8]) -> Result<Self, TokenError> {
        let header = object(json)?;
        // No critical extensions are supported (RFC 7515, 4.1.11).
        if header.contains_key("crit") {
            return Err(TokenError::Malformed);
        }
        let algorithm = header.get("alg").and_then(Value::as_str);
        let algorithm = algorithm.and_then(Algorithm::from_name);
        let key_id = match header.get("kid") {
            None => None,
            Some(Value::String(id)) => Some(id.clone()),
            Some(_) => return Err(TokenError::Malformed),
        };
        Ok(Self {
            algorithm: algorithm.ok_or(TokenError::Algorithm)?,
            key_id,
        })
    }
}

impl Claims {
    pub(super) fn parse(json: &[u8], subject_claim: &str) -> Result<Self, TokenError> {
        let claims = object(json)?;
        let text = |value: Option<&Value>| -> Option<String> {
            let text = value?.as_str()?;
            (!text.is_empty()).then(|| text.to_owned())
        };
        let audiences = match claims.get("aud") {
            Some(Value::Array(values)) => values.iter().filter_map(|one| text(Some(one))).collect(),
            one => text(one).into_iter().collect(),
        };
        let not_before_ms = match claims.get("nbf") {
            None => None,
            date => Some(date_ms(date).ok_or(TokenError::Claim("nbf"))?),
        };
        Ok(Self {
            issuer: text(claims.get("iss")),
            audiences,
            subject: text(claims.get(subject_claim)).ok_or(TokenError::Claim("sub"))?,
            issued_ms: date_ms(claims.get("iat")).ok_or(TokenError::Claim("iat"))?,
            not_before_ms,
            expires_ms: date_ms(claims.get("exp")).ok_or(TokenError::Claim("exp"))?,
        })
    }

    /// Returns the token's remaining lifetime. A token that has just expired stays valid within the
    /// allowed clock skew.
    pub(super) fn remaining_ms(&self, now_ms: i64, clock_skew_ms: i64) -> Result<u64, TokenError> {
        let latest_start = now_ms.saturating_add(clock_skew_ms);
        let start_ms = self
            .not_before_ms
            .unwrap_or(self.issued_ms)
            .max(self.issued_ms);
        if start_ms > latest_start {
            return Err(TokenError::NotYetValid);
        }
        let remaining = match self.expires_ms.saturating_sub(now_ms) {
            remaining @ 1.. => remaining,
            overdue => overdue.saturating_add(clock_skew_ms),
        };
        let remaining = u64::try_from(remaining)
            .ok()
            .filter(|remaining| *remaining > 0);
        let is_valid_period = self.issued_ms <= self.expires_ms;
        remaining
            .filter(|_| is_valid_period)
            .ok_or(TokenError::Expired)
    }
}

fn object(json: &[u8]) -> Result<Map<String, Value>, TokenError> {
    match serde_json::from_slice(json) {
        Ok(Value::Object(object)) => Ok(object),
        _ => Err(TokenError::Malformed),
    }
}

/// Converts a date in possibly fractional seconds since the Unix epoch to milliseconds.
#[allow(
    clippy::cast_possible_truncation,
    reason = "the value is within bounds"
)]
fn date_ms(value: Option<&Value>) -> Option<i64> {
    let seconds = value?.as_f64()?;
    (0.0..=MAX_DATE_S)
        .contains(&seconds)
        .then_some((seconds * 1_000.0) as i64)
}
