//! Random numbers that are not secrets.

/// Returns a random number. It is predictable, so it must not be used for keys or tokens.
#[inline]
#[must_use]
pub fn random() -> u64 {
    #[cfg(feature = "simulated")]
    if let Some(random) = crate::simulated::random() {
        return random;
    }
    fastrand::u64(..)
}

/// Returns 128 unpredictable bits, for unique identifiers.
///
/// # Errors
/// The operating system fails to provide random bytes.
pub fn random_bits() -> std::io::Result<[u8; 16]> {
    #[cfg(feature = "simulated")]
    if let (Some(first), Some(second)) = (crate::simulated::random(), crate::simulated::random()) {
        return Ok(((u128::from(first) << 64) | u128::from(second)).to_be_bytes());
    }
    let mut bits = [0; 16];
    // SAFETY: the pointer and the length are those of `bits`, which is writable.
    let filled = unsafe { libc::getrandom(bits.as_mut_ptr().cast(), bits.len(), 0) };
    match usize::try_from(filled) {
        Ok(16) => Ok(bits),
        Ok(_) => Err(std::io::ErrorKind::UnexpectedEof.into()),
        Err(_) => Err(std::io::Error::last_os_error()),
    }
}
