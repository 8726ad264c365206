//! Generates the table of embedded files from `assets/`, so that adding a file needs no Rust
//! change.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn main() -> io::Result<()> {
    let root = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").expect("Cargo sets this variable"));
    let assets = root.join("assets");
    println!("cargo::rerun-if-changed={}", assets.display());
    println!("cargo::rerun-if-changed=build.rs");
    let mut names = Vec::new();
    list(&assets, "", &mut names)?;
    names.sort();
    let mut table = format!("static EMBEDDED: [Embedded; {}] = [\n", names.len());
    for name in &names {
        let path = assets.join(name);
        writeln!(
            table,
            "    Embedded::new({name:?}, include_bytes!({path:?})),"
        )
        .expect("writing to a string does not fail");
    }
    table.push_str("];\n");
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets this variable"));
    fs::write(out.join("assets.rs"), table)
}

/// Adds the slash-separated paths of the files under a directory, skipping hidden ones.
fn list(directory: &Path, prefix: &str, names: &mut Vec<String>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        let Some(name) = name.to_str().filter(|name| !name.starts_with('.')) else {
            continue;
        };
        let name = format!("{prefix}{name}");
        match entry.file_type()?.is_dir() {
            true => list(&entry.path(), &format!("{name}/"), names)?,
            false => names.push(name),
        }
    }
    Ok(())
}
