//! Identifies and checks a request, and reads its body, before the request is forwarded.

pub(crate) mod admission;
pub(crate) mod guesses;
pub(crate) mod request_id;
pub(crate) mod requested_host;
pub(crate) mod unread_body;
pub(crate) mod upload_buffer;
