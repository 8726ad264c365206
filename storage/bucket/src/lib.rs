//! Implementations of [`millrace_tier::Bucket`] for object stores and directories.
