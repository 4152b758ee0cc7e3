//! Releases with different passwords and allowlists.

use temps_core::model::ReleaseId;
use temps_core::table::{Guard, Table};

use crate::support::{App, Authority, Client, Edge, Plan, choice, route_of, table, target};

/// SHA-256 of `ann:secret`, and the header for it.
const LOGIN: &str = "816f9bf0766e9b74f04ecb467e9977d9b3c0ac5af8b6373246d575de00d2c8ad";
const ANN: &str = "Authorization: Basic YW5uOnNlY3JldA==\r\n";
/// Headers that select each protocol path: the edge's own HTTP/1, hyper's, and a tunnel.
const PATHS: [&str; 3] = ["", "Expect: 100-continue\r\n", "Connection: upgrade\r\nUpgrade: websocket\r\n"];

/// Release 1 is open, and release 2 has a password.
fn guarded(mut table: Table) -> Table {
    let guard =
        |release, login| Guard { release: ReleaseId(release), login, owns_route: true, allow: vec![] };
    route_of(&mut table).guards = vec![guard(1, None), guard(2, Some(LOGIN.to_owned()))];
    route_of(&mut table).options.affinity = true;
    table
}

async fn status(edge: &Edge, headers: &str) -> u16 {
    let mut client = Client::connect(edge.http).await;
    client.send(format!("GET / HTTP/1.1\r\nHost: a.test\r\n{headers}\r\n")).await;
    client.answer().await.status
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_reaches_only_releases_whose_rules_it_passes() {
    let authority = Authority::new();
    let (far, near) = (Plan::node(1).start(&authority).await, Plan::node(2).start(&authority).await);
    let (open, closed) = (App::start("open").await, App::start("closed").await);
    let choices = || vec![choice(1, 2, 0), choice(2, 2, 1)];
    let local = || vec![target(1, 1, &open), target(2, 2, &closed)];
    far.serve(1, guarded(table(choices(), vec![], &[&near]))).await;
    near.serve(1, guarded(table(choices(), local(), &[&far]))).await;
    for (headers, counts) in [("", (6, 0)), (ANN, (6, 6))] {
        for (edge, path) in [&far, &near].into_iter().flat_map(|edge| PATHS.map(|path| (edge, path))) {
            assert!(matches!(status(edge, &format!("{path}{headers}")).await, 200 | 101), "{path}");
        }
        assert_eq!((open.count(), closed.count()), counts);
    }

    open.refuse().await;
    near.serve(2, guarded(table(vec![choice(2, 2, 1)], vec![target(2, 2, &closed)], &[&far]))).await;
    assert_eq!((status(&near, "").await, status(&far, "").await), (401, 503));
    assert_eq!(closed.count(), 6, "a retry reached the protected release");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_release_is_not_exposed_at_the_domain_of_a_protected_one() {
    let (edge, open) = (Edge::single().await, App::start("open").await);
    let mut table = guarded(table(vec![choice(1, 1, 1)], vec![target(1, 1, &open)], &[]));
    route_of(&mut table).guards[0].owns_route = false;
    edge.serve(1, table).await;
    assert_eq!((status(&edge, "").await, status(&edge, ANN).await), (401, 200));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_from_an_edge_that_does_not_know_the_rules_is_checked() {
    let authority = Authority::new();
    let (far, near) = (Plan::node(1).start(&authority).await, Plan::node(2).start(&authority).await);
    let app = App::start("closed").await;
    far.serve(1, table(vec![choice(2, 2, 1)], vec![], &[&near])).await;
    for (index, network, with_login) in [(1, "127.0.0.0/8", 200), (2, "10.0.0.0/8", 503)] {
        let mut own = table(vec![choice(2, 2, 1)], vec![target(2, 2, &app)], &[&far]);
        route_of(&mut own).options.login = Some(LOGIN.to_owned());
        route_of(&mut own).options.allow = vec![network.to_owned()];
        near.serve(index, own).await;
        assert_eq!((status(&far, "").await, status(&far, ANN).await), (503, with_login));
    }
    assert_eq!(app.count(), 1);
}
