//! Secret files and nonces.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use millrace_model::Secret;

/// Permission bits for group and others.
const OTHERS: u32 = 0o077;

/// Reads a file that only its owner can access.
pub(crate) fn read(path: &Path) -> Result<Secret, String> {
    let failed = |error| format!("{}: {error}", path.display());
    if std::fs::metadata(path)
        .map_err(failed)?
        .permissions()
        .mode()
        & OTHERS
        != 0
    {
        let reason = "other users can read or write the file; restrict it with `chmod 600`";
        return Err(format!("{}: {reason}", path.display()));
    }
    let bytes = std::fs::read(path).map_err(failed)?;
    Ok(Secret::new(millrace_model::text::to_utf8(bytes)))
}

/// Returns unpredictable bytes.
pub(crate) fn nonce() -> [u8; 32] {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new());
    random.expect("Linux provides random numbers").expose()
}
