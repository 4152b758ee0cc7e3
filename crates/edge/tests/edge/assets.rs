//! Files that the chosen release does not have.

use temps_core::assets::file::{Entry, Index, trailer};
use temps_core::model::ReleaseId;
use temps_core::table::{Archive, Guard};
use temps_edge::EdgeConfig;

use crate::support::{Answer, App, Authority, Client, Edge, Plan, choice, get, route_of, table, target};

/// Serves these paths. Others get 404, or the page of a single-page application.
async fn release(name: &'static str, paths: &'static [&'static str], fallback: &'static str) -> App {
    App::script(name, move |mut conversation| async move {
        while let Some(head) = conversation.head().await {
            conversation.body(&head).await;
            let (status, body) = match paths.contains(&head.path.as_str()) {
                true => ("200 OK", name),
                false => (fallback, ""),
            };
            conversation.answer(status, body).await;
        }
    })
    .await
}

const NOT_FOUND: &str = "404 Not Found\r\nCache-Control: max-age=3600";
const PAGE: &str = "200 OK\r\nContent-Type: text/html";

fn listed(release: u64) -> Archive {
    Archive { release: ReleaseId(release), digest: format!("archive-{release}") }
}

fn store(edge: &Edge, release: u64, assets: &[(&str, &[u8])]) {
    let headers = vec![vec![("content-type".to_owned(), "text/javascript".to_owned())]];
    let (mut index, mut file) = (Index { headers, ..Index::default() }, Vec::new());
    for (path, body) in assets {
        let entry = Entry { offset: file.len() as u64, bytes: body.len() as u64, headers: 0 };
        index.assets.insert((*path).to_owned(), entry);
        file.extend_from_slice(body);
    }
    let end = [serde_json::to_vec(&index).unwrap(), trailer(file.len() as u64)].concat();
    let directory = EdgeConfig::artifacts_in(edge.directory.path());
    std::fs::create_dir_all(&directory).unwrap();
    std::fs::write(directory.join("incoming"), [file, end].concat()).unwrap();
    std::fs::rename(directory.join("incoming"), directory.join(listed(release).digest)).unwrap();
}

async fn request(edge: &Edge, line: &str, headers: &str) -> Answer {
    let mut client = Client::connect(edge.http).await;
    client.send(format!("{line} HTTP/1.1\r\nHost: a.test\r\n{headers}\r\n")).await;
    client.answer().await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_serves_what_the_release_lacks_but_hides_no_fault_of_it() {
    for fallback in [NOT_FOUND, PAGE] {
        let edge = Edge::single().await;
        let app = release("new", &["/same.0a1b2c3d.js"], fallback).await;
        let large: Vec<u8> = (0..1_000_000_u32).map(|n| n.to_le_bytes()[1]).collect();
        let own = ("/own.0a1b2c3d.js", &b"own"[..]);
        store(
            &edge,
            1,
            &[own, ("/same.0a1b2c3d.js", b"old"), ("/a b.0a1b2c3d.js", &large), ("/empty.0a1b2c3d.js", b"")],
        );
        store(&edge, 2, &[own]);
        let mut table = table(vec![choice(2, 1, 1)], vec![target(1, 2, &app)], &[]);
        route_of(&mut table).archives = vec![listed(2), listed(1)];
        edge.serve(1, table).await;

        let mut client = Client::connect(edge.http).await;
        client.send("HEAD /a%20b.0a1b2c3d.js HTTP/1.1\r\nHost: a.test\r\n\r\n").await;
        assert_eq!(client.head().await.unwrap().header("content-length"), Some("1000000"));
        let archived = client.get("a.test", "/a%20b.0a1b2c3d.js?v=1").await;
        assert_eq!((archived.status, archived.header("content-type")), (200, Some("text/javascript")));
        assert!(archived.body == large);
        for (range, status, part) in
            [("300-599", 206, 300..600), ("-9", 206, 999_991..1_000_000), ("9-0", 200, 0..1_000_000)]
        {
            let response =
                request(&edge, "GET /a%20b.0a1b2c3d.js", &format!("Range: bytes={range}\r\n")).await;
            assert!(response.status == status && response.body == large[part], "{range}");
        }
        assert_eq!(client.get("a.test", "/empty.0a1b2c3d.js").await.header("content-length"), Some("0"));
        assert_eq!(client.get("a.test", "/same.0a1b2c3d.js").await.text(), "new");
        for path in [own.0, "/never.0a1b2c3d.js"] {
            let missed = request(&edge, &format!("GET {path}"), "Referer: http://a.test/\r\n").await;
            assert_eq!(
                (missed.text().as_str(), missed.header("cache-control")),
                ("", Some("no-store")),
                "{path}"
            );
        }
        assert_eq!(request(&edge, "POST /a%20b.0a1b2c3d.js", "Content-Length: 0\r\n").await.text(), "");
        for guess in ["/favicon.ico", "/_next/static/chunks/main.js"] {
            client.get("a.test", guess).await;
        }
        crate::support::until("the counts", || edge.traffic().requests == 12).await;
        assert_eq!((edge.traffic().assets_recovered, edge.traffic().assets_missed), (6, 2));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_waits_for_an_archive_that_the_node_is_still_fetching() {
    let edge = Edge::single().await;
    let app = release("new", &[], NOT_FOUND).await;
    let mut table = table(vec![choice(2, 1, 1)], vec![target(1, 2, &app)], &[]);
    route_of(&mut table).archives = vec![listed(1)];
    edge.serve(1, table).await;
    let response = tokio::spawn(get(edge.http, "a.test", "/old.0a1b2c3d.js"));
    crate::support::until("the miss", || app.count() == 1).await;
    store(&edge, 1, &[("/old.0a1b2c3d.js", b"old")]);
    assert_eq!(response.await.unwrap().text(), "old");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missed_asset_is_asked_of_the_other_release_and_a_page_is_not() {
    let authority = Authority::new();
    let (far, near) = (Plan::node(1).start(&authority).await, Plan::node(2).start(&authority).await);
    let old = release("old", &["/old.js", "/page", "/data.json"], NOT_FOUND).await;
    let new = release("new", &["/new.js"], PAGE).await;
    let serve = async |index, weight, guards: Vec<Guard>| {
        for (edge, local, peer) in [(&far, target(1, 1, &old), &near), (&near, target(2, 2, &new), &far)] {
            let mut table = table(vec![choice(1, 1, weight), choice(2, 2, 1)], vec![local], &[peer]);
            route_of(&mut table).guards.clone_from(&guards);
            edge.serve(index, table).await;
        }
    };
    let found = async |line: &str, headers: &str| {
        let mut found = 0;
        for edge in [&far, &near].repeat(10) {
            found += usize::from(!request(edge, line, headers).await.text().is_empty());
        }
        found
    };
    serve(1, 1, vec![]).await;
    for path in ["GET /old.js", "GET /new.js"] {
        assert_eq!(found(path, "").await, 20, "{path}");
    }
    for (line, headers) in
        [("GET /page", ""), ("GET /data.json", ""), ("POST /old.js", "Content-Length: 0\r\n")]
    {
        assert!((5..=15).contains(&found(line, headers).await), "{line}");
    }

    // Neither a release without a share is asked, nor one whose rules the visitor does not pass.
    serve(2, 0, vec![]).await;
    assert_eq!(found("GET /old.js", "").await, 0);
    let guard =
        |release, login| Guard { release: ReleaseId(release), login, owns_route: true, allow: vec![] };
    serve(3, 1, vec![guard(1, Some("0".repeat(64))), guard(2, None)]).await;
    assert_eq!(found("GET /old.js", "").await, 0);
}
