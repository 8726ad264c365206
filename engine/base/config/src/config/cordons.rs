//! The value of `cordoned.log.dirs`.

use std::path::{Path, PathBuf, absolute};
use std::str::FromStr;

use super::value::{Expected, Setting};

/// The data directories that receive no new replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cordons {
    /// All directories.
    All,
    /// These entries of `log.dirs`.
    Listed(Vec<PathBuf>),
}

impl Cordons {
    /// Returns whether a directory is cordoned.
    #[must_use]
    pub fn contains(&self, directory: &Path) -> bool {
        match self {
            Self::All => true,
            Self::Listed(paths) => paths.iter().any(|path| is_same(path, directory)),
        }
    }

    /// Checks that each entry is one of `directories`.
    ///
    /// # Errors
    /// A message that names the first other entry.
    pub fn check(&self, directories: &[impl AsRef<Path>]) -> Result<(), String> {
        let Self::Listed(paths) = self else {
            return Ok(());
        };
        let is_known = |path: &Path| directories.iter().any(|it| is_same(path, it.as_ref()));
        match paths.iter().find(|path| !is_known(path)) {
            Some(path) => Err(format!("{} is not in log.dirs", path.display())),
            None => Ok(()),
        }
    }
}

fn is_same(path: &Path, other: &Path) -> bool {
    absolute(path).is_ok_and(|path| absolute(other).is_ok_and(|other| path == other))
}

impl FromStr for Cordons {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let entries = text.split(',').map(str::trim).filter(|it| !it.is_empty());
        match entries.collect::<Vec<_>>().as_slice() {
            ["*"] => Ok(Self::All),
            entries if entries.contains(&"*") => Err("either * or a list of directories"),
            entries => Ok(Self::Listed(entries.iter().map(PathBuf::from).collect())),
        }
    }
}

impl Setting for Cordons {
    fn parse(text: &str) -> Result<Self, Expected> {
        text.parse().map_err(Expected::from)
    }

    fn text(&self) -> String {
        match self {
            Self::All => "*".to_owned(),
            Self::Listed(paths) => {
                let paths: Vec<_> = paths.iter().map(|it| it.to_string_lossy()).collect();
                paths.join(",")
            }
        }
    }
}
