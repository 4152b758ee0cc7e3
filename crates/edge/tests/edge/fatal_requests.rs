//! Tests of requests that crash the instance that receives them.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::support::{
    App, Authority, Client, Edge, EdgeBuilder, HOST, choice, get, table, target, wait_until,
};

/// Starts an application that simulates a crash on `/end` by closing its listener and all its connections.
async fn crashable_app(name: &str) -> App {
    let app_name = name.to_owned();
    let accept_task = Arc::new(OnceLock::<AbortHandle>::new());
    let crash_tx = Arc::new(watch::Sender::new(false));
    let app_accept_task = Arc::clone(&accept_task);
    let app = App::with_script(name, move |mut conn| {
        let (app_name, app_accept_task, crashed) =
            (app_name.clone(), Arc::clone(&app_accept_task), Arc::clone(&crash_tx));
        async move {
            let mut crash_rx = crashed.subscribe();
            loop {
                let head = tokio::select! {
                    head = conn.read_head() => head,
                    _ = crash_rx.wait_for(|crashed| *crashed) => None,
                };
                match head {
                    Some(head) if head.path == "/end" => {
                        let accept_task = app_accept_task.get().unwrap();
                        accept_task.abort();
                        wait_until("the listener is closed", || accept_task.is_finished()).await;
                        crashed.send_replace(true);
                        return conn.reset();
                    }
                    Some(_) => conn.respond("200 OK", &app_name).await,
                    None => return,
                };
            }
        }
    })
    .await;
    accept_task.set(app.accept_task()).unwrap();
    app
}

fn running_count(apps: &[App]) -> usize {
    apps.iter().filter(|app| !app.accept_task().is_finished()).count()
}

/// Starts two edges: node 1 runs one instance per app, and node 2 forwards to node 1.
async fn start_edge_pair(apps: &[App]) -> [Edge; 2] {
    let authority = Authority::new();
    let (app_edge, ingress) =
        (EdgeBuilder::node(1).start(&authority).await, EdgeBuilder::node(2).start(&authority).await);
    let backends = vec![choice(1, 1, u32::try_from(apps.len()).unwrap())];
    let local_targets = apps.iter().zip(1..).map(|(app, n)| target(n, 1, app)).collect();
    app_edge.apply_table(1, table(backends.clone(), local_targets, &[&ingress])).await;
    ingress.apply_table(1, table(backends, vec![], &[&app_edge])).await;
    [app_edge, ingress]
}

#[tokio::test(flavor = "multi_thread")]
async fn fatal_request_is_not_retried_on_last_instance() {
    for edge_index in [0, 1] {
        // Test a new connection, a recently used one, and one that has been idle for a while.
        for idle_time in [None, Some(Duration::ZERO), Some(Duration::from_millis(1_500))] {
            let apps = [crashable_app("one").await, crashable_app("two").await];
            let edges = start_edge_pair(&apps).await;
            let edge = &edges[edge_index];
            let mut client = Client::connect(edge.http).await;
            if let Some(idle_time) = idle_time {
                for _ in 0..6 {
                    assert_eq!(client.get(HOST, "/").await.status, 200);
                }
                tokio::time::sleep(idle_time).await;
            }
            let response = client.get(HOST, "/end").await;
            assert_eq!(response.status, 502, "{}", response.text());
            wait_until("one instance has crashed", || running_count(&apps) == 1).await;
            for _ in 0..10 {
                assert_eq!(get(edge.http, HOST, "/").await.status, 200, "edge {edge_index}, {idle_time:?}");
            }
            assert_eq!(running_count(&apps), 1);
            wait_until("the reset is counted", || edge.traffic().reset == 1).await;
            assert_eq!(edge.traffic().failed(), 1);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fatal_request_spares_one_of_three_instances() {
    for edge_index in [0, 1] {
        let apps = [crashable_app("one").await, crashable_app("two").await, crashable_app("three").await];
        let edges = start_edge_pair(&apps).await;
        assert_eq!(get(edges[edge_index].http, HOST, "/end").await.status, 502);
        wait_until("two instances have crashed", || running_count(&apps) == 1).await;
        assert_eq!(get(edges[edge_index].http, HOST, "/").await.status, 200);
    }
}
