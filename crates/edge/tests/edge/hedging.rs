//! Peers that fall silent and instances that hang: who waits there, and who is sent there afterwards.

use std::net::SocketAddr;

use temps_core::model::NodeId;
use temps_core::table::Table;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::support::{
    Answer, App, Authority, Client, Edge, HOST, Plan, choice, get, route_of, table, target, until,
};

const HEALTH: &str = "/.well-known/temps/health";

/// A connection to a peer that can stop carrying bytes without closing.
struct Cable {
    address: SocketAddr,
    is_plugged: watch::Sender<bool>,
}

impl Cable {
    async fn to(peer: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let cable = Self { address: listener.local_addr().unwrap(), is_plugged: watch::Sender::new(true) };
        let is_plugged = cable.is_plugged.subscribe();
        tokio::spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                let mut is_plugged = is_plugged.clone();
                tokio::spawn(async move {
                    let mut far = TcpStream::connect(peer).await.unwrap();
                    let mut copy = std::pin::pin!(tokio::io::copy_bidirectional(&mut near, &mut far));
                    while is_plugged.wait_for(|is| *is).await.is_ok() {
                        tokio::select! {
                            biased;
                            _ = is_plugged.changed() => {}
                            _ = &mut copy => return,
                        }
                    }
                });
            }
        });
        cable
    }

    fn leads_to_node_2(&self, mut table: Table) -> Table {
        table.peers.get_mut(&NodeId(2)).unwrap().address = self.address.to_string();
        table
    }
}

/// Responds with its name, but only once it is told to.
async fn held(name: &'static str) -> (App, watch::Sender<bool>) {
    let release = watch::Sender::new(false);
    let released = release.subscribe();
    let app = App::script(name, move |mut conversation| {
        let mut released = released.clone();
        async move {
            while let Some(head) = conversation.head().await {
                conversation.body(&head).await;
                if released.wait_for(|is| *is).await.is_ok() {
                    conversation.answer("200 OK", name).await;
                }
            }
        }
    });
    (app.await, release)
}

async fn two_edges() -> (Edge, Edge) {
    let authority = Authority::new();
    (Plan::node(1).start(&authority).await, Plan::node(2).start(&authority).await)
}

/// A GET and a POST, both of which have arrived at `app`.
async fn waiting(edge: &Edge, app: &App) -> (JoinHandle<Answer>, JoinHandle<Answer>) {
    let at = edge.http;
    let read = tokio::spawn(get(at, HOST, "/"));
    let write = tokio::spawn(async move { Client::connect(at).await.post(HOST, "/", "order").await });
    until("both have arrived", || app.count() == 2).await;
    (read, write)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_get_that_waits_at_a_silent_peer_is_answered_elsewhere_and_a_post_waits() {
    let ((near, far), (slow, release), other) =
        (two_edges().await, held("far").await, App::start("near").await);
    let cable = Cable::to(far.peer).await;
    far.serve(1, table(vec![choice(1, 2, 1)], vec![target(2, 1, &slow)], &[&near])).await;
    near.serve(1, cable.leads_to_node_2(table(vec![choice(1, 2, 1)], vec![], &[&far]))).await;
    let (read, write) = waiting(&near, &slow).await;
    cable.is_plugged.send_replace(false);
    let both = table(vec![choice(1, 1, 1), choice(1, 2, 1)], vec![target(1, 1, &other)], &[&far]);
    near.serve(2, cable.leads_to_node_2(both)).await;
    assert_eq!(read.await.unwrap().text(), "near");
    for _ in 0..10 {
        assert_eq!(Client::connect(near.http).await.post(HOST, "/", "order").await.text(), "5");
    }
    cable.is_plugged.send_replace(true);
    release.send_replace(true);
    assert_eq!(write.await.unwrap().text(), "far");
    assert_eq!((slow.count(), other.count()), (2, 11), "only the GET was sent twice");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edge_that_reaches_no_instance_reports_its_peer_and_fails_its_health_check() {
    let ((near, far), app) = (two_edges().await, App::start("far").await);
    let cable = Cable::to(far.peer).await;
    far.serve(1, table(vec![choice(1, 2, 1)], vec![target(2, 1, &app)], &[&near])).await;
    near.serve(1, cable.leads_to_node_2(table(vec![choice(1, 2, 1)], vec![], &[&far]))).await;
    for (is_plugged, status) in [(false, 503), (true, 200)] {
        cable.is_plugged.send_replace(is_plugged);
        until("the report", || near.report().unreachable.is_empty() == is_plugged).await;
        assert_eq!(get(near.http, "10.0.0.1", HEALTH).await.status, status);
    }
    assert_eq!(get(near.http, HOST, "/").await.text(), "far");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drained_node_fails_its_health_check_and_serves_on() {
    let (edge, app) = (Edge::single().await, App::start("app").await);
    edge.serve(
        1,
        Table { out_of_service: true, ..table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[]) },
    )
    .await;
    assert_eq!(get(edge.http, "10.0.0.1", HEALTH).await.status, 503);
    assert_eq!(get(edge.http, HOST, "/").await.text(), "app");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_get_that_waits_at_a_hung_instance_gets_the_first_of_two_responses() {
    for (through, first) in [(1, "hung"), (1, "other"), (2, "hung"), (2, "other")] {
        let (one, two) = two_edges().await;
        let ((hung, wake), (other, respond)) = (held("hung").await, held("other").await);
        one.serve(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &hung)], &[&two])).await;
        two.serve(1, table(vec![choice(1, 1, 1)], vec![], &[&one])).await;
        let (read, write) = waiting(if through == 1 { &one } else { &two }, &hung).await;
        until("the stall is reported", || !one.report().stalled.is_empty()).await;
        assert_eq!(other.count(), 0, "a slow response is no reason for a second request");
        let mut passed_over = target(1, 1, &hung);
        passed_over.draining = true;
        for (edge, local, peer) in [(&two, target(2, 1, &other), &one), (&one, passed_over, &two)] {
            let mut table = table(vec![choice(1, 2, 1)], vec![local], &[peer]);
            route_of(&mut table).hung.insert(NodeId(1));
            edge.serve(2, table).await;
        }
        until("the second attempt", || other.count() == 1).await;
        if first == "hung" { &wake } else { &respond }.send_replace(true);
        assert_eq!(read.await.unwrap().text(), first);
        wake.send_replace(true);
        assert_eq!(write.await.unwrap().text(), "hung");
        assert_eq!((hung.count(), other.count()), (2, 1), "only the GET was sent twice");
    }
}
