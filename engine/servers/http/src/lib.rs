//! The HTTP server for the console, the JSON API and metrics, and the OTLP exporter.

#![allow(missing_docs, reason = "only the broker uses this crate")]

pub mod http;
pub mod otlp;

/// See `millrace_log`.
const LOG_TARGET: &str = "millrace_engine";
