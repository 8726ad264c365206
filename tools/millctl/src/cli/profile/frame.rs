//! Turns a symbol into a short name, and recognizes the runtime's wrappers.

use serde::Serialize;

const UNKNOWN: &str = "[unknown]";

/// The prefixes of functions that only start a thread, or poll a task or another future.
const WRAPPERS: [&str; 18] = [
    "__clone",
    "__libc_start",
    "clone3",
    "start_thread",
    "alloc::boxed::Box::call",
    "core::future::",
    "core::ops::function::",
    "core::panic::",
    "core::pin::",
    "std::panicking::",
    "std::sys::backtrace::",
    "std::sys::thread::unix::Thread::new::thread_start",
    "std::thread::local::",
    "futures_lite::future::",
    "scoped_tls::",
    "millrace_net::task_watch::Named::",
    "millrace_runtime::uring::executor::",
    "millrace_kafka_server::charge::timed",
];

/// The prefixes of the labels of the executor's loop.
const EXECUTOR_LOOP: [&str; 2] = ["LocalExecutor::run", "RawTask::run"];

/// The closures of these functions wrap a task, whereas the functions themselves do work.
const SPAWNERS: [&str; 3] = [
    "millrace_shard::shard::Shard::spawn",
    "millrace_runtime::task::spawn",
    "std::thread::",
];

/// The origin of a function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Code {
    Kernel,
    Library,
    Broker,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Frame {
    /// The whole demangled name, as the folded format has it.
    pub(super) symbol: String,
    /// The function with its type or module, followed by its crate.
    pub(super) label: String,
    pub(super) code: Code,
    pub(super) is_rust: bool,
    pub(super) is_wrapper: bool,
}

impl Frame {
    /// Parses a hexadecimal address and a mangled symbol.
    pub(super) fn parse(line: &str) -> Self {
        let (address, symbol) = line.trim().split_once(' ').unwrap_or(("", UNKNOWN));
        if let Ok(name) = rustc_demangle::try_demangle(symbol) {
            return Self::rust(format!("{name:#}").replace(';', ","));
        }
        let is_kernel = address.len() == 16 && address.starts_with("ffff") && symbol != UNKNOWN;
        let (symbol, code) = match is_kernel {
            true => (format!("{symbol}_[k]"), Code::Kernel),
            false => (symbol.to_owned(), Code::Library),
        };
        Self {
            // A symbol of a shared library can end with its version.
            label: symbol.split('@').next().unwrap_or_default().to_owned(),
            is_wrapper: !is_kernel && has_prefix(&symbol, &WRAPPERS),
            is_rust: false,
            symbol,
            code,
        }
    }

    fn rust(symbol: String) -> Self {
        let segments = segments(&symbol);
        let path = segments.join("::");
        let label = match segments[..] {
            [package, .., parent, name] => format!("{parent}::{name} ({package})"),
            _ => path.clone(),
        };
        Self {
            code: if path.starts_with("millrace") {
                Code::Broker
            } else {
                Code::Library
            },
            is_rust: true,
            is_wrapper: has_prefix(&path, &WRAPPERS)
                || has_prefix(&label, &EXECUTOR_LOOP)
                || (symbol.ends_with('}') && has_prefix(&path, &SPAWNERS)),
            label,
            symbol,
        }
    }
}

fn has_prefix(path: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|it| path.starts_with(it))
}

/// Splits a path, without closures and generic arguments. A method belongs to the type that
/// implements it, or to the trait if that type has no path.
fn segments(path: &str) -> Vec<&str> {
    let mut names = Vec::new();
    for segment in split_outside_brackets(path, "::") {
        match segment
            .strip_prefix('<')
            .and_then(|it| it.strip_suffix('>'))
        {
            Some(inner) if names.is_empty() || inner.starts_with("impl ") => {
                let mut candidates = match inner.strip_prefix("impl ") {
                    Some(inner) => {
                        Vec::from_iter(split_outside_brackets(inner, " for ").into_iter().rev())
                    }
                    None => split_outside_brackets(inner, " as "),
                };
                candidates.retain(|it| !it.starts_with(['[', '(']));
                let mut paths = candidates
                    .into_iter()
                    .filter_map(without_reference)
                    .map(segments);
                names = paths.find(|it| it.len() > 1).unwrap_or(names);
            }
            _ => names.extend(segment.split(['<', '{']).next().filter(|it| !it.is_empty())),
        }
    }
    names
}

/// Removes `&`, `&mut` and `dyn` from a type.
fn without_reference(name: &str) -> Option<&str> {
    split_outside_brackets(name.trim_start_matches('&'), " ")
        .into_iter()
        .find(|it| it.contains("::"))
}

fn split_outside_brackets<'a>(text: &'a str, separator: &str) -> Vec<&'a str> {
    let (mut parts, mut start, mut depth) = (Vec::new(), 0, 0_usize);
    for (at, character) in text.char_indices() {
        match character {
            '<' => depth += 1,
            '>' if !text[..at].ends_with('-') => depth = depth.saturating_sub(1),
            _ if depth == 0 && at >= start && text[at..].starts_with(separator) => {
                parts.push(&text[start..at]);
                start = at + separator.len();
            }
            _ => {}
        }
    }
    parts.push(&text[start..]);
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_starts_with_the_type_and_the_function() {
        for (symbol, label) in [
            (
                "millrace_shard::partition::writer::<impl millrace_shard::partition::Partition>::write::{{closure}}",
                "Partition::write (millrace_shard)",
            ),
            (
                "<millrace_runtime::timer::Sleep as core::future::future::Future>::poll",
                "Sleep::poll (millrace_runtime)",
            ),
            (
                "<alloc::vec::Vec<a::B, fn() -> c::D>>::push::<u8>::{closure#0}",
                "Vec::push (alloc)",
            ),
            ("<&mut T as core::fmt::Debug>::fmt", "Debug::fmt (core)"),
            (
                "a::b::<impl core::fmt::Debug for &a::C<T>>::fmt",
                "C::fmt (a)",
            ),
            ("core::slice::<impl [T]>::sort", "slice::sort (core)"),
            ("log::append", "log::append"),
        ] {
            assert_eq!(Frame::rust(symbol.to_owned()).label, label);
        }
    }

    #[test]
    fn a_wrapper_only_polls_or_starts_something_else() {
        let is_wrapper = |symbol: &str| Frame::rust(symbol.to_owned()).is_wrapper;
        assert!(is_wrapper(
            "<futures_lite::future::Or<F1,F2> as core::future::future::Future>::poll"
        ));
        assert!(is_wrapper(
            "millrace_shard::shard::Shard::spawn_session::{{closure}}"
        ));
        assert!(!is_wrapper("millrace_shard::shard::Shard::spawn_session"));
        assert!(is_wrapper("executor::task::RawTask<F,R,S>::run"));
        assert!(!is_wrapper("executor::task::RawTask<F,R,S>::do_wake"));
    }
}
