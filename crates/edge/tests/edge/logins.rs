//! Tests of the cookie that stands in for a password, and of CORS preflights.

use temps_core::routing::table::Options;

use crate::guards::{AUTH_HEADER, LOGIN_HASH, PROTOCOL_HEADERS};
use crate::responses::app_with_response;
use crate::route_options::get_with_headers;
use crate::streams::start_edge_pair_with;
use crate::support::{App, Client, Edge, HOST};

async fn start_protected(app: &App, login_hash: &str, allow_preflight: bool) -> [Edge; 2] {
    start_edge_pair_with(app, |route| {
        let login = Some(login_hash.to_owned());
        route.path_prefix = "/api".to_owned();
        route.options = Options { login, login_cookie: true, allow_preflight, ..Options::default() };
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn cookie_replaces_password_and_frees_authorization_header() {
    let app =
        app_with_response("HTTP/1.1 200 OK\r\nCache-Control: public, max-age=9\r\nContent-Length: 0\r\n\r\n")
            .await;
    let edges = start_protected(&app, LOGIN_HASH, false).await;
    let last_authorization = || app.requests().pop().unwrap().header("authorization");
    let mut headers = String::new();
    for (edge, other_edge) in [(&edges[0], &edges[1]), (&edges[1], &edges[0])] {
        for protocol in PROTOCOL_HEADERS {
            let response = get_with_headers(edge, "/api", &format!("{protocol}{AUTH_HEADER}")).await;
            assert_eq!((response.status, last_authorization()), (200, None), "{protocol}");
            let (cookie, attributes) = response.header("set-cookie").unwrap().split_once("; ").unwrap();
            assert_eq!(attributes, "Path=/api; HttpOnly; SameSite=Lax");

            headers = format!("{protocol}Cookie: name=\u{e4}; {cookie}\r\nAuthorization: Bearer 1\r\n");
            let response = get_with_headers(other_edge, "/api", &headers).await;
            assert_eq!((response.status, last_authorization().as_deref()), (200, Some("Bearer 1")));
            assert_eq!(app.requests().pop().unwrap().header("cookie").as_deref(), Some("name=\u{e4}"));
            let cache_control = response.header("cache-control");
            assert_eq!((cache_control, response.header("set-cookie")), (Some("private, max-age=9"), None));
        }
    }
    assert_eq!(get_with_headers(&edges[0], "/api", "Cookie: temps_login_1=\r\n").await.status, 401);
    let [edge_with_new_password, _] = &start_protected(&app, &"0".repeat(64), false).await;
    assert_eq!(get_with_headers(edge_with_new_password, "/api", &headers).await.status, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn allowed_preflight_gets_only_cors_headers() {
    let app = app_with_response(
        "HTTP/1.1 200 OK\r\nAccess-Control-Allow-Origin: *\r\nSet-Cookie: a=1\r\nContent-Length: 6\r\n\r\nsecret",
    )
    .await;
    let preflight = "Origin: https://b.test\r\nAccess-Control-Request-Method: PUT\r\n";
    for is_allowed in [false, true] {
        for edge in start_protected(&app, LOGIN_HASH, is_allowed).await {
            let mut client = Client::connect(edge.http).await;
            for (method, headers, body, is_preflight) in [
                ("OPTIONS", preflight, "\r\n", true),
                ("OPTIONS", preflight, "Content-Length: 1\r\n\r\nx", false),
                ("OPTIONS", "", "\r\n", false),
                ("GET", preflight, "\r\n", false),
            ] {
                client
                    .send(format!(
                        "{method} /api?id=1 HTTP/1.1\r\nHost: {HOST}\r\nX-Other: 1\r\n{headers}{body}"
                    ))
                    .await;
                let response = client.read_response().await;
                if is_allowed && is_preflight {
                    let headers =
                        ["access-control-allow-origin", "set-cookie"].map(|name| response.header(name));
                    assert_eq!((response.status, headers, response.body.len()), (200, [Some("*"), None], 0));
                } else {
                    assert_eq!(response.status, 401, "{method} {headers} {body}");
                }
            }
        }
    }
    assert_eq!(app.request_count(), 2);
    for head in app.requests() {
        assert_eq!((head.path.as_str(), head.header("x-other")), ("/api", None));
        assert!(head.header("origin").is_some() && head.header("access-control-request-method").is_some());
    }
}
