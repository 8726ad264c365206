//! The settings for several data directories.

use std::path::PathBuf;

use millrace_model::DirectoryId;

use super::sourced::{Layer, Report};
use super::value::{Expected, Setting, is_none};
use crate::data_dir::METADATA_DIR;

/// Maximum number of data directories. Each adds journals, threads and a probe.
const MAX_DIRECTORIES: usize = 64;

/// A comma-separated list of directories, or `none`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Paths(pub Vec<PathBuf>);

impl Setting for Paths {
    fn parse(text: &str) -> Result<Self, Expected> {
        let paths: Vec<PathBuf> = elements(text)
            .map(PathBuf::parse)
            .collect::<Result<_, _>>()?;
        let overlaps = |path: &PathBuf| paths.iter().filter(|it| it.starts_with(path)).count() > 1;
        if paths.len() > MAX_DIRECTORIES || paths.iter().any(overlaps) {
            return Err(format!(
                "at most {MAX_DIRECTORIES} distinct directories, none inside another"
            )
            .into());
        }
        Ok(Self(paths))
    }

    fn text(&self) -> String {
        list(self.0.iter().map(Setting::text))
    }
}

/// A comma-separated list of directory IDs, or `none`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirectoryIds(pub Vec<DirectoryId>);

impl Setting for DirectoryIds {
    fn parse(text: &str) -> Result<Self, Expected> {
        let ids: Result<_, _> = elements(text).map(str::parse).collect();
        ids.map(Self)
            .map_err(|_| "none, or directory IDs of 32 hexadecimal digits".into())
    }

    fn text(&self) -> String {
        list(self.0.iter().map(DirectoryId::to_string))
    }
}

fn elements(text: &str) -> impl Iterator<Item = &str> {
    text.split(',')
        .map(str::trim)
        .filter(|it| !it.is_empty() && !is_none(text))
}

fn list(elements: impl Iterator<Item = String>) -> String {
    let joined = elements.reduce(|list, next| format!("{list},{next}"));
    joined.unwrap_or_else(|| "none".to_owned())
}

/// Sets `data.dir` to the directory that holds the metadata.
pub(super) fn resolve(layer: &mut Layer, report: &mut Report) {
    let (data_dir, data_dirs) = (
        layer.effective("data.dir").clone(),
        layer.effective("data.dirs").clone(),
    );
    let is_alias = data_dir.name != "data.dir";
    // Like a single entry, a list in `log.dirs` replaces the `data.dir` of an image or a package.
    let is_replaced = data_dirs.name != "data.dirs" && data_dirs.overrides(&data_dir);
    if let Some(first) = elements(&data_dirs.text).next() {
        if is_alias && data_dir.overrides(&data_dirs) {
            layer.replace("data.dirs", data_dir.with_text("none"));
        } else if is_alias || is_replaced || layer.is_default("data.dir") {
            layer.replace("data.dir", data_dirs.with_text(first));
        }
    }
    let Some(desired) = layer.kafka("metadata.log.dir").cloned() else {
        return;
    };
    let current = layer.effective("data.dir").clone();
    let path = PathBuf::parse(current.text.trim());
    if path == PathBuf::parse(desired.text.trim()) {
        return;
    }
    // Earlier releases ignored the setting, and their directories must still open.
    if path.is_ok_and(|it| it.join(METADATA_DIR).is_dir()) {
        return report.add_warning(format!(
            "metadata.log.dir applies only to a new broker: the metadata stays in {}",
            current.text
        ));
    }
    if elements(&layer.effective("data.dirs").text)
        .next()
        .is_none()
    {
        layer.replace("data.dirs", current);
    }
    layer.replace("data.dir", desired);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use std::path::Path;

    use super::*;
    use crate::config::Layers;

    fn directories(file: &str) -> [String; 2] {
        let layers = Layers::default().toml(file, Path::new("server.properties"));
        let config = layers.unwrap().build().unwrap().config;
        [config.data_dir.text(), config.data_dirs.text()]
    }

    #[test]
    fn the_first_directory_holds_the_metadata_by_default() {
        for (file, expected) in [
            ("log.dirs=/a,", ["/a", "none"]),
            ("log.dirs=/a, /b", ["/a", "/a,/b"]),
            ("log.dirs=/a,/b\nlog.dir=/c", ["/a", "/a,/b"]),
            ("log.dirs=/c\nlog.dir=/a,/b", ["/c", "none"]),
            ("log.dirs=/a,/b\ndata.dir=/m", ["/m", "/a,/b"]),
            ("log.dirs=/a,/b\nmetadata.log.dir=/b", ["/b", "/a,/b"]),
            ("log.dirs=/a\nmetadata.log.dir=/m", ["/m", "/a"]),
        ] {
            assert_eq!(directories(file), expected, "{file}");
        }
    }

    #[test]
    fn a_list_in_the_environment_replaces_the_directory_of_the_file() {
        for (name, expected) in [("MILLRACE_LOG_DIRS", "/a"), ("MILLRACE_DATA_DIRS", "/m")] {
            let layers = Layers::default().toml("data.dir = \"/m\"", Path::new("millrace.toml"));
            let layers = layers.unwrap().environment([(name.into(), "/a,/b".into())]);
            assert_eq!(layers.build().unwrap().config.data_dir.text(), expected);
        }
    }

    #[test]
    fn existing_metadata_stays_where_it_is() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join(METADATA_DIR)).unwrap();
        let path = dir.path().to_str().unwrap();
        let file = format!("log.dirs={path}\nmetadata.log.dir=/m");
        assert_eq!(directories(&file), [path, "none"]);
    }
}
