//! Logging macros for the crates that make up the broker.
//!
//! Logger names are part of the broker's configuration (`log.level`) and of its log lines, so they
//! must not depend on which crate a module is in. These macros take the same arguments as those of
//! `tracing`, and replace the crate's name in the target by the calling crate's `LOG_TARGET`
//! constant: `millrace_shard::audit` logs as `millrace_engine::audit`.

#![allow(
    clippy::crate_in_macro_def,
    reason = "each calling crate defines its own target"
)]

#[doc(hidden)]
pub use tracing;

/// Returns the logger name of the calling module, as a constant.
#[macro_export]
macro_rules! target {
    () => {{
        const MODULE: &[u8] = $crate::within_crate(module_path!());
        const NAME: [u8; crate::LOG_TARGET.len() + MODULE.len()] =
            $crate::concat(crate::LOG_TARGET.as_bytes(), MODULE);
        const TARGET: &str = match std::str::from_utf8(&NAME) {
            Ok(name) => name,
            Err(_) => panic!("both parts are UTF-8"),
        };
        TARGET
    }};
}

/// Logs an event at the error level.
#[macro_export]
macro_rules! error {
    ($($event:tt)+) => { $crate::tracing::error!(target: $crate::target!(), $($event)+) };
}

/// Logs an event at the warn level.
#[macro_export]
macro_rules! warn {
    ($($event:tt)+) => { $crate::tracing::warn!(target: $crate::target!(), $($event)+) };
}

/// Logs an event at the info level.
#[macro_export]
macro_rules! info {
    ($($event:tt)+) => { $crate::tracing::info!(target: $crate::target!(), $($event)+) };
}

/// Logs an event at the debug level.
#[macro_export]
macro_rules! debug {
    ($($event:tt)+) => { $crate::tracing::debug!(target: $crate::target!(), $($event)+) };
}

/// Logs an event at the trace level.
#[macro_export]
macro_rules! trace {
    ($($event:tt)+) => { $crate::tracing::trace!(target: $crate::target!(), $($event)+) };
}

/// Returns a module path without the name of its crate: empty, or starting with `::`.
#[doc(hidden)]
#[must_use]
pub const fn within_crate(path: &str) -> &[u8] {
    let mut rest = path.as_bytes();
    while let [first, tail @ ..] = rest {
        if *first == b':' {
            break;
        }
        rest = tail;
    }
    rest
}

/// Concatenates two slices whose lengths add up to `N`.
#[doc(hidden)]
#[must_use]
pub const fn concat<const N: usize>(first: &[u8], second: &[u8]) -> [u8; N] {
    let mut bytes = [0; N];
    let (head, tail) = bytes.split_at_mut(first.len());
    head.copy_from_slice(first);
    tail.copy_from_slice(second);
    bytes
}

#[cfg(test)]
const LOG_TARGET: &str = "millrace_engine::kafka";

#[cfg(test)]
mod tests {
    #[test]
    fn the_target_replaces_the_name_of_the_crate() {
        assert_eq!(target!(), "millrace_engine::kafka::tests");
        assert!(super::within_crate("millrace_shard").is_empty());
    }
}
