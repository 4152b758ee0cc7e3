//! The response for environments in maintenance mode.
//!
//! This response is intentional, so it is left out of the request counters and cannot affect release
//! analysis. Requests already in flight complete normally, as do requests forwarded by an edge that does not
//! know about the maintenance yet.

use bytes::Bytes;
use http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, HeaderMap, HeaderValue, RETRY_AFTER, VARY};
use http::{Response, StatusCode};
use temps_core::model::Maintenance;

use super::body::ResponseBody;
use crate::client::connections::ActiveRequest;
use crate::client::connections::tls::ACME_CHALLENGE_PATH;

const TITLE: &str = "Down for maintenance";
const DEFAULT_MESSAGE: &str = "Please try again in a few minutes.";

/// Whether a request bypasses maintenance mode. ACME challenges are exempt, so that an application can still
/// validate its domain. The cluster's own challenges are handled before this check.
pub(crate) fn bypasses_maintenance(path: &str) -> bool {
    let is_token = |rest: &str| rest.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_');
    path.strip_prefix(ACME_CHALLENGE_PATH).is_some_and(is_token)
}

/// Format of the response body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Html,
    Json,
    Text,
}

impl Format {
    /// Picks the first supported type in `Accept`, or plain text if there is none. Browsers list HTML first.
    fn negotiate(headers: &HeaderMap) -> Self {
        let lines = headers.get_all(ACCEPT).iter().filter_map(|line| line.to_str().ok());
        let mut formats = lines.flat_map(|line| line.split(',')).map(|range| {
            let media_type = range.split_once(';').map_or(range, |(media_type, _)| media_type).trim();
            match media_type.to_ascii_lowercase().as_str() {
                "text/html" | "application/xhtml+xml" => Some(Format::Html),
                "text/plain" => Some(Format::Text),
                "application/json" => Some(Format::Json),
                media_type if media_type.ends_with("+json") => Some(Format::Json),
                _ => None,
            }
        });
        formats.find_map(|body_format| body_format).unwrap_or(Format::Text)
    }

    fn content_type(self) -> HeaderValue {
        HeaderValue::from_static(match self {
            Format::Html => "text/html; charset=utf-8",
            Format::Json => "application/json",
            Format::Text => "text/plain; charset=utf-8",
        })
    }

    fn body(self, message: &str) -> String {
        match self {
            Format::Text => format!("{TITLE}. {message}\n"),
            Format::Json => {
                serde_json::json!({ "error": "maintenance", "title": TITLE, "message": message }).to_string()
            }
            Format::Html => {
                let message = escape_html(message);
                format!(
                    "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
                     <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
                     <meta name=\"robots\" content=\"noindex\">\n<title>{TITLE}</title>\n\
                     <style>:root{{color-scheme:light dark}}body{{font:1.125rem/1.5 system-ui,sans-serif;\
                     max-width:36rem;margin:20vh auto;padding:0 1.5rem}}</style>\n</head>\n\
                     <body>\n<main>\n<h1>{TITLE}</h1>\n<p>{message}</p>\n</main>\n</body>\n</html>\n"
                )
            }
        }
    }
}

fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Builds the 503 response in the format that the client accepts.
pub(crate) fn response(
    maintenance: &Maintenance,
    headers: &HeaderMap,
    active_request: ActiveRequest,
) -> Response<ResponseBody> {
    let body_format = Format::negotiate(headers);
    let text = body_format.body(maintenance.message.as_deref().unwrap_or(DEFAULT_MESSAGE));
    let mut response = Response::new(ResponseBody::text(Bytes::from(text), Some(active_request)));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, body_format.content_type());
    headers.insert(RETRY_AFTER, HeaderValue::from(maintenance.retry_after));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(VARY, HeaderValue::from_static("accept"));
    response
}

#[cfg(test)]
mod tests {
    use http::header::ACCEPT;
    use http::{HeaderMap, HeaderValue};

    use super::{Format, bypasses_maintenance};

    #[test]
    fn picks_first_supported_accept_type() {
        let check = |accept: &'static str, expected| {
            let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))]);
            assert_eq!(Format::negotiate(&headers), expected, "{accept}");
        };
        check("text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8", Format::Html);
        check("application/json, text/plain, */*", Format::Json);
        check("application/problem+json", Format::Json);
        check("image/avif, TEXT/HTML;q=0.5", Format::Html);
        check("*/*", Format::Text);
        check("text/plain", Format::Text);
        assert_eq!(Format::negotiate(&HeaderMap::new()), Format::Text);
    }

    #[test]
    fn only_acme_challenges_are_exempt() {
        assert!(bypasses_maintenance("/.well-known/acme-challenge/aZ0_-"));
        for path in ["/", "/.well-known/acme-challenge", "/.well-known/acme-challenge/../../admin"] {
            assert!(!bypasses_maintenance(path), "{path}");
        }
    }

    #[test]
    fn escapes_message_in_every_format() {
        let message = r#"5 < 6 & "so" </p>"#;
        assert!(Format::Html.body(message).contains(r#"<p>5 &lt; 6 &amp; "so" &lt;/p&gt;</p>"#));
        let json: serde_json::Value = serde_json::from_str(&Format::Json.body(message)).unwrap();
        assert_eq!(json["message"], message);
        assert!(Format::Text.body(message).contains(message));
    }
}
