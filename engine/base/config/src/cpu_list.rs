//! Lists of CPUs in the kernel's notation, such as `0-3,8`.

use std::collections::BTreeSet;
use std::fmt;

/// The largest CPU number that is parsed. It is far above the kernel's, and bounds the memory that
/// a range takes.
const MAX_CPU: usize = 999_999;

/// A set of CPUs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CpuList(Vec<usize>);

impl CpuList {
    /// Parses numbers and ascending ranges that are separated by commas. The list may be empty.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let number = |text: &str| text.trim().parse().ok().filter(|cpu| *cpu <= MAX_CPU);
        let mut cpus = BTreeSet::new();
        for part in text.trim().split_terminator(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let first: usize = number(first)?;
            cpus.extend(first..=number(last).filter(|last| first <= *last)?);
        }
        Some(Self(cpus.into_iter().collect()))
    }

    /// Returns the CPUs in ascending order.
    #[must_use]
    pub fn as_slice(&self) -> &[usize] {
        &self.0
    }

    pub fn iter(&self) -> impl Iterator<Item = usize> {
        self.0.iter().copied()
    }

    #[must_use]
    pub fn contains(&self, cpu: usize) -> bool {
        self.0.binary_search(&cpu).is_ok()
    }
}

impl FromIterator<usize> for CpuList {
    fn from_iter<T: IntoIterator<Item = usize>>(cpus: T) -> Self {
        Self(BTreeSet::from_iter(cpus).into_iter().collect())
    }
}

impl fmt::Display for CpuList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let runs = self.0.chunk_by(|cpu, next| cpu + 1 == *next);
        let ranges = runs.map(|run| match run {
            [first, .., last] => format!("{first}-{last}"),
            _ => run[0].to_string(),
        });
        f.write_str(&ranges.collect::<Vec<_>>().join(","))
    }
}

/// The CPUs on which a broker runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cpus {
    /// All CPUs that the process may use.
    All,
    /// These CPUs, of which there is at least one.
    Listed(CpuList),
}

/// `cpu.list` names CPUs that the process cannot use.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "cpu.list names CPUs that are offline, absent or forbidden to this process: {unavailable}; \
     the allowed CPUs are {allowed}. Choose from these, or widen the process's affinity or cpuset"
)]
pub struct UnavailableCpus {
    unavailable: CpuList,
    allowed: CpuList,
}

impl Cpus {
    /// Returns the CPUs that this setting selects from `allowed`.
    ///
    /// # Errors
    /// A listed CPU is not allowed.
    pub fn select(&self, allowed: CpuList) -> Result<CpuList, UnavailableCpus> {
        let Self::Listed(listed) = self else {
            return Ok(allowed);
        };
        let unavailable: CpuList = listed
            .iter()
            .filter(|cpu| !allowed.contains(*cpu))
            .collect();
        match unavailable.0.is_empty() {
            true => Ok(listed.clone()),
            false => Err(UnavailableCpus {
                unavailable,
                allowed,
            }),
        }
    }

    /// Parses `all` or a list that is not empty.
    pub(crate) fn from_text(text: &str) -> Option<Self> {
        match CpuList::parse(text) {
            Some(list) if !list.0.is_empty() => Some(Self::Listed(list)),
            _ => text.eq_ignore_ascii_case("all").then_some(Self::All),
        }
    }
}

impl fmt::Display for Cpus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::Listed(list) => list.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn lists_are_sorted_and_merged() {
        for (text, normal) in [
            ("ALL", "all"),
            ("3", "3"),
            ("8, 2-4,3,5,10-11", "2-5,8,10-11"),
        ] {
            assert_eq!(Cpus::from_text(text).unwrap().to_string(), normal);
        }
    }

    #[test]
    fn malformed_lists_are_rejected() {
        for text in [
            "",
            ",",
            "1,,2",
            "3-1",
            "-1",
            "1-",
            "1-2-3",
            "0x3",
            "0-99999999999",
        ] {
            assert!(Cpus::from_text(text).is_none(), "{text}");
        }
    }

    #[test]
    fn unavailable_cpus_are_refused_with_the_allowed_ones() {
        let select = |text| {
            let allowed = CpuList::parse("0-3,8").unwrap();
            Cpus::from_text(text).unwrap().select(allowed)
        };
        assert_eq!(select("all").unwrap().to_string(), "0-3,8");
        assert_eq!(select("3,8").unwrap().to_string(), "3,8");
        let error = select("2-5,9999").unwrap_err().to_string();
        assert!(
            error.contains(": 4-5,9999; the allowed CPUs are 0-3,8."),
            "{error}"
        );
    }
}
