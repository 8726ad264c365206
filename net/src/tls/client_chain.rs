//! The certificate of a QUIC client.
//!
//! The chain is verified after the handshake, because the port serves the users of all listeners,
//! and the listener that trusts a certificate also decides its principal.

use rustls::server::danger::ClientCertVerifier as _;
use rustls::{CertificateError, Error};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::peers::presented_chain;
use super::{TcpIdentity, is_broker_certificate};
use crate::transport::Connection;

/// A certificate whose key the client holds, and its intermediate CAs. It is not trusted yet.
#[derive(Debug)]
pub struct ClientChain {
    certificate: CertificateDer<'static>,
    intermediates: Vec<CertificateDer<'static>>,
}

impl ClientChain {
    /// Returns the chain that a client has presented, unless it is a broker's.
    #[must_use]
    pub fn of(connection: &Connection) -> Option<Self> {
        let mut chain = presented_chain(connection)?.into_iter();
        Some(Self {
            certificate: chain.next().filter(|it| !is_broker_certificate(it))?,
            intermediates: chain.collect(),
        })
    }

    /// Returns the DER certificate if this listener would accept the chain now.
    ///
    /// # Errors
    /// The reason for the rejection, which the client may see.
    pub fn verify(&self, listener: &TcpIdentity) -> Result<&[u8], String> {
        let verifier = listener.verifier().ok_or("no CA is trusted")?;
        match verifier.verify_client_cert(&self.certificate, &self.intermediates, UnixTime::now()) {
            Ok(_) => Ok(self.certificate.as_ref()),
            Err(Error::InvalidCertificate(error)) => Err(describe(&error)),
            Err(error) => Err(error.to_string()),
        }
    }
}

fn describe(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "it is not signed by a trusted CA".to_owned()
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "it has expired".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "it is not valid yet".to_owned()
        }
        CertificateError::Other(reason) => reason.to_string(),
        error => error.to_string(),
    }
}
