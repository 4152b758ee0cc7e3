//! Size limits on request fields. The limits keep oversized input out of the replicated log. The syntax of
//! names is validated later, when a log entry is applied.

use temps_core::limits::MAX_NAMES;
use tonic::Status;

use crate::result::ApiResult;

/// Maximum length of a name, address, path or version.
const MAX_TEXT_BYTES: usize = 256;
const MAX_IDEMPOTENCY_KEY_BYTES: usize = 128;
const MAX_BUNDLE_BYTES: u64 = 4 << 30;

pub(crate) fn check_text_length(label: &str, text: &str) -> ApiResult<()> {
    check_max_len(label, text, MAX_TEXT_BYTES)
}

pub(crate) fn check_max_len(label: &str, text: &str, max_bytes: usize) -> ApiResult<()> {
    if text.len() <= max_bytes {
        return Ok(());
    }
    Err(Status::invalid_argument(format!("{label} is {} bytes long; the limit is {max_bytes}", text.len())))
}

pub(crate) fn check_names<'a>(
    label: &str,
    mut names: impl ExactSizeIterator<Item = &'a String>,
) -> ApiResult<()> {
    if names.len() > MAX_NAMES {
        return Err(Status::invalid_argument(format!(
            "the request contains {} {label}s; the limit is {MAX_NAMES}",
            names.len()
        )));
    }
    names.try_for_each(|name| check_text_length(label, name))
}

pub(crate) fn check_environment(project: &str, environment: &str) -> ApiResult<()> {
    check_text_length("the project name", project)?;
    check_text_length("the environment name", environment)
}

pub(crate) fn check_idempotency_key(key: &str) -> ApiResult<()> {
    if (1..=MAX_IDEMPOTENCY_KEY_BYTES).contains(&key.len()) {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "an idempotency key must have 1 to {MAX_IDEMPOTENCY_KEY_BYTES} characters"
    )))
}

pub(crate) fn check_bundle(digest: &str, bytes: u64) -> ApiResult<()> {
    check_digest_format(digest)?;
    if bytes == 0 || bytes > MAX_BUNDLE_BYTES {
        let max_size = temps_core::text::bytes(MAX_BUNDLE_BYTES);
        return Err(Status::invalid_argument(format!(
            "the bundle is {bytes} bytes; the size must be between 1 byte and {max_size}"
        )));
    }
    Ok(())
}

/// Validates a digest strictly, because digests are used as file names.
pub(crate) fn check_digest_format(digest: &str) -> ApiResult<()> {
    if digest.len() == 64 && digest.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f')) {
        return Ok(());
    }
    Err(Status::invalid_argument("a digest must be a SHA-256 hash of 64 lower-case hexadecimal digits"))
}
