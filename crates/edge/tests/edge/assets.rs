//! Tests of requests for assets that the picked release does not have.

use temps_core::assets::file::{ArchiveIndex, AssetEntry, encode_trailer};
use temps_core::model::ReleaseId;
use temps_core::routing::table::{Archive, Guard};
use temps_edge::EdgeConfig;

use crate::support::{
    App, Authority, Client, Edge, EdgeBuilder, Response, choice, get, route_mut, table, target,
};

/// Starts an application that serves `paths`. Other paths get `fallback`: a 404, or a single-page
/// application's HTML.
async fn start_release_app(
    name: &'static str,
    paths: &'static [&'static str],
    fallback: &'static str,
) -> App {
    App::with_script(name, move |mut conn| async move {
        while let Some(head) = conn.read_head().await {
            conn.read_body(&head).await;
            let (status, body) = match paths.contains(&head.path.as_str()) {
                true => ("200 OK", name),
                false => (fallback, ""),
            };
            conn.respond(status, body).await;
        }
    })
    .await
}

const NOT_FOUND: &str = "404 Not Found\r\nCache-Control: max-age=3600";
const HTML_PAGE: &str = "200 OK\r\nContent-Type: text/html";

fn archive_ref(release: u64) -> Archive {
    Archive { release: ReleaseId(release), digest: format!("archive-{release}") }
}

fn store_archive(edge: &Edge, release: u64, assets: &[(&str, &[u8])]) {
    let headers = vec![vec![("content-type".to_owned(), "text/javascript".to_owned())]];
    let (mut index, mut file) = (ArchiveIndex { headers, ..ArchiveIndex::default() }, Vec::new());
    for (path, body) in assets {
        let entry = AssetEntry { offset: file.len() as u64, bytes: body.len() as u64, headers: 0 };
        index.assets.insert((*path).to_owned(), entry);
        file.extend_from_slice(body);
    }
    let footer = [serde_json::to_vec(&index).unwrap(), encode_trailer(file.len() as u64)].concat();
    let directory = EdgeConfig::artifacts_dir(edge.directory.path());
    std::fs::create_dir_all(&directory).unwrap();
    std::fs::write(directory.join("incoming"), [file, footer].concat()).unwrap();
    std::fs::rename(directory.join("incoming"), directory.join(archive_ref(release).digest)).unwrap();
}

async fn request(edge: &Edge, request_line: &str, headers: &str) -> Response {
    let mut client = Client::connect(edge.http).await;
    client.send(format!("{request_line} HTTP/1.1\r\nHost: a.test\r\n{headers}\r\n")).await;
    client.read_response().await
}

#[tokio::test(flavor = "multi_thread")]
async fn serves_old_assets_from_archive_without_masking_current_release_misses() {
    for fallback in [NOT_FOUND, HTML_PAGE] {
        let edge = Edge::start_single().await;
        let app = start_release_app("new", &["/same.0a1b2c3d.js"], fallback).await;
        let large_body: Vec<u8> = (0..1_000_000_u32).map(|n| n.to_le_bytes()[1]).collect();
        let current_asset = ("/own.0a1b2c3d.js", &b"own"[..]);
        store_archive(
            &edge,
            1,
            &[
                current_asset,
                ("/same.0a1b2c3d.js", b"old"),
                ("/a b.0a1b2c3d.js", &large_body),
                ("/empty.0a1b2c3d.js", b""),
            ],
        );
        store_archive(&edge, 2, &[current_asset]);
        let mut table = table(vec![choice(2, 1, 1)], vec![target(1, 2, &app)], &[]);
        route_mut(&mut table).archives = vec![archive_ref(2), archive_ref(1)];
        edge.apply_table(1, table).await;

        let mut client = Client::connect(edge.http).await;
        client.send("HEAD /a%20b.0a1b2c3d.js HTTP/1.1\r\nHost: a.test\r\n\r\n").await;
        assert_eq!(client.read_head().await.unwrap().header("content-length"), Some("1000000"));
        let archived_response = client.get("a.test", "/a%20b.0a1b2c3d.js?v=1").await;
        assert_eq!(
            (archived_response.status, archived_response.header("content-type")),
            (200, Some("text/javascript"))
        );
        assert!(archived_response.body == large_body);
        for (range, status, part) in
            [("300-599", 206, 300..600), ("-9", 206, 999_991..1_000_000), ("9-0", 200, 0..1_000_000)]
        {
            let response =
                request(&edge, "GET /a%20b.0a1b2c3d.js", &format!("Range: bytes={range}\r\n")).await;
            assert!(response.status == status && response.body == large_body[part], "{range}");
        }
        assert_eq!(client.get("a.test", "/empty.0a1b2c3d.js").await.header("content-length"), Some("0"));
        assert_eq!(client.get("a.test", "/same.0a1b2c3d.js").await.text(), "new");
        for path in [current_asset.0, "/never.0a1b2c3d.js"] {
            let missed_response = request(&edge, &format!("GET {path}"), "Referer: http://a.test/\r\n").await;
            assert_eq!(
                (missed_response.text().as_str(), missed_response.header("cache-control")),
                ("", Some("no-store")),
                "{path}"
            );
        }
        assert_eq!(request(&edge, "POST /a%20b.0a1b2c3d.js", "Content-Length: 0\r\n").await.text(), "");
        for path in ["/favicon.ico", "/_next/static/chunks/main.js"] {
            client.get("a.test", path).await;
        }
        crate::support::wait_until("all requests are counted", || edge.traffic().requests == 12).await;
        assert_eq!((edge.traffic().assets_recovered, edge.traffic().assets_missed), (6, 2));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waits_for_archive_that_is_being_fetched() {
    let edge = Edge::start_single().await;
    let app = start_release_app("new", &[], NOT_FOUND).await;
    let mut table = table(vec![choice(2, 1, 1)], vec![target(1, 2, &app)], &[]);
    route_mut(&mut table).archives = vec![archive_ref(1)];
    edge.apply_table(1, table).await;
    let response_task = tokio::spawn(get(edge.http, "a.test", "/old.0a1b2c3d.js"));
    crate::support::wait_until("the request reaches the application", || app.request_count() == 1).await;
    store_archive(&edge, 1, &[("/old.0a1b2c3d.js", b"old")]);
    assert_eq!(response_task.await.unwrap().text(), "old");
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_missing_assets_but_not_pages_on_other_release() {
    let authority = Authority::new();
    let (old_edge, new_edge) =
        (EdgeBuilder::node(1).start(&authority).await, EdgeBuilder::node(2).start(&authority).await);
    let old_app = start_release_app("old", &["/old.js", "/page", "/data.json"], NOT_FOUND).await;
    let new_app = start_release_app("new", &["/new.js"], HTML_PAGE).await;
    let apply_tables = async |index, weight, guards: Vec<Guard>| {
        for (edge, local_target, peer) in
            [(&old_edge, target(1, 1, &old_app), &new_edge), (&new_edge, target(2, 2, &new_app), &old_edge)]
        {
            let mut table = table(vec![choice(1, 1, weight), choice(2, 2, 1)], vec![local_target], &[peer]);
            route_mut(&mut table).guards.clone_from(&guards);
            edge.apply_table(index, table).await;
        }
    };
    let count_hits = async |request_line: &str, headers: &str| {
        let mut hits = 0;
        for edge in [&old_edge, &new_edge].repeat(10) {
            hits += usize::from(!request(edge, request_line, headers).await.text().is_empty());
        }
        hits
    };
    apply_tables(1, 1, vec![]).await;
    for request_line in ["GET /old.js", "GET /new.js"] {
        assert_eq!(count_hits(request_line, "").await, 20, "{request_line}");
    }
    for (request_line, headers) in
        [("GET /page", ""), ("GET /data.json", ""), ("POST /old.js", "Content-Length: 0\r\n")]
    {
        assert!((5..=15).contains(&count_hits(request_line, headers).await), "{request_line}");
    }

    // The fallback skips releases with zero weight and releases whose access rules reject the client.
    apply_tables(2, 0, vec![]).await;
    assert_eq!(count_hits("GET /old.js", "").await, 0);
    let guard =
        |release, login| Guard { release: ReleaseId(release), login, owns_route: true, ..Guard::default() };
    apply_tables(3, 1, vec![guard(1, Some("0".repeat(64))), guard(2, None)]).await;
    assert_eq!(count_hits("GET /old.js", "").await, 0);
}
