//! Reads X.509 certificates, and maps a client certificate to a user (KIP-371).
//!
//! A certificate's name is its subject in RFC 2253 form, such as `CN=alice,OU=x,O=y`. It is
//! formatted as in Java because existing rules and ACLs are written for that form.
//! `ssl.principal.mapping.rules` can shorten it.
//!
//! This module verifies no signatures. The TLS layer does, and reads from [`Certificate`] what a
//! certificate may be used for.

mod mapping;
mod name;
mod pattern;
mod usage;
mod x509;

pub use mapping::{MAX_RULES, MappingError, PrincipalMapping};
pub use name::{NameError, distinguished_name, subject};
pub use usage::{Certificate, EndEntity};
pub use x509::{DerError, Validity, validity};
