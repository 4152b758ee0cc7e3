//! Tests of access control for releases that have different passwords and IP allowlists.

use temps_core::model::ReleaseId;
use temps_core::routing::table::{Guard, Table};

use crate::support::{App, Authority, Client, Edge, EdgeBuilder, choice, route_mut, table, target};

/// SHA-256 of `ann:secret`. `AUTH_HEADER` carries the same credentials.
pub(crate) const LOGIN_HASH: &str = "816f9bf0766e9b74f04ecb467e9977d9b3c0ac5af8b6373246d575de00d2c8ad";
pub(crate) const AUTH_HEADER: &str = "Authorization: Basic YW5uOnNlY3JldA==\r\n";
/// Headers that select each code path in the edge: the built-in HTTP/1 server, hyper, and a WebSocket tunnel.
pub(crate) const PROTOCOL_HEADERS: [&str; 3] =
    ["", "Expect: 100-continue\r\n", "Connection: upgrade\r\nUpgrade: websocket\r\n"];

/// Adds guards that leave release 1 open and protect release 2 with a password.
fn with_guards(mut table: Table) -> Table {
    let guard =
        |release, login| Guard { release: ReleaseId(release), login, owns_route: true, ..Guard::default() };
    route_mut(&mut table).guards = vec![guard(1, None), guard(2, Some(LOGIN_HASH.to_owned()))];
    route_mut(&mut table).options.affinity = true;
    table
}

async fn get_status(edge: &Edge, headers: &str) -> u16 {
    let mut client = Client::connect(edge.http).await;
    client.send(format!("GET / HTTP/1.1\r\nHost: a.test\r\n{headers}\r\n")).await;
    client.read_response().await.status
}

#[tokio::test(flavor = "multi_thread")]
async fn request_reaches_only_releases_whose_guards_it_passes() {
    let authority = Authority::new();
    let (ingress, app_edge) =
        (EdgeBuilder::node(1).start(&authority).await, EdgeBuilder::node(2).start(&authority).await);
    let (open_app, protected_app) = (App::start("open").await, App::start("closed").await);
    let backends = || vec![choice(1, 2, 0), choice(2, 2, 1)];
    let local_targets = || vec![target(1, 1, &open_app), target(2, 2, &protected_app)];
    ingress.apply_table(1, with_guards(table(backends(), vec![], &[&app_edge]))).await;
    app_edge.apply_table(1, with_guards(table(backends(), local_targets(), &[&ingress]))).await;
    for (headers, expected_counts) in [("", (6, 0)), (AUTH_HEADER, (6, 6))] {
        for (edge, protocol) in [&ingress, &app_edge]
            .into_iter()
            .flat_map(|edge| PROTOCOL_HEADERS.map(|protocol| (edge, protocol)))
        {
            assert!(
                matches!(get_status(edge, &format!("{protocol}{headers}")).await, 200 | 101),
                "{protocol}"
            );
        }
        assert_eq!((open_app.request_count(), protected_app.request_count()), expected_counts);
    }

    open_app.stop_listening().await;
    app_edge
        .apply_table(
            2,
            with_guards(table(vec![choice(2, 2, 1)], vec![target(2, 2, &protected_app)], &[&ingress])),
        )
        .await;
    assert_eq!((get_status(&app_edge, "").await, get_status(&ingress, "").await), (401, 503));
    assert_eq!(protected_app.request_count(), 6, "a retry reached the protected release");
}

#[tokio::test(flavor = "multi_thread")]
async fn open_release_requires_login_on_protected_domain() {
    let (edge, open_app) = (Edge::start_single().await, App::start("open").await);
    let mut table = with_guards(table(vec![choice(1, 1, 1)], vec![target(1, 1, &open_app)], &[]));
    route_mut(&mut table).guards[0].owns_route = false;
    edge.apply_table(1, table).await;
    assert_eq!((get_status(&edge, "").await, get_status(&edge, AUTH_HEADER).await), (401, 200));
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_requests_forwarded_by_edge_with_stale_guards() {
    let authority = Authority::new();
    let (ingress, app_edge) =
        (EdgeBuilder::node(1).start(&authority).await, EdgeBuilder::node(2).start(&authority).await);
    let app = App::start("closed").await;
    ingress.apply_table(1, table(vec![choice(2, 2, 1)], vec![], &[&app_edge])).await;
    for (index, network, status_with_login) in [(1, "127.0.0.0/8", 200), (2, "10.0.0.0/8", 503)] {
        let mut app_edge_table = table(vec![choice(2, 2, 1)], vec![target(2, 2, &app)], &[&ingress]);
        route_mut(&mut app_edge_table).options.login = Some(LOGIN_HASH.to_owned());
        route_mut(&mut app_edge_table).options.allow = vec![network.to_owned()];
        app_edge.apply_table(index, app_edge_table).await;
        assert_eq!(
            (get_status(&ingress, "").await, get_status(&ingress, AUTH_HEADER).await),
            (503, status_with_login)
        );
    }
    assert_eq!(app.request_count(), 1);
}
