//! Discards the unread body of an HTTP/1 request that gets a local reply.
//!
//! Closing a connection with unread data resets it, and the client may lose the response (RFC 9112, section
//! 9.6). So the rest of the body is read and discarded after the response, and the connection stays usable.
//! HTTP/2 resets only the stream.

use std::rc::Rc;

use http::header::{CONNECTION, EXPECT, HeaderValue};
use http::{Request, Response, Version};

use crate::client::responses::body::ResponseBody;
use crate::http1::body::Incoming;
use crate::upstream::upload::Upload;

/// Like [`discard`], for a request that was never prepared for forwarding.
pub(crate) fn discard_request(
    request: Request<Incoming>,
    response: Response<ResponseBody>,
) -> Response<ResponseBody> {
    let expect = request.headers().get(EXPECT);
    let expects_continue =
        expect.is_some_and(|expect| expect.as_bytes().eq_ignore_ascii_case(b"100-continue"));
    discard(request.version(), Upload::new(request.into_body(), expects_continue), response)
}

/// Arranges for the rest of the request body to be discarded after `response` is sent.
pub(crate) fn discard(
    version: Version,
    upload: Option<Rc<Upload>>,
    mut response: Response<ResponseBody>,
) -> Response<ResponseBody> {
    let Some(upload) = upload.filter(|upload| version < Version::HTTP_2 && !upload.is_complete()) else {
        return response;
    };
    // After a failed upload or an unsent `100 Continue`, the start of the next request is unknown.
    if upload.has_failed() || upload.awaits_continue() {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    } else {
        response.body_mut().discard_on_completion(upload);
    }
    response
}
