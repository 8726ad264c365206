//! The version of the programs.

/// The version that the broker reports. It equals that of `millrace-engine`, which its tests check.
pub const VERSION: &str = "0.2.0";
