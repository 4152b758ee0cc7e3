//! Runs zstd with contexts that are reused.
//!
//! A context takes megabytes from the C allocator, which would keep them in the arena of every thread that has had one.

use std::io::{self, BufRead, BufReader, Read};
use std::sync::Mutex;

use zstd::zstd_safe::{self, CCtx, DCtx};

use crate::mutex::lock;

pub(crate) const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// An upload chooses the size of its decoder.
const MAX_IDLE_DECODER_BYTES: usize = 4 << 20;

static IDLE_ENCODERS: Mutex<Vec<CCtx<'static>>> = Mutex::new(Vec::new());
static IDLE_DECODERS: Mutex<Vec<DCtx<'static>>> = Mutex::new(Vec::new());

/// Replaces the content of `out`, which must have enough capacity, and returns its length.
pub(crate) fn compress(bytes: &[u8], level: i32, out: &mut Vec<u8>) -> io::Result<usize> {
    let mut context = lock(&IDLE_ENCODERS).pop().unwrap_or_default();
    let result = context.compress(out, bytes, level);
    lock(&IDLE_ENCODERS).push(context);
    result.map_err(|code| io::Error::other(zstd_safe::get_error_name(code)))
}

/// Calls `read` with the content of a file, which is decompressed if it is in zstd's format.
pub(crate) fn read_decompressed<T, E: From<io::Error>>(
    file: impl Read,
    read: impl FnOnce(&mut dyn Read) -> Result<T, E>,
) -> Result<T, E> {
    let mut file = BufReader::new(file);
    if !file.fill_buf()?.starts_with(&ZSTD_MAGIC) {
        return read(&mut file);
    }
    let mut context = lock(&IDLE_DECODERS).pop().unwrap_or_default();
    let result = read(&mut zstd::Decoder::with_context(file, &mut context));
    if result.is_ok() && context.sizeof() <= MAX_IDLE_DECODER_BYTES {
        lock(&IDLE_DECODERS).push(context);
    }
    result
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::{compress, read_decompressed};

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

    #[test]
    fn half_read_file_leaves_nothing_for_the_next() {
        let [first, second] =
            [&numbers(50_000), "second"].map(|text| zstd::encode_all(text.as_bytes(), 3).unwrap());
        read_decompressed(&*first, |content| content.read_exact(&mut [0; 10])).unwrap();
        for file in [&*second, b"second"] {
            assert_eq!(read_decompressed(file, |content| io::read_to_string(content)).unwrap(), "second");
        }
    }
}
