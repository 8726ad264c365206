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
    let (mut file, seed) = (BufReader::new(file), log.checksum_seed());
    let (mut position, mut bytes) = (0, [0; FRAME_HEADER_LEN]);
    loop {
        match file.read_exact(&mut bytes) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
            result => result?,
        }
        let header = FrameHeader::parse(&bytes, seed).ok();
        let step = header.map_or(FRAME_ALIGN, |it| it.len());
        header.into_iter().for_each(|it| visit(position, it));
        file.seek_relative(step as i64 - FRAME_HEADER_LEN as i64)?;
        position += step as u64;
    }
}
