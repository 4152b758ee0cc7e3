//! Server-sent events of a draining instance.

use std::time::Duration;

use temps_core::routing::table::{CloseSchedule, Target};

use crate::support::{App, Client, Edge, HOST, table, target, wait_until};

#[tokio::test(flavor = "multi_thread")]
async fn subscriptions_end_between_two_events_and_are_no_failures() {
    // Every chunk ends in the middle of an event.
    let app = App::with_script("events", |mut conn| async move {
        conn.read_head().await;
        conn.send("HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nda\r\n").await;
        while conn.send("b\r\nta: x\r\n\r\nda\r\n").await.is_some() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    let [app_edge, ingress] = Edge::start_pair(target(1, 1, &app)).await;
    let mut clients = Vec::new();
    for (edge, accept) in
        [(&app_edge, "text/event-stream"), (&ingress, "text/event-stream"), (&ingress, "*/*")]
    {
        let mut client = Client::connect(edge.http).await;
        client.send(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\nAccept: {accept}\r\n\r\n")).await;
        clients.push(client);
    }
    wait_until("the streams are open", || app_edge.release_counts(1).requests == 3).await;
    let close_schedule = Some(CloseSchedule { close_period: 300, deadline: 600 });
    let draining = Target { draining: true, close_schedule, ..target(1, 1, &app) };
    app_edge.apply_table(2, table(vec![], vec![draining], &[&ingress])).await;
    for client in &mut clients[..2] {
        let text = client.read_response().await.text();
        assert!(!text.is_empty() && text.replace("data: x\r\n\r\n", "").is_empty(), "{text:?}");
    }
    wait_until("only the client that may not reconnect is left", || {
        (app.open_connections(), app_edge.in_flight(1), app_edge.release_counts(1).sockets_closed)
            == (1, 1, 2)
    })
    .await;
    assert_eq!(app_edge.traffic().errors() + ingress.traffic().errors(), 0);
}
