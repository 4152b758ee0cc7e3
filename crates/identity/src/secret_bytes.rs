//! Generates and derives secret keys.

use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use aws_lc_rs::{hmac, rand};

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    rand::fill(&mut bytes).expect("the operating system provides random bytes");
    bytes
}

/// Derives a key with HKDF-SHA256.
pub(crate) fn hkdf(salt: &[u8], secret: &[u8], info: &[u8]) -> [u8; 32] {
    let mut key = [0; 32];
    let secret = Salt::new(HKDF_SHA256, salt).extract(secret);
    let result = secret.expand(&[info], HKDF_SHA256).and_then(|okm| okm.fill(&mut key));
    result.expect("SHA-256 output is 32 bytes");
    key
}

/// Returns the HMAC-SHA256 of `text`.
pub(crate) fn hmac(key: &[u8], text: &str) -> [u8; 32] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes());
    tag.as_ref().try_into().expect("SHA-256 output is 32 bytes")
}
