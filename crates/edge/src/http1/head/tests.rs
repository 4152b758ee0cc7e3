use bytes::Bytes;
use http::Method;

use super::{ParseResult, parse_request, parse_response};
use crate::http1::framing::Decoder;

/// Parses a request and formats its method, path, body length, `is_last` flag and the remaining input.
fn describe_request(text: &str) -> String {
    let mut buffer = Bytes::copy_from_slice(text.as_bytes());
    match parse_request(&mut buffer) {
        ParseResult::Incomplete => "part".to_owned(),
        ParseResult::Unsupported => {
            assert_eq!(buffer, text, "the input is left intact for hyper");
            "other".to_owned()
        }
        ParseResult::Complete(head) => {
            let (request, length, is_last) = (head.request, head.body_length, head.is_last);
            let rest = String::from_utf8(buffer.to_vec()).unwrap();
            format!("{} {} {length} {is_last} {rest:?}", request.method(), request.uri())
        }
    }
}

#[test]
fn parses_common_requests() {
    let check = |text: &str, expected: &str| assert_eq!(describe_request(text), expected, "{text:?}");
    check("GET /a?b HTTP/1.1\r\nHost: a\r\n\r\nGET", "GET /a?b 0 false \"GET\"");
    check("GET / HTTP/1.1\r\nConnection: keep-alive, Close\r\n\r\n", "GET / 0 true \"\"");
    check("POST / HTTP/1.1\r\ncontent-length: 5\r\n\r\nhello", "POST / 5 false \"hello\"");
    check("GET / HTTP/1.1\r\nHost: a\r\n", "part");
    check("GE", "part");
}

#[test]
fn leaves_ambiguous_requests_to_hyper() {
    let lines = [
        "Transfer-Encoding: chunked",
        "Transfer-Encoding: chunked\r\nContent-Length: 5",
        "Content-Length: 5\r\nContent-Length: 5",
        "Content-Length: 5\r\nContent-Length: 6",
        "Content-Length: 5, 5",
        "Content-Length: +5",
        "Content-Length: ",
        "Content-Length: 0x5",
        "Content-Length: 99999999999999999999",
        "Content-Length : 5",
        "Content-Length:\r\n 5",
        "Expect: 100-continue",
        "Connection: upgrade\r\nUpgrade: websocket",
        "a\u{0}b: c",
    ];
    for line in lines {
        assert_eq!(
            describe_request(&format!("POST / HTTP/1.1\r\nHost: a\r\n{line}\r\n\r\nhello")),
            "other",
            "{line:?}"
        );
    }
    for text in [
        "GET / HTTP/1.0\r\n\r\n",
        "CONNECT a:80 HTTP/1.1\r\n\r\n",
        "PRI * HTTP/2.0\r\n\r\n",
        "GET  / HTTP/1.1\r\n\r\n",
    ] {
        assert_eq!(describe_request(text), "other", "{text:?}");
    }
}

/// Describes a response's framing and whether the connection closes afterwards. `None` if the response is
/// invalid.
fn describe_response(method: &Method, text: &str) -> Option<String> {
    let mut buffer = Bytes::copy_from_slice(text.as_bytes());
    let head = parse_response(&mut buffer, method).ok()??;
    let framing = match head.decoder {
        Decoder::Exact(n) => n.to_string(),
        Decoder::Chunked(_) => "chunks".to_owned(),
        Decoder::UntilClose => "to the end".to_owned(),
    };
    Some(if head.is_last { format!("{framing}, last") } else { framing })
}

#[test]
fn determines_response_framing() {
    let check = |status: &str, lines: &str, expected: Option<&str>| {
        let actual = describe_response(&Method::GET, &format!("HTTP/1.1 {status}\r\n{lines}\r\n"));
        assert_eq!(actual.as_deref(), expected, "{status} {lines:?}");
    };
    check("200 OK", "content-length: 5\r\n", Some("5"));
    check("200 OK", "content-length: 5, 5\r\ncontent-length: 5\r\n", Some("5"));
    check("200 OK", "content-length: 5\r\ncontent-length: 6\r\n", None);
    check("200 OK", "content-length: five\r\n", None);
    check("200 OK", "transfer-encoding: chunked\r\n", Some("chunks"));
    check("200 OK", "transfer-encoding: chunked\r\ncontent-length: 5\r\n", Some("chunks, last"));
    check("200 OK", "transfer-encoding: gzip\r\n", Some("to the end, last"));
    check("200 OK", "", Some("to the end, last"));
    check("200 OK", "content-length: 5\r\nconnection: close\r\n", Some("5, last"));
    check("204 No Content", "content-length: 5\r\n", Some("0"));
    check("304 Not Modified", "content-length: 5\r\n", Some("0"));
    check("103 Early Hints", "", Some("0"));
    assert_eq!(
        describe_response(&Method::HEAD, "HTTP/1.1 200\r\ncontent-length: 5\r\n\r\n").as_deref(),
        Some("0")
    );
    let describe_http10 =
        |lines: &str| describe_response(&Method::GET, &format!("HTTP/1.0 200 OK\r\n{lines}\r\n"));
    assert_eq!(describe_http10("content-length: 5\r\n").as_deref(), Some("5, last"));
    assert_eq!(describe_http10("content-length: 5\r\nconnection: keep-alive\r\n").as_deref(), Some("5"));
    assert_eq!(describe_http10("transfer-encoding: chunked\r\n"), None);
}
