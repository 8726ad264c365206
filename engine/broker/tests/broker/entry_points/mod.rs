//! Tests every way into the broker with anonymous clients, users without permissions, and users who
//! lose their permissions while they read.
//!
//! | file | purpose |
//! | --- | --- |
//! | `site` | a broker with users, a CA and a token issuer |
//! | `browser` | an HTTP and HTTPS client |
//! | `listeners` | each kind of Kafka listener, and the native protocol |
//! | `routes` | every route in the HTTP server's own tables |
//! | `streams` | the long-lived HTTP responses |
//! | `https` | the transport and the logins of the HTTP port |

mod browser;
mod https;
mod listeners;
mod routes;
mod site;
mod streams;
