//! Finds the frames in a file without trusting anything between them.

use std::io::{self, BufReader, ErrorKind, Read, Seek};

use millrace_model::{FRAME_ALIGN, FRAME_HEADER_LEN, FrameHeader, LogId};

/// Calls `visit` with the position of each valid frame header of `log` in a file, with blocking
/// reads. The batches are not validated.
///
/// # Errors
/// The file cannot be read.
pub fn find_frame_headers(
    file: impl Read + Seek,
    log: LogId,
    mut visit: impl FnMut(u64, FrameHeader),
) -> io::Result<()> {
    let visit_all = |position, header| {
        visit(position, header);
        false
    };
    find_frame_header(file, log, visit_all).map(drop)
}

/// Returns the first valid frame header of `log` in a file that `matches`, with blocking reads.
///
/// # Errors
/// The file cannot be read.
pub fn find_frame_header(
    file: impl Read + Seek,
    log: LogId,
    mut matches: impl FnMut(u64, FrameHeader) -> bool,
) -> io::Result<Option<FrameHeader>> {
    let (mut file, seed) = (BufReader::new(file), log.checksum_seed());
    let (mut position, mut bytes) = (0, [0; FRAME_HEADER_LEN]);
    loop {
        match file.read_exact(&mut bytes) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
            result => result?,
        }
        let header = FrameHeader::parse(&bytes, seed).ok();
        if header.is_some_and(|it| matches(position, it)) {
            return Ok(header);
        }
        let step = header.map_or(FRAME_ALIGN, |it| it.len());
        file.seek_relative(step as i64 - FRAME_HEADER_LEN as i64)?;
        position += step as u64;
    }
}
