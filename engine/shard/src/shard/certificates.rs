//! Tracks the expiry of the certificates that the broker presents and trusts.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;

use millrace_net::ServerIdentity;
use millrace_net::tls::{Fingerprint, TcpIdentity, TlsError, certificate_ends};

/// The name of each certificate and its expiry, in seconds since the Unix epoch.
type Ends = Vec<(&'static str, i64)>;

/// The status of the certificates in use. They are reread when the configuration is reloaded or the
/// server certificate changes, not when a file changes: a certificate that was renewed on disk but
/// never loaded still expires.
pub struct Certificates {
    shown: ServerIdentity,
    known: RefCell<Option<(Fingerprint, Ends)>>,
    /// The errors of files that failed to load. The previous certificates stay in use until the
    /// files are fixed.
    refused: RefCell<BTreeMap<CertificateFiles, String>>,
}

/// A set of certificate files that is loaded together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CertificateFiles {
    /// The broker's certificate and the CA of its peers.
    Own,
    /// The CA of client certificates.
    OfClients,
}

impl Certificates {
    pub fn new(shown: ServerIdentity) -> Self {
        Self {
            shown,
            known: RefCell::default(),
            refused: RefCell::default(),
        }
    }

    /// Builds the TLS configuration for TCP clients. Client certificates are verified against
    /// `authority`, if given.
    ///
    /// # Errors
    /// The CA file is unusable.
    pub fn over_tcp(&self, authority: Option<&Path>) -> Result<TcpIdentity, TlsError> {
        TcpIdentity::new(&self.shown, authority)
    }

    /// Records the load error of these files, or clears it.
    pub fn note(&self, files: CertificateFiles, refused: Option<String>) {
        let mut all = self.refused.borrow_mut();
        match refused {
            Some(why) => drop(all.insert(files, why)),
            None => drop(all.remove(&files)),
        }
    }

    /// Returns the errors of files that failed to load.
    pub fn refused(&self) -> Vec<String> {
        self.refused.borrow().values().cloned().collect()
    }

    /// Clears the cached expiry times after the files were reloaded.
    pub(super) fn forget(&self) {
        self.known.take();
    }

    /// Returns the name and expiry (seconds since the Unix epoch) of the broker's certificate and
    /// of each CA that has a file.
    pub fn ends(&self, authorities: [(&'static str, Option<&Path>); 2]) -> Ends {
        let shown = self.shown.fingerprint();
        let mut known = self.known.borrow_mut();
        match &*known {
            Some((fingerprint, ends)) if *fingerprint == shown => ends.clone(),
            _ => {
                let ends = self.read(authorities);
                *known = Some((shown, ends.clone()));
                ends
            }
        }
    }

    fn read(&self, authorities: [(&'static str, Option<&Path>); 2]) -> Ends {
        let read = |path: &Path| {
            let ends = certificate_ends(path);
            ends.unwrap_or_else(|error| {
                millrace_log::warn!(%error, "cannot read the expiry date of a certificate");
                Vec::new()
            })
        };
        // The first certificate is the broker's; the rest is its chain.
        let shown = self.shown.certificate().to_owned();
        let server = read(&shown).first().copied();
        // During a CA rotation the file has both CAs, so use the later expiry.
        let last = |(name, path): (&'static str, Option<&Path>)| {
            let end = read(path?).into_iter().max()?;
            Some((name, end))
        };
        let authorities = authorities.into_iter().filter_map(last);
        let server = server.map(|end| ("server", end)).into_iter();
        server.chain(authorities).collect()
    }
}
