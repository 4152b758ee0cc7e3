//! Tests of locality-aware load balancing between nodes.

use tokio::task::JoinSet;

use crate::support::{
    App, Authority, Client, EdgeBuilder, HOST, choice, get, table, target, wait_until, with_timeout,
};

#[tokio::test(flavor = "multi_thread")]
async fn prefers_local_node_until_it_is_busier() {
    let authority = Authority::new();
    let (local_edge, remote_edge) =
        (EdgeBuilder::node(1).start(&authority).await, EdgeBuilder::node(2).start(&authority).await);
    let (local_app, remote_app) = (App::start("here").await, App::start("there").await);
    let backends = || vec![choice(1, 1, 1), choice(1, 2, 1)];
    local_edge.apply_table(1, table(backends(), vec![target(1, 1, &local_app)], &[&remote_edge])).await;
    remote_edge.apply_table(1, table(backends(), vec![target(2, 1, &remote_app)], &[&local_edge])).await;
    let mut client = Client::connect(local_edge.http).await;
    for _ in 0..40 {
        assert_eq!(client.get(HOST, "/").await.text(), "here");
    }
    assert_eq!(get(remote_edge.http, HOST, "/").await.text(), "there");
    let mut requests = JoinSet::new();
    for _ in 0..20 {
        let (address, count_before) =
            (local_edge.http, local_app.request_count() + remote_app.request_count());
        requests.spawn(async move { get(address, HOST, "/hold").await.text() });
        wait_until("the request arrives", || {
            local_app.request_count() + remote_app.request_count() > count_before
        })
        .await;
    }
    local_app.release();
    remote_app.release();
    let responses = with_timeout("waiting for all responses", requests.join_all()).await;
    let local_count = responses.iter().filter(|body| *body == "here").count();
    assert!((8..=14).contains(&local_count), "{local_count} of 20 requests were served locally");
}
