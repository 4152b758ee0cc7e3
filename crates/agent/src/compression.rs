//! Compresses chunks, and decompresses chunks and bundles, with zstd.

use std::io::{self, BufRead, BufReader, Read};

use parking_lot::Mutex;
use zstd::zstd_safe::{self, CCtx, DCtx, DParameter, InBuffer, OutBuffer, ResetDirective};

pub(crate) const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
const MAX_IDLE_ENCODERS: usize = 4;

/// Reused, because the C allocator would keep a megabyte in the arena of every thread that has had one.
static IDLE_ENCODERS: Mutex<Vec<CCtx<'static>>> = Mutex::new(Vec::new());

/// Replaces the content of `out`, which must have enough capacity, and returns its length.
pub(crate) fn compress(bytes: &[u8], level: i32, out: &mut Vec<u8>) -> io::Result<usize> {
    let mut context = IDLE_ENCODERS.lock().pop().unwrap_or_default();
    let result = context.compress(out, bytes, level);
    let mut idle_encoders = IDLE_ENCODERS.lock();
    idle_encoders.push(context);
    idle_encoders.truncate(MAX_IDLE_ENCODERS);
    result.map_err(zstd_error)
}

/// Decodes straight into the caller's buffer, so it holds neither the whole input nor a window of its own.
pub(crate) struct ChunkDecoder(DCtx<'static>);

impl ChunkDecoder {
    pub(crate) fn new() -> io::Result<Self> {
        let mut context = DCtx::create();
        context.set_parameter(DParameter::StableOutBuffer(true)).map_err(zstd_error)?;
        Ok(Self(context))
    }

    /// Replaces the content of `out`. Returns `false` if the input is invalid, truncated, or exceeds the capacity of `out`.
    pub(crate) fn decode(&mut self, mut input: impl BufRead, out: &mut Vec<u8>) -> io::Result<bool> {
        self.0.reset(ResetDirective::SessionOnly).map_err(zstd_error)?;
        out.clear();
        let mut out = OutBuffer::around(out);
        let mut is_complete = false;
        loop {
            let mut part = InBuffer::around(input.fill_buf()?);
            if part.src.is_empty() {
                return Ok(is_complete);
            }
            let Ok(missing_bytes) = self.0.decompress_stream(&mut out, &mut part) else { return Ok(false) };
            is_complete = missing_bytes == 0;
            let length = part.pos();
            // The decoders for zstd's legacy formats stall on a full buffer instead of failing.
            if length == 0 {
                return Ok(false);
            }
            input.consume(length);
        }
    }
}

fn zstd_error(code: usize) -> io::Error {
    io::Error::other(zstd_safe::get_error_name(code))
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
    use std::io::BufReader;

    use super::{ChunkDecoder, compress};

    fn numbers(count: u64) -> String {
        (0..count).map(|number| (number * number).to_string()).collect()
    }

    #[test]
    fn decoder_rejects_bad_input_and_stays_usable() {
        let text = numbers(100_000).into_bytes();
        let frame = zstd::bulk::compress(&text, 3).unwrap();
        let frame_without_size = zstd::encode_all(text.as_slice(), 3).unwrap();
        let mut decoder = ChunkDecoder::new().unwrap();
        let mut decode = |input: &[u8], capacity| {
            let mut out = Vec::with_capacity(capacity);
            decoder.decode(BufReader::with_capacity(1000, input), &mut out).unwrap().then_some(out)
        };
        for frame in [frame, frame_without_size] {
            let with_suffix = [&frame, &b"x"[..]].concat();
            for input in [&frame[..frame.len() - 1], &frame[1..], &with_suffix, &frame.repeat(2), &[]] {
                assert!(decode(input, text.len()).is_none(), "{} bytes", input.len());
            }
            let legacy_frame = b"\x27\xb5\x2f\xfd\x00\x00\x40\x00\x03abc\xc0\x00\x00";
            assert!(decode(&[&frame, &legacy_frame[..]].concat(), text.len()).is_none());
            assert!(decode(&frame, text.len() - 1).is_none());
            assert!(decode(&frame, text.len()).unwrap() == text);
        }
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
