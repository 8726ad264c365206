//! Counts the stacks in the output of `perf script`, and detects incomplete ones.

use std::collections::BTreeMap;
use std::io::{self, BufRead};

/// The Rust frames of a thread's start. An optimized executor adds none during a system call.
const MIN_DEPTH: usize = 3;

const UNKNOWN: &str = "[unknown]";

#[derive(Default)]
pub(super) struct Stacks {
    pub(super) by_thread: BTreeMap<String, u64>,
    /// Samples by thread name and functions, outermost first and separated by semicolons.
    by_stack: BTreeMap<String, u64>,
    /// The samples of shards that have a user-space frame.
    shard_samples: u64,
    /// Those of them that have a Rust function.
    symbolized: u64,
    /// Those of them that have at least [`MIN_DEPTH`] Rust functions.
    deep: u64,
    has_kernel: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Code {
    Kernel,
    Rust,
    Other,
}

struct Frame {
    name: String,
    code: Code,
}

impl Frame {
    /// Parses a hexadecimal address and a mangled symbol.
    fn parse(line: &str) -> Self {
        let (address, symbol) = line.trim().split_once(' ').unwrap_or(("", UNKNOWN));
        let is_kernel = address.len() == 16 && address.starts_with("ffff") && symbol != UNKNOWN;
        let (name, code) = match rustc_demangle::try_demangle(symbol) {
            _ if is_kernel => (format!("{symbol}_[k]"), Code::Kernel),
            Ok(name) => (format!("{name:#}").replace(';', ","), Code::Rust),
            Err(_) => (symbol.to_owned(), Code::Other),
        };
        Self { name, code }
    }
}

impl Stacks {
    /// Each sample is a thread name, one line for each frame from the innermost, and an empty line.
    pub(super) fn parse(script: impl BufRead) -> io::Result<Self> {
        let (mut stacks, mut lines) = (Self::default(), script.lines());
        while let Some(thread) = lines.next().transpose()? {
            if thread.is_empty() {
                continue;
            }
            let mut frames = Vec::new();
            while let Some(line) = lines.next().transpose()?.filter(|line| !line.is_empty()) {
                frames.push(Frame::parse(&line));
            }
            stacks.add(thread.trim(), &frames);
        }
        Ok(stacks)
    }

    fn add(&mut self, thread: &str, frames: &[Frame]) {
        // Older brokers append the number of the executor to a shard's name.
        let thread = thread
            .rsplit_once('-')
            .map(|(name, _)| name)
            .filter(|name| name.starts_with("shard-"))
            .unwrap_or(thread);
        let count = |code| frames.iter().filter(|frame| frame.code == code).count();
        self.has_kernel |= count(Code::Kernel) > 0;
        if thread.starts_with("shard-") && count(Code::Kernel) < frames.len() {
            self.shard_samples += 1;
            self.symbolized += u64::from(count(Code::Rust) > 0);
            self.deep += u64::from(count(Code::Rust) >= MIN_DEPTH);
        }
        let mut names = vec![thread];
        names.extend(frames.iter().rev().map(|frame| frame.name.as_str()));
        *self.by_stack.entry(names.join(";")).or_default() += 1;
        *self.by_thread.entry(thread.to_owned()).or_default() += 1;
    }

    pub(super) fn folded(&self) -> String {
        self.by_stack
            .iter()
            .map(|(stack, samples)| format!("{stack} {samples}\n"))
            .collect()
    }

    /// Returns what the graph lacks, and how to get it.
    pub(super) fn warnings(&self) -> Vec<&'static str> {
        let mut warnings = Vec::new();
        if self.shard_samples == 0 {
            warnings.push("no shard was sampled: the process is idle or not a broker");
        } else if self.symbolized == 0 {
            warnings
                .push("functions have no names: install millrace-symbols of the broker's version");
        } else if self.deep * 2 < self.symbolized {
            warnings.push(
                "stacks are truncated: build with `-C force-frame-pointers=yes` in RUSTFLAGS",
            );
        }
        if !self.has_kernel {
            warnings.push("kernel functions are missing: run this as root");
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KERNEL: &str = "\tffffffff81000000 tcp_sendmsg\n";
    const RUST: &str = "\t      4a10 _ZN3log6append17h0123456789abcdefE\n";

    fn parse(script: &str) -> Stacks {
        Stacks::parse(script.as_bytes()).unwrap()
    }

    #[test]
    fn stacks_are_demangled_and_counted_by_thread() {
        let script = format!("shard-0 \n{KERNEL}{RUST}\n").repeat(2) + "shard-1-2 \n" + RUST;
        assert_eq!(
            parse(&script).folded(),
            "shard-0;log::append;tcp_sendmsg_[k] 2\nshard-1;log::append 1\n"
        );
    }

    #[test]
    fn incomplete_stacks_name_their_fix() {
        let warnings = |kernel: &str, user: &str| {
            parse(&format!("shard-0\n{kernel}{user}"))
                .warnings()
                .concat()
        };
        let system_call = format!("\t4a10 syscall\n{}\t4a10 start_thread\n", RUST.repeat(3));
        assert_eq!(warnings(KERNEL, &system_call), "");
        assert!(warnings(KERNEL, &RUST.repeat(2)).contains("frame-pointers"));
        assert!(warnings("", &RUST.repeat(MIN_DEPTH)).contains("root"));
        assert!(warnings(KERNEL, RUST).contains("frame-pointers"));
        assert!(warnings(KERNEL, "\t4a10 [unknown]\n").contains("millrace-symbols"));
    }
}
