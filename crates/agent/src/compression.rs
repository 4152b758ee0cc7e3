//! Compresses chunks and decompresses bundles, with zstd.

use std::io::{self, BufRead, BufReader, Read};
use std::sync::Mutex;

use zstd::zstd_safe::{self, CCtx};

use crate::mutex::lock;

pub(crate) const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
const MAX_IDLE_ENCODERS: usize = 4;

/// Reused, because the C allocator would keep a megabyte in the arena of every thread that has had one.
static IDLE_ENCODERS: Mutex<Vec<CCtx<'static>>> = Mutex::new(Vec::new());

/// Replaces the content of `out`, which must have enough capacity, and returns its length.
pub(crate) fn compress(bytes: &[u8], level: i32, out: &mut Vec<u8>) -> io::Result<usize> {
    let mut context = lock(&IDLE_ENCODERS).pop().unwrap_or_default();
    let result = context.compress(out, bytes, level);
    let mut idle_encoders = lock(&IDLE_ENCODERS);
    idle_encoders.push(context);
    idle_encoders.truncate(MAX_IDLE_ENCODERS);
    result.map_err(|code| io::Error::other(zstd_safe::get_error_name(code)))
}

/// Returns the content of a file, which is decompressed if it is in zstd's format.
pub(crate) fn decompress<'a>(file: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut file = BufReader::new(file);
    if !file.fill_buf()?.starts_with(&ZSTD_MAGIC) {
        return Ok(Box::new(file));
    }
    // Never reused: its buffers would still hold parts of another project's bundle.
    Ok(Box::new(zstd::Decoder::with_buffer(file)?))
}

#[cfg(test)]
mod tests {
    use super::compress;

    fn numbers(count: u64) -> String {
        (0..count).map(|number| (number * number).to_string()).collect()
    }

    #[test]
    fn reused_encoder_gives_the_bytes_of_a_new_one() {
        let mut out = Vec::with_capacity(4 << 20);
        for text in [200_000, 10, 20_000, 0, 60_000].map(numbers) {
            compress(text.as_bytes(), 3, &mut out).unwrap();
            assert!(out == zstd::bulk::compress(text.as_bytes(), 3).unwrap(), "{} bytes", text.len());
        }
    }
}
