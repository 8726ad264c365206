//! Certificate validity periods.

use std::path::Path;

use millrace_security::certificate::{DerError, validity};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::TlsError;
use super::credentials::read_chain;

/// Returns the expiry time of each certificate in a PEM file, in file order, as Unix seconds.
///
/// # Errors
/// The file cannot be read or does not contain valid certificates.
pub fn certificate_expiries(path: &Path) -> Result<Vec<i64>, TlsError> {
    let chain = read_chain(path)?;
    let expiries = chain.iter().map(|certificate| {
        let period = validity(certificate).map_err(malformed(path))?;
        Ok(period.not_after)
    });
    expiries.collect()
}

/// Checks that a certificate is currently valid, because clients check its dates.
pub(super) fn check_validity(
    path: &Path,
    certificate: &CertificateDer<'_>,
    now: UnixTime,
) -> Result<(), TlsError> {
    let period = validity(certificate).map_err(malformed(path))?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let reason = match now {
        _ if now > period.not_after => "the certificate has expired",
        _ if now < period.not_before => "the certificate is not valid yet; check the system clock",
        _ => return Ok(()),
    };
    Err(TlsError::Content {
        path: path.to_owned(),
        what: reason.to_owned(),
    })
}

pub(super) fn malformed(path: &Path) -> impl Fn(DerError) -> TlsError {
    |error| TlsError::Content {
        path: path.to_owned(),
        what: format!("a certificate in it is malformed: {error}"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use std::time::Duration;

    use super::*;
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    #[test]
    fn not_after_is_parsed_in_both_time_formats() {
        let pair = KeyPair::generate().unwrap();
        let mut pem = String::new();
        // Dates from 2050 on use `GeneralizedTime`.
        for year in [2031, 2077] {
            let mut params = CertificateParams::new(vec!["a".to_owned()]).unwrap();
            params.not_after = date_time_ymd(year, 2, 3);
            pem += &params.self_signed(&pair).unwrap().pem();
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), pem).unwrap();
        let expiries = certificate_expiries(file.path()).unwrap();
        assert_eq!(expiries, [1_927_843_200, 3_379_536_000]);
    }

    #[test]
    fn the_validity_period_is_inclusive() {
        let pair = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec!["a".to_owned()]).unwrap();
        (params.not_before, params.not_after) =
            (date_time_ymd(2031, 2, 3), date_time_ymd(2031, 2, 4));
        let certificate = params.self_signed(&pair).unwrap();
        let at = |seconds| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            let checked = check_validity(Path::new("cert.pem"), certificate.der(), now);
            checked.map_err(|error| error.to_string())
        };
        let (begin, end) = (1_927_843_200, 1_927_929_600);
        assert_eq!((at(begin), at(end)), (Ok(()), Ok(())));
        assert!(
            at(begin - 1)
                .unwrap_err()
                .contains("cert.pem: the certificate is not valid yet")
        );
        assert!(at(end + 1).unwrap_err().contains("has expired"));
    }

    #[test]
    fn an_invalid_certificate_is_an_error() {
        for bytes in [
            &[][..],
            &[0x30, 0x00],
            &[0x30, 0x03, 0x02, 0x01, 0x05],
            &[0xFF; 40],
        ] {
            assert!(validity(&CertificateDer::from(bytes.to_vec())).is_err());
        }
    }
}
