//! The broker-independent parts of the web console: pages, messages and response types.
//!
//! | module | contents |
//! | --- | --- |
//! | `assets` | the files of `assets/`, served to the browser |
//! | `address` | request paths and query strings |
//! | `responses` | the API's JSON responses |
//! | `record` | records for display: text where possible, truncated if long |
//! | `restore` | requests and responses about restores from an object store |
//! | `mirror` | requests and reports of `millctl mirror` |
//! | `client_settings` | requests of `millctl quota` and `millctl subscription` |
//! | `query` | the record search language |
//! | `keys` | the likely partition of a key |
//! | `health` | the health rules, which `millctl` shares |
//! | `verdict` | whether a group keeps up |
//! | `summaries` | user-facing summaries |
//! | `time` | parsing of times |
//! | `commands` | equivalent `millctl` commands |
//!
//! The crate is pure: it has no executor, socket or clock. The broker's handlers are in
//! `engine/servers/http/src/http`.

pub mod address;
pub mod assets;
pub mod client_settings;
pub mod commands;
pub mod health;
pub mod keys;
pub mod mirror;
pub mod query;
pub mod record;
pub mod responses;
pub mod restore;
pub mod summaries;
pub mod time;
pub mod verdict;
