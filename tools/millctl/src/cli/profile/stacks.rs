//! Counts the stacks in the output of `perf script`, and detects incomplete ones.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::io::{self, BufRead};
use std::rc::Rc;

use serde::Serialize;

use super::frame::{Code, Frame};

/// The Rust frames of a thread's start. An optimized executor adds none during a system call.
const MIN_DEPTH: usize = 3;

#[derive(Default)]
pub(super) struct Stacks {
    pub(super) by_thread: BTreeMap<String, u64>,
    /// Samples by thread name and functions, outermost first.
    by_stack: BTreeMap<(String, Vec<Rc<Frame>>), u64>,
    /// The samples of shards that have a user-space frame.
    shard_samples: u64,
    /// Those of them that have a Rust function.
    symbolized: u64,
    /// Those of them that have at least [`MIN_DEPTH`] Rust functions.
    deep: u64,
    has_kernel: bool,
}

/// A function, and the samples in which it ran itself.
#[derive(Serialize)]
pub(super) struct Function {
    pub(super) name: String,
    pub(super) code: Code,
    pub(super) samples: u64,
    /// The broker's function that led to it most often, unless it is one itself.
    pub(super) called_from: Option<String>,
}

impl Stacks {
    /// Each sample is a thread name, one line for each frame from the innermost, and an empty line.
    pub(super) fn parse(script: impl BufRead) -> io::Result<Self> {
        let (mut stacks, mut lines) = (Self::default(), script.lines());
        let mut parsed = HashMap::<String, Rc<Frame>>::new();
        while let Some(thread) = lines.next().transpose()? {
            if thread.is_empty() {
                continue;
            }
            let mut frames = Vec::new();
            while let Some(line) = lines.next().transpose()?.filter(|line| !line.is_empty()) {
                let frame = parsed
                    .entry(line)
                    .or_insert_with_key(|it| Frame::parse(it).into());
                frames.push(Rc::clone(frame));
            }
            stacks.add(thread.trim(), frames);
        }
        Ok(stacks)
    }

    fn add(&mut self, thread: &str, mut frames: Vec<Rc<Frame>>) {
        // Older brokers append the number of the executor to a shard's name.
        let thread = thread
            .rsplit_once('-')
            .filter(|(_, executor)| executor.parse::<u32>().is_ok())
            .map(|(name, _)| name)
            .filter(|name| name.starts_with("shard-"))
            .unwrap_or(thread);
        let kernel = frames.iter().filter(|it| it.code == Code::Kernel).count();
        self.has_kernel |= kernel > 0;
        if thread.starts_with("shard-") && kernel < frames.len() {
            let rust = frames.iter().filter(|it| it.is_rust).count();
            self.shard_samples += 1;
            self.symbolized += u64::from(rust > 0);
            self.deep += u64::from(rust >= MIN_DEPTH);
        }
        frames.reverse();
        *self
            .by_stack
            .entry((thread.to_owned(), frames))
            .or_default() += 1;
        *self.by_thread.entry(thread.to_owned()).or_default() += 1;
    }

    /// Returns all frames with their whole names.
    pub(super) fn folded(&self) -> String {
        let line = |((thread, frames), samples): (&(String, Vec<Rc<Frame>>), _)| {
            let symbols: String = frames.iter().flat_map(|it| [";", &it.symbol]).collect();
            format!("{thread}{symbols} {samples}\n")
        };
        self.by_stack.iter().map(line).collect()
    }

    /// Returns each stack with its thread and its samples. A wrapper stays only if it ran itself,
    /// and a closure is merged with its function.
    pub(super) fn without_wrappers(&self) -> impl Iterator<Item = (&str, Vec<&Frame>, u64)> {
        self.by_stack.iter().map(|((thread, all), samples)| {
            let frames = all.iter().enumerate();
            let frames = frames.filter(|(at, it)| !it.is_wrapper || at + 1 == all.len());
            let mut frames: Vec<&Frame> = frames.map(|(_, it)| &**it).collect();
            frames.dedup_by(|a, b| a.label == b.label);
            (thread.as_str(), frames, *samples)
        })
    }

    /// Returns the functions with the most samples of their own.
    pub(super) fn largest_functions(&self, limit: usize) -> Vec<Function> {
        let mut callers = BTreeMap::<_, BTreeMap<_, u64>>::new();
        for (_, frames, samples) in self.without_wrappers() {
            let Some(last) = frames.last() else { continue };
            let caller = frames.iter().rfind(|it| it.code == Code::Broker);
            let caller = caller
                .filter(|_| last.code != Code::Broker)
                .map(|it| it.label.clone());
            let name = last.label.trim_end_matches("_[k]").to_owned();
            *callers
                .entry((name, last.code))
                .or_default()
                .entry(caller)
                .or_default() += samples;
        }
        let functions = callers.into_iter().map(|((name, code), callers)| Function {
            name,
            code,
            samples: callers.values().sum(),
            called_from: callers
                .into_iter()
                .max_by_key(|it| it.1)
                .and_then(|it| it.0),
        });
        let mut functions: Vec<_> = functions.collect();
        functions.sort_by_key(|it| Reverse(it.samples));
        functions.truncate(limit);
        functions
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
    fn a_worker_does_not_count_as_its_shard() {
        let stacks = parse(&format!("shard-0-io \n{RUST}"));
        assert_eq!(stacks.folded(), "shard-0-io;log::append 1\n");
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
    fn the_largest_functions_name_their_caller_in_the_broker() {
        const BROKER: &str = "\t4a10 _ZN12millrace_net3tcp5write17h0123456789abcdefE\n";
        const START: &str = "\t4a10 start_thread\n";
        let sending = format!("shard-0\n{KERNEL}{BROKER}{START}\n").repeat(2);
        let stacks = parse(&format!("{sending}shard-0\n{BROKER}{START}"));
        assert!(
            stacks
                .without_wrappers()
                .all(|it| it.1[0].code == Code::Broker)
        );
        let functions = stacks.largest_functions(10).into_iter();
        let functions = Vec::from_iter(functions.map(|it| (it.name, it.samples, it.called_from)));
        let write = "tcp::write (millrace_net)".to_owned();
        let kernel = ("tcp_sendmsg".to_owned(), 2, Some(write.clone()));
        assert_eq!(functions, [kernel, (write, 1, None)]);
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
