//! Clients that are sent to another name, let in or not, and compressed responses.

use temps_core::table::{Options, Table};

use crate::support::{Answer, App, Client, Edge, choice, get, route_of, table, target};

/// SHA-256 of `ann:secret`.
const LOGIN: &str = "816f9bf0766e9b74f04ecb467e9977d9b3c0ac5af8b6373246d575de00d2c8ad";

async fn with(options: Options, change: impl FnOnce(&mut Table)) -> (Edge, App) {
    let edge = Edge::single().await;
    let app = App::start("a").await;
    let mut table = table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[]);
    route_of(&mut table).options = options;
    change(&mut table);
    edge.serve(1, table).await;
    (edge, app)
}

async fn ask(edge: &Edge, path: &str, lines: &str) -> Answer {
    let mut client = Client::connect(edge.http).await;
    client.send(format!("GET {path} HTTP/1.1\r\nHost: a.test\r\n{lines}\r\n")).await;
    client.answer().await
}

#[tokio::test(flavor = "multi_thread")]
async fn another_name_leads_to_the_first_one_with_path_and_port() {
    let redirect = Some(("a.test".to_owned(), vec!["www.a.test".to_owned()]));
    let name = |table: &mut Table| route_of(table).hosts.push("www.a.test".to_owned());
    let (edge, app) = with(Options { redirect, ..Options::default() }, name).await;
    let answer = get(edge.http, "www.a.test:8080", "/x?y=1").await;
    assert_eq!((answer.status, answer.header("location")), (308, Some("http://a.test:8080/x?y=1")));
    assert_eq!((get(edge.http, "a.test", "/").await.status, app.count()), (200, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_who_knows_the_password_is_let_in() {
    let (edge, app) = with(Options { login: Some(LOGIN.to_owned()), ..Options::default() }, |_| ()).await;
    // Nothing, ann:wrong, and what is no base64.
    for line in ["", "Authorization: Basic YW5uOndyb25n\r\n", "Authorization: Basic %\r\n"] {
        let answer = ask(&edge, "/", line).await;
        assert_eq!(answer.status, 401, "{line}");
        assert!(answer.header("www-authenticate").is_some_and(|how| how.starts_with("Basic ")));
    }
    assert_eq!(app.count(), 0);
    assert_eq!(ask(&edge, "/", "Authorization: basic YW5uOnNlY3JldA==\r\n").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_some_networks_are_let_in() {
    for (allow, status) in [("10.0.0.0/8", 403), ("127.0.0.0/8", 200)] {
        let (edge, _app) =
            with(Options { allow: vec![allow.to_owned()], ..Options::default() }, |_| ()).await;
        assert_eq!(get(edge.http, "a.test", "/").await.status, status, "{allow}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prefix_is_told_and_not_asked_for() {
    let under = |table: &mut Table| route_of(table).path_prefix = "/api".to_owned();
    let (edge, app) = with(Options { strip_prefix: true, ..Options::default() }, under).await;
    for (asked, seen) in [("/api/v1?x=/api", "/v1?x=/api"), ("/api", "/"), ("/api?x", "/?x")] {
        assert_eq!(get(edge.http, "a.test", asked).await.status, 200, "{asked}");
        let request = app.requests().pop().unwrap();
        assert_eq!(
            (request.path.as_str(), request.all("x-forwarded-prefix")),
            (seen, vec!["/api".to_owned()])
        );
    }
    assert_eq!(get(edge.http, "a.test", "/apis").await.status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn text_is_compressed_for_who_takes_it_and_arrives_part_by_part() {
    let edge = Edge::single().await;
    let app = App::script("a", |mut conversation| async move {
        while let Some(head) = conversation.head().await {
            let (kind, text) =
                if head.path == "/pixel" { ("image/png", "x") } else { ("text/html", "word ") };
            let body = text.repeat(5_000);
            let head = format!(
                "HTTP/1.1 200 OK\r\nContent-Type: {kind}\r\nETag: \"1\"\r\nContent-Length: {}\r\n\r\n",
                body.len()
            );
            if conversation.say(&head).await.is_none() || conversation.say(&body).await.is_none() {
                return;
            }
        }
    })
    .await;
    let mut table = table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[]);
    route_of(&mut table).options.compress = true;
    edge.serve(1, table).await;

    let answer = ask(&edge, "/", "Accept-Encoding: gzip\r\n").await;
    let told = ["content-encoding", "vary", "etag", "content-length"].map(|name| answer.header(name));
    assert_eq!(told, [Some("gzip"), Some("accept-encoding"), Some("W/\"1\""), None]);
    let mut text = String::new();
    std::io::Read::read_to_string(&mut flate2::read::GzDecoder::new(&answer.body[..]), &mut text).unwrap();
    assert_eq!(text, "word ".repeat(5_000));
    assert!(answer.body.len() < 1_000, "{} bytes", answer.body.len());

    let plain = ask(&edge, "/", "").await;
    assert_eq!((plain.header("content-encoding"), plain.body.len()), (None, 25_000));
    let pixel = ask(&edge, "/pixel", "Accept-Encoding: gzip\r\n").await;
    assert_eq!((pixel.header("content-encoding"), pixel.header("vary")), (None, None));
}
