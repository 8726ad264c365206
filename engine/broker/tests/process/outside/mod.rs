//! Tests broker processes that depend on something outside: a token issuer, or peers that are
//! configured as in a Kafka deployment.

mod cluster;
mod issuer;
mod properties;
