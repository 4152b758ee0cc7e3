use std::net::SocketAddr;
use std::time::Duration;

use temps_core::model::Health;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::{check, health_config};

/// The host and path of a request, and the status and `Location` of its response.
type Page = (&'static str, u16, &'static str);

/// Starts a server that responds after `delay`, with 404 for unknown pages.
async fn start_site(pages: &[Page], delay: Duration) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("local address");
    let pages = pages.to_vec();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                let Ok(byte) = stream.read_u8().await else { return };
                head.push(byte);
            }
            let response = respond(&pages, &String::from_utf8_lossy(&head));
            tokio::time::sleep(delay).await;
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    address
}

fn respond(pages: &[Page], head: &str) -> String {
    let path = head.split(' ').nth(1).expect("a request line");
    let host = head.lines().find_map(|line| line.strip_prefix("host: ")).expect("a Host header");
    let scheme = if head.contains("x-forwarded-proto: https") { "https://" } else { "" };
    let url = format!("{scheme}{host}{path}");
    let (_, status, location) = pages.iter().copied().find(|page| page.0 == url).unwrap_or(("", 404, ""));
    let header = if location.is_empty() { String::new() } else { format!("location: {location}\r\n") };
    format!("HTTP/1.1 {status} Status\r\n{header}content-length: 0\r\n\r\n")
}

async fn assert_result(pages: &[Page], health: &Health, passed: bool, text: &str) {
    let health = Health { timeout: health_config().timeout, ..health.clone() };
    let result = check(start_site(pages, Duration::ZERO).await, "a.test", &health).await;
    assert_eq!((result.passed, result.text.as_str()), (passed, text), "{pages:?}");
}

#[tokio::test]
async fn follows_five_redirects_on_the_same_host() {
    let pages = [
        ("a.test/", 301, "/catalog/"),
        ("a.test/catalog/", 302, "../auth/login?next=/#form"),
        ("a.test/auth/login?next=/", 303, "//A.test/one"),
        ("a.test/one", 307, "http://a.test/two"),
        ("a.test/two", 308, "?lang=en"),
        ("a.test/two?lang=en", 200, ""),
    ];
    assert_result(&pages, &Health::default(), true, "answered 200 after a redirect").await;
}

#[tokio::test]
async fn repeats_the_request_as_https_if_the_application_demands_it() {
    let health = health_config();
    let redirect = ("a.test/up", 301, "https://a.test/up");
    assert_result(
        &[redirect, ("https://a.test/up", 200, "")],
        &health,
        true,
        "answered 200 after a redirect",
    )
    .await;
    let address = start_site(&[redirect, ("https://a.test/up", 301, redirect.2)], Duration::ZERO).await;
    let result = check(address, "a.test", &health).await;
    assert!(!result.passed && result.text.contains("ignores X-Forwarded-Proto"), "{result:?}");
}

#[tokio::test]
async fn last_response_must_have_the_expected_status() {
    let pages = [("a.test/", 302, "/login?next=/"), ("a.test/login?next=/", 500, "")];
    let text = "after a redirect to /login: answered 500, expected 200";
    assert_result(&pages, &Health::default(), false, text).await;
}

#[tokio::test]
async fn explains_redirects_that_it_does_not_follow() {
    let advice = "in [health], set `path` to a page that does not redirect, or set `expect = 301`";
    for (location, reason) in [
        ("ftp://a.test/ok", "redirects to ftp:// are not followed"),
        ("http://b.test/ok", "redirects to another host are not followed"),
        ("http://a.test:8080/ok", "redirects to another port are not followed"),
        ("//a.test@b.test/ok", "redirects to another host are not followed"),
        ("http://[", "the location is not a valid URL"),
    ] {
        let pages = [("a.test/", 301, location), ("a.test/ok", 200, ""), ("b.test/ok", 200, "")];
        let text = format!("answered 301 to {location}, expected 200: {reason}; {advice}");
        assert_result(&pages, &Health::default(), false, &text).await;
    }
    let pages = [("a.test/", 301, "/login"), ("a.test/login", 302, "/login")];
    let text = format!(
        "after a redirect to /login: answered 302 to /login, expected 200: more than 5 redirects, possibly a loop (the check keeps no cookies); {advice}"
    );
    assert_result(&pages, &Health::default(), false, &text).await;
}

#[tokio::test]
async fn follows_no_redirect_for_another_path_or_an_expected_redirect() {
    let pages = [("a.test/", 302, "/login"), ("a.test/healthz", 302, "/login"), ("a.test/login", 200, "")];
    for (path, expect, passed, text) in [
        (
            "/healthz",
            200,
            false,
            "answered 302 to /login, expected 200: only a check of / follows redirects to another path; in [health], \
             set `path` to a page that does not redirect, or set `expect = 302`",
        ),
        ("/", 302, true, "answered 302"),
        ("/", 301, false, "answered 302 to /login, expected 301"),
    ] {
        let health = Health { path: path.to_owned(), expect, ..Health::default() };
        assert_result(&pages, &health, passed, text).await;
    }
}

#[tokio::test]
async fn redirects_share_one_timeout() {
    let pages = [("a.test/", 302, "/login"), ("a.test/login", 200, "")];
    let address = start_site(&pages, Duration::from_millis(200)).await;
    let result = check(address, "a.test", &Health { timeout: 300, ..Health::default() }).await;
    assert!(!result.passed && result.text.ends_with("no response within 300ms"), "{result:?}");
}
