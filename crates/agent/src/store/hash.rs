//! Computes SHA-256 digests, in hexadecimal.

use std::io::{self, Read};
use std::path::PathBuf;

use sha2::{Digest, Sha256};

pub(crate) async fn hash_file(path: PathBuf) -> io::Result<String> {
    tokio::task::spawn_blocking(move || hash_reader(std::fs::File::open(path)?)).await?
}

pub(crate) fn hash_reader(reader: impl Read) -> io::Result<String> {
    let mut reader = HashingReader::new(reader);
    io::copy(&mut reader, &mut io::sink())?;
    Ok(reader.into_digest())
}

/// Hashes what is read through it.
pub(crate) struct HashingReader<R>(R, Sha256);

impl<R> HashingReader<R> {
    pub(crate) fn new(reader: R) -> Self {
        Self(reader, Sha256::new())
    }

    pub(crate) fn into_digest(self) -> String {
        hex::encode(self.1.finalize())
    }
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buf)?;
        self.1.update(&buf[..length]);
        Ok(length)
    }
}
