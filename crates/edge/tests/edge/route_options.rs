//! Route options: host redirects, access control, prefix stripping and response compression.

use temps_core::routing::table::{Options, Table};

use crate::responses::app_with_response;
use crate::streams::start_edge_pair_with;
use crate::support::{App, Client, Edge, Response, choice, get, route_mut, table, target};

/// SHA-256 of `ann:secret`.
const LOGIN_HASH: &str = "816f9bf0766e9b74f04ecb467e9977d9b3c0ac5af8b6373246d575de00d2c8ad";

async fn start_with_options(options: Options, edit_table: impl FnOnce(&mut Table)) -> (Edge, App) {
    let edge = Edge::start_single().await;
    let app = App::start("a").await;
    let mut table = table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[]);
    route_mut(&mut table).options = options;
    edit_table(&mut table);
    edge.apply_table(1, table).await;
    (edge, app)
}

pub(crate) async fn get_with_headers(edge: &Edge, path: &str, headers: &str) -> Response {
    let mut client = Client::connect(edge.http).await;
    client.send(format!("GET {path} HTTP/1.1\r\nHost: a.test\r\n{headers}\r\n")).await;
    client.read_response().await
}

#[tokio::test(flavor = "multi_thread")]
async fn redirects_alias_to_primary_host_with_path_and_port() {
    let redirect = Some(("a.test".to_owned(), vec!["www.a.test".to_owned()]));
    let add_alias = |table: &mut Table| route_mut(table).hosts.push("www.a.test".to_owned());
    let (edge, app) = start_with_options(Options { redirect, ..Options::default() }, add_alias).await;
    let response = get(edge.http, "www.a.test:8080", "/x?y=1").await;
    assert_eq!((response.status, response.header("location")), (308, Some("http://a.test:8080/x?y=1")));
    assert_eq!((get(edge.http, "a.test", "/").await.status, app.request_count()), (200, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn requires_basic_auth_password() {
    let (edge, app) =
        start_with_options(Options { login: Some(LOGIN_HASH.to_owned()), ..Options::default() }, |_| ())
            .await;
    // No credentials, `ann:wrong`, and invalid base64.
    for line in ["", "Authorization: Basic YW5uOndyb25n\r\n", "Authorization: Basic %\r\n"] {
        let response = get_with_headers(&edge, "/", line).await;
        assert_eq!(response.status, 401, "{line}");
        assert!(response.header("www-authenticate").is_some_and(|challenge| challenge.starts_with("Basic ")));
    }
    assert_eq!(app.request_count(), 0);
    assert_eq!(get_with_headers(&edge, "/", "Authorization: basic YW5uOnNlY3JldA==\r\n").await.status, 200);
    assert!(app.requests()[0].header("authorization").is_some(), "only a login cookie replaces the header");
}

#[tokio::test(flavor = "multi_thread")]
async fn enforces_network_allowlist() {
    for (allow, status) in [("10.0.0.0/8", 403), ("127.0.0.0/8", 200)] {
        let (edge, _app) =
            start_with_options(Options { allow: vec![allow.to_owned()], ..Options::default() }, |_| ()).await;
        assert_eq!(get(edge.http, "a.test", "/").await.status, status, "{allow}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn strips_prefix_and_sets_x_forwarded_prefix() {
    let set_prefix = |table: &mut Table| route_mut(table).path_prefix = "/api".to_owned();
    let (edge, app) =
        start_with_options(Options { strip_prefix: true, ..Options::default() }, set_prefix).await;
    for (client_path, app_path) in [("/api/v1?x=/api", "/v1?x=/api"), ("/api", "/"), ("/api?x", "/?x")] {
        assert_eq!(get(edge.http, "a.test", client_path).await.status, 200, "{client_path}");
        let request = app.requests().pop().unwrap();
        assert_eq!(
            (request.path.as_str(), request.header_values("x-forwarded-prefix")),
            (app_path, vec!["/api".to_owned()])
        );
    }
    assert_eq!(get(edge.http, "a.test", "/apis").await.status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn compresses_text_when_client_accepts_gzip() {
    let edge = Edge::start_single().await;
    let app = App::with_script("a", |mut conn| async move {
        while let Some(head) = conn.read_head().await {
            let (content_type, text) =
                if head.path == "/pixel" { ("image/png", "x") } else { ("text/html", "word ") };
            let body = text.repeat(5_000);
            let head = format!(
                "HTTP/1.1 200 OK\r\nContent-Type: {content_type}\r\nETag: \"1\"\r\nContent-Length: {}\r\n\r\n",
                body.len()
            );
            if conn.send(&head).await.is_none() || conn.send(&body).await.is_none() {
                return;
            }
        }
    })
    .await;
    let mut table = table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[]);
    route_mut(&mut table).options.compress = true;
    edge.apply_table(1, table).await;

    let response = get_with_headers(&edge, "/", "Accept-Encoding: gzip\r\n").await;
    let headers = ["content-encoding", "vary", "etag", "content-length"].map(|name| response.header(name));
    assert_eq!(headers, [Some("gzip"), Some("accept-encoding"), Some("W/\"1\""), None]);
    let mut text = String::new();
    std::io::Read::read_to_string(&mut flate2::read::GzDecoder::new(&response.body[..]), &mut text).unwrap();
    assert_eq!(text, "word ".repeat(5_000));
    assert!(response.body.len() < 1_000, "{} bytes", response.body.len());

    let plain_response = get_with_headers(&edge, "/", "").await;
    assert_eq!((plain_response.header("content-encoding"), plain_response.body.len()), (None, 25_000));
    let image_response = get_with_headers(&edge, "/pixel", "Accept-Encoding: gzip\r\n").await;
    assert_eq!((image_response.header("content-encoding"), image_response.header("vary")), (None, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn not_modified_has_etag_and_vary_of_stored_response() {
    let app = app_with_response("HTTP/1.1 304 Not Modified\r\nETag: \"1\"\r\n\r\n").await;
    for edge in start_edge_pair_with(&app, |route| route.options.compress = true).await {
        for (coding, tag, vary) in [
            ("gzip", "W/\"1\"", Some("accept-encoding")),
            ("gzip", "\"1\"", None),
            ("identity", "\"1\"", Some("accept-encoding")),
        ] {
            let headers = format!("Accept-Encoding: {coding}\r\nIf-None-Match: {tag}\r\n");
            let response = get_with_headers(&edge, "/", &headers).await;
            assert_eq!((response.header("etag"), response.header("vary")), (Some(tag), vary), "{headers}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn redirects_stay_below_stripped_prefix() {
    let app = App::with_script("a", |mut conn| async move {
        while let Some(head) = conn.read_head().await {
            let location = head.header("x-location").unwrap();
            conn.send(&format!("HTTP/1.1 302 Found\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n"))
                .await;
        }
    })
    .await;
    for rewrite_redirects in [true, false] {
        let edges = start_edge_pair_with(&app, |route| {
            route.path_prefix = "/api".to_owned();
            route.options = Options { strip_prefix: true, rewrite_redirects, ..Options::default() };
        });
        for edge in edges.await {
            for (location, rewritten) in [
                ("/login?next=/", Some("/api/login?next=/")),
                ("/apis", Some("/api/apis")),
                ("https://A.test:443/login", Some("https://A.test:443/api/login")),
                ("//a.test", Some("//a.test/api")),
                ("/api/login", None),
                ("/api?x", None),
                ("login", None),
                ("//b.test/login", None),
                ("http://a.test:8080/login", None),
            ] {
                let response =
                    get_with_headers(&edge, "/api/x", &format!("X-Location: {location}\r\n")).await;
                let expected = rewritten.filter(|_| rewrite_redirects).unwrap_or(location);
                assert_eq!(response.header("location"), Some(expected));
            }
        }
    }
}
