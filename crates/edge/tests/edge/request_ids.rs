//! Tests of request IDs (`X-Request-Id`).

use crate::support::{App, Authority, Client, EdgeBuilder, HOST, choice, table, target};

async fn get_request_id(client: &mut Client, headers: &str) -> Option<String> {
    client.send(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n{headers}\r\n")).await;
    let response = client.read_response().await;
    assert_eq!(response.status, 200);
    let ids: Vec<_> = response.headers.iter().filter(|(name, _)| name == "x-request-id").collect();
    assert_eq!(ids.len(), 1, "{response:?}");
    response.header("x-request-id").map(str::to_owned)
}

#[tokio::test(flavor = "multi_thread")]
async fn client_and_application_get_same_id_on_any_node() {
    let authority = Authority::new();
    let builder =
        |node| EdgeBuilder { trusted_proxies: vec!["127.0.0.2".parse().unwrap()], ..EdgeBuilder::node(node) };
    let (ingress, app_edge) = (builder(1).start(&authority).await, builder(2).start(&authority).await);
    let app = App::start("app").await;
    ingress.apply_table(1, table(vec![choice(1, 2, 1)], vec![], &[&app_edge])).await;
    app_edge.apply_table(1, table(vec![choice(1, 2, 1)], vec![target(1, 1, &app)], &[&ingress])).await;
    let mut seen_ids = Vec::new();
    for edge in [&ingress, &app_edge] {
        let ids_at_app = || app.requests().pop().unwrap().header_values("x-request-id");
        let mut untrusted_client = Client::connect(edge.http).await;
        for headers in ["", "X-Request-Id: mine\r\nX_Request_Id: mine\r\nConnection: X-Request-Id\r\n", ""] {
            let id = get_request_id(&mut untrusted_client, headers).await.unwrap();
            assert_eq!(ids_at_app(), std::slice::from_ref(&id));
            assert_eq!(app.requests().pop().unwrap().raw.matches("mine").count(), 0);
            assert!(id.len() == 36 && id.as_bytes()[14] == b'7', "{id}");
            assert!(!seen_ids.contains(&id), "duplicate id {id}");
            seen_ids.push(id);
        }
        let mut proxy = Client::connect_from("127.0.0.2", edge.http).await;
        let id_headers = "X-Request-Id: {\"given\"}\r\nConnection: X-Request-Id\r\n";
        assert_eq!(get_request_id(&mut proxy, id_headers).await.as_deref(), Some("{\"given\"}"));
        assert_eq!(ids_at_app(), ["{\"given\"}"]);
        for invalid_headers in ["X-Request-Id: a b\r\n", "X-Request-Id: 1\r\nX-Request-Id: 2\r\n"] {
            let id = get_request_id(&mut proxy, invalid_headers).await.unwrap();
            assert_eq!((id.len(), ids_at_app()), (36, vec![id]));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn application_can_override_id_and_errors_include_it() {
    let authority = Authority::new();
    let (ingress, app_edge) =
        (EdgeBuilder::node(1).start(&authority).await, EdgeBuilder::node(2).start(&authority).await);
    let app = App::with_script("own", |mut conn| async move {
        while let Some(head) = conn.read_head().await {
            if head.path == "/reset" {
                return conn.reset();
            }
            conn.send("HTTP/1.1 200 OK\r\nX-Request-Id: own\r\nContent-Length: 0\r\n\r\n").await;
        }
    })
    .await;
    ingress.apply_table(1, table(vec![choice(1, 2, 1)], vec![], &[&app_edge])).await;
    app_edge.apply_table(1, table(vec![choice(1, 2, 1)], vec![target(1, 1, &app)], &[&ingress])).await;
    for edge in [&ingress, &app_edge] {
        assert_eq!(get_request_id(&mut Client::connect(edge.http).await, "").await.as_deref(), Some("own"));
        for (request, status) in [
            (format!("POST /reset HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 1\r\n\r\nx"), 502),
            (format!("GET /reset HTTP/1.1\r\nHost: {HOST}\r\n\r\n"), 502),
            ("GET / HTTP/1.1\r\nHost: other.test\r\n\r\n".to_owned(), 404),
            ("GET / HTTP/1.1\r\nHost: \r\n\r\n".to_owned(), 400),
        ] {
            let mut client = Client::connect(edge.http).await;
            client.send(&request).await;
            let response = client.read_response().await;
            assert_eq!(response.status, status, "{request}");
            let id = response.header("x-request-id").unwrap();
            assert!(response.text().ends_with(&format!("\nrequest {id}\n")), "{}", response.text());
            if status == 502 {
                assert_eq!(app.requests().pop().unwrap().header_values("x-request-id"), [id]);
            }
        }
    }
}
