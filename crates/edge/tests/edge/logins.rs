//! Tests of the cookie that stands in for a password, and of CORS preflights.

use temps_core::model::ReleaseId;
use temps_core::routing::table::{Guard, Options};

use crate::guards::{AUTH_HEADER, LOGIN_HASH, PROTOCOL_HEADERS};
use crate::responses::app_with_response;
use crate::route_options::get_with_headers;
use crate::streams::start_edge_pair_with;
use crate::support::{App, Authority, Client, Edge, EdgeBuilder, HOST, choice, route_mut, table, target};

pub(crate) async fn start_protected(app: &App, login_hash: &str, allow_preflight: bool) -> [Edge; 2] {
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
async fn every_access_rule_keeps_responses_out_of_shared_caches() {
    let app = app_with_response(
        "HTTP/1.1 200 OK\r\nCache-Control: public, max-age=9\r\nCDN-Cache-Control: max-age=9\r\nContent-Length: 0\r\n\r\n",
    )
    .await;
    let private = (Some("private, max-age=9"), None);
    for (options, expected) in [
        (Options { allow: vec!["127.0.0.0/8".to_owned()], ..Options::default() }, private),
        (Options { login: Some(LOGIN_HASH.to_owned()), ..Options::default() }, private),
        (Options::default(), (Some("public, max-age=9"), Some("max-age=9"))),
    ] {
        for edge in &start_edge_pair_with(&app, |route| route.options = options.clone()).await {
            for protocol in PROTOCOL_HEADERS {
                let response = get_with_headers(edge, "/main.js", &format!("{protocol}{AUTH_HEADER}")).await;
                assert_eq!(
                    (response.header("cache-control"), response.header("cdn-cache-control")),
                    expected
                );
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn password_reaches_only_the_release_that_asks_for_it() {
    let authority = Authority::new();
    let (ingress, app_edge) =
        (EdgeBuilder::node(1).start(&authority).await, EdgeBuilder::node(2).start(&authority).await);
    let response = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
    let (cookie_app, password_app) = (app_with_response(response).await, app_with_response(response).await);
    let guard = |release, login_cookie| Guard {
        release: ReleaseId(release),
        login: Some(LOGIN_HASH.to_owned()),
        login_cookie,
        owns_route: true,
        allow: vec![],
    };
    // Each table gives all traffic to one release.
    for (index, app, weights) in [(1, &cookie_app, (1, 0)), (2, &password_app, (0, 1))] {
        let local_targets = vec![target(1, 1, &cookie_app), target(2, 2, &password_app)];
        for (edge, targets, peer) in [(&ingress, vec![], &app_edge), (&app_edge, local_targets, &ingress)] {
            let mut table = table(vec![choice(1, 2, weights.0), choice(2, 2, weights.1)], targets, &[peer]);
            route_mut(&mut table).guards = vec![guard(1, true), guard(2, false)];
            edge.apply_table(index, table).await;
        }
        for (edge, protocol) in
            [&ingress, &app_edge].into_iter().flat_map(|e| PROTOCOL_HEADERS.map(|p| (e, p)))
        {
            let response = get_with_headers(edge, "/", &format!("{protocol}{AUTH_HEADER}")).await;
            let has_password = app.requests().pop().unwrap().header("authorization").is_some();
            assert_eq!((response.status, has_password), (200, index == 2), "{protocol}");

            // The cookie admits a request only to the release that uses it.
            let (cookie, _) = response.header("set-cookie").unwrap().split_once("; ").unwrap();
            let headers = format!("{protocol}Cookie: {cookie}\r\nAuthorization: Bearer 1\r\n");
            assert_eq!(get_with_headers(edge, "/", &headers).await.status, 200, "{protocol}");
            let authorization = cookie_app.requests().pop().unwrap().header("authorization");
            assert_eq!(authorization.as_deref(), Some("Bearer 1"), "{protocol}");
        }
    }
    assert_eq!((cookie_app.request_count(), password_app.request_count()), (18, 6));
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
