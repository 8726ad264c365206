//! Finds the commit that is being built.

use std::path::PathBuf;
use std::process::Command;

/// The commit in a source archive, and a placeholder elsewhere. See `.gitattributes`.
const ARCHIVED: &str = include_str!("../archived-commit");

/// The length of an abbreviated commit.
const DIGITS: usize = 12;

/// Returns a block that evaluates `expression`, and that Cargo compiles again if the commit changes.
pub(crate) fn expand(expression: impl FnOnce(Option<&str>) -> String) -> String {
    let mut inputs = r#"const _: Option<&str> = option_env!("MILLRACE_COMMIT");"#.to_owned();
    let commit = std::env::var("MILLRACE_COMMIT").ok().or_else(archived);
    let commit = commit.or_else(|| {
        // Untracked sources, as in Cargo's registry, may lie inside an unrelated repository.
        git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
        if let Some(log) = log_of_head() {
            inputs += &format!("const _: &[u8] = include_bytes!({log:?});");
        }
        let abbreviation = format!("--abbrev={DIGITS}");
        git(&[
            "describe",
            "--always",
            "--dirty",
            "--exclude=*",
            &abbreviation,
        ])
    });
    format!("{{ {inputs} {} }}", expression(commit.as_deref()))
}

fn archived() -> Option<String> {
    let commit = ARCHIVED.get(..DIGITS)?;
    let is_hash = commit.bytes().all(|it| it.is_ascii_hexdigit());
    is_hash.then(|| commit.to_owned())
}

/// Returns the file that grows with every commit and checkout, if the repository keeps it.
fn log_of_head() -> Option<String> {
    let log = package()?.join(git(&["rev-parse", "--git-path", "logs/HEAD"])?);
    log.canonicalize().ok()?.to_str().map(str::to_owned)
}

fn git(arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    let output = command
        .args(arguments)
        .current_dir(package()?)
        .output()
        .ok()?;
    let stdout = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| stdout.trim().to_owned())
}

/// Returns the directory of the package that calls the macro.
fn package() -> Option<PathBuf> {
    std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from)
}
