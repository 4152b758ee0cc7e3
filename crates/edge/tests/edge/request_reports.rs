//! Tests of what an edge reports about requests to its server.

use temps_core::model::ReleaseId;
use temps_edge::EdgeConfig;
use temps_logs::requests::{PathCounts, Report};
use tokio::io::AsyncReadExt;
use tokio::net::UnixListener;

use crate::support::{App, Client, Edge, HOST, target, with_timeout};

/// Acts as a server that starts only now, and adds up the edge's reports until they count `requests`.
async fn receive(edge: &Edge, requests: u64) -> Report {
    let listener = UnixListener::bind(EdgeConfig::requests_socket_path(edge.directory.path())).unwrap();
    let mut all = Report::default();
    while all.paths.iter().map(|row| row.counts.requests).sum::<u64>() < requests {
        let (mut stream, mut json) =
            (with_timeout("a report", listener.accept()).await.unwrap().0, Vec::new());
        stream.read_to_end(&mut json).await.unwrap();
        for report in serde_json::from_slice::<Vec<Report>>(&json).unwrap() {
            all.paths.extend(report.paths);
            all.lines.extend(report.lines);
            all.has_dropped_lines |= report.has_dropped_lines;
        }
    }
    all
}

fn counts(report: &Report, path: &str) -> (u64, u64) {
    let mut sum = PathCounts::default();
    let rows = report.paths.iter().filter(|row| row.path == path && row.release == Some(ReleaseId(1)));
    rows.for_each(|row| sum.add(row.counts));
    (sum.requests, sum.failed)
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_request_gets_one_line_at_the_edge_that_accepted_it() {
    let app = App::with_script("shop", |mut conn| async move {
        while let Some(head) = conn.read_head().await {
            match head.path.as_str() {
                "/crash" => return conn.reset(),
                "/orders/7?token=secret" => conn.respond("500 Oops", "").await,
                _ => conn.respond("200 OK", "").await,
            };
        }
    })
    .await;
    for edge in &Edge::start_pair(target(7, 1, &app)).await {
        let mut client = Client::connect(edge.http).await;
        assert_eq!(client.get(HOST, "/orders/8").await.status, 200);
        let failed = client.get(HOST, "/orders/7?token=secret").await;
        assert_eq!(client.post(HOST, "/crash", "").await.status, 502);

        let report = receive(edge, 3).await;
        assert_eq!((counts(&report, "GET /orders/:id"), counts(&report, "POST /crash")), ((2, 1), (1, 1)));
        let [error, crash] = &Vec::from_iter(report.lines.iter().map(|line| line.text()))[..] else {
            panic!("{report:?}")
        };
        let end = format!("ms instance=i7 release=r1 request_id={}", failed.header("x-request-id").unwrap());
        assert!(error.starts_with("ERROR GET /orders/:id 500 ") && error.ends_with(&end), "{error}");
        assert!(crash.starts_with("ERROR POST /crash 502 ") && crash.contains("instance=i7"), "{crash}");
        assert!(crash.contains("reason=\"the instance "), "{crash}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn flood_of_failures_is_counted_exactly_in_a_bounded_number_of_lines() {
    let app = App::start("app").await;
    let [edge, _] = &Edge::start_pair(target(7, 1, &app)).await;
    let mut client = Client::connect(edge.http).await;
    for _ in 0..2_500 {
        client.get(HOST, "/fail").await;
    }
    let report = receive(edge, 2_500).await;
    assert_eq!(counts(&report, "GET /fail"), (2_500, 2_500));
    assert!(
        report.has_dropped_lines && (100..=2_000).contains(&report.lines.len()),
        "{}",
        report.lines.len()
    );
}
