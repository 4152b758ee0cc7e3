use std::sync::Arc;
use std::time::{Duration, Instant};

use temps_core::model::NodeId;
use tokio::net::{TcpListener, TcpSocket};
use tonic::service::Routes;

use super::{Client, ClientError, HEAD_START, join};
use crate::proto::{JoinRequest, WhoAmIRequest};
use crate::serve::serve;
use crate::testing::without_timers;
use temps_identity::NodeIdentity;
use temps_identity::token::{ApiToken, JoinToken};

/// Starts a server with no gRPC services, and returns its address.
async fn start_server(identity: NodeIdentity) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        serve(listener, &identity, Arc::default(), Routes::default(), std::future::pending()).await
    });
    address
}

/// Returns an address that refuses connections, and the socket that keeps other tests from using it.
fn unused_address() -> (String, TcpSocket) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    (socket.local_addr().unwrap().to_string(), socket)
}

fn identity_and_token() -> (NodeIdentity, ApiToken) {
    let identity = NodeIdentity::bootstrap("test", NodeId(1)).unwrap();
    let token = ApiToken::random(identity.ca_fingerprint().unwrap());
    (identity, token)
}

async fn who_am_i_error(client: &Client) -> ClientError {
    client.call(|mut api| async move { api.who_am_i(WhoAmIRequest {}).await }).await.unwrap_err()
}

#[tokio::test]
async fn uses_and_remembers_working_endpoint() {
    let (identity, token) = identity_and_token();
    let ((dead_address, _socket), live_address) = (unused_address(), start_server(identity).await);
    let client = Client::new(vec![dead_address, format!("https://{live_address}/")], &token);
    assert!(
        matches!(who_am_i_error(&client).await, ClientError::Unsupported { .. }),
        "the live node must respond"
    );
    assert!(client.endpoint().unwrap().contains(&live_address));
}

#[tokio::test]
async fn skips_hanging_endpoint() {
    call_past_hanging_endpoint().await;
}

#[tokio::test]
#[ignore = "timed"]
async fn skips_hanging_endpoint_timed() {
    let elapsed = call_past_hanging_endpoint().await;
    assert!(elapsed < Duration::from_millis(300), "took {elapsed:?}");
}

async fn call_past_hanging_endpoint() -> Duration {
    let (identity, token) = identity_and_token();
    // The kernel accepts connections on this socket, but nothing ever responds.
    let hung_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let live_address = start_server(identity).await;
    let client =
        Client::new(vec![hung_listener.local_addr().unwrap().to_string(), live_address.clone()], &token);
    let started = Instant::now();
    assert!(
        matches!(who_am_i_error(&client).await, ClientError::Unsupported { .. }),
        "the second node must respond"
    );
    let elapsed = started.elapsed();
    assert_eq!(client.endpoint(), Some(live_address.as_str()));
    elapsed
}

#[tokio::test]
async fn refused_connection_starts_the_next_without_a_delay() {
    let (identity, token) = identity_and_token();
    let ((dead_address, _socket), live_address) = (unused_address(), start_server(identity).await);
    let client = Client::new(vec![dead_address, live_address], &token);
    assert!(matches!(without_timers(who_am_i_error(&client)).await, ClientError::Unsupported { .. }));
}

#[tokio::test]
async fn slow_endpoint_is_still_used_after_the_others_have_failed() {
    let (identity, token) = identity_and_token();
    let (slow_listener, closing_listener) =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let addresses = [&slow_listener, &closing_listener].map(|l| l.local_addr().unwrap().to_string());
    // The first node responds only after the client has connected to the second, which closes the connection.
    tokio::spawn(async move {
        drop(closing_listener.accept().await);
        drop(closing_listener);
        serve(slow_listener, &identity, Arc::default(), Routes::default(), std::future::pending()).await
    });
    let client = Client::new(addresses.to_vec(), &token);
    assert!(matches!(who_am_i_error(&client).await, ClientError::Unsupported { .. }));
    assert_eq!(client.endpoint(), Some(addresses[0].as_str()));
}

#[tokio::test]
async fn client_in_order_returns_to_a_first_endpoint_that_was_slow() {
    let (identity, token) = identity_and_token();
    let slow_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses = [slow_listener.local_addr().unwrap().to_string(), start_server(identity.clone()).await];
    let client = Client::new(addresses.to_vec(), &token);
    who_am_i_error(&client).await;
    assert_eq!(client.endpoint(), Some(addresses[1].as_str()));
    tokio::spawn(async move {
        tokio::time::sleep(2 * HEAD_START).await;
        serve(slow_listener, &identity, Arc::default(), Routes::default(), std::future::pending()).await
    });
    let client = client.in_order();
    who_am_i_error(&client).await;
    assert_eq!(client.endpoint(), Some(addresses[0].as_str()));
}

#[tokio::test]
async fn rejects_foreign_cluster_without_retrying() {
    let (_, token) = identity_and_token();
    let (other_identity, _) = identity_and_token();
    let client = Client::new(vec![start_server(other_identity.clone()).await], &token);
    let error = without_timers(who_am_i_error(&client)).await;
    assert!(
        matches!(&error, ClientError::Unauthenticated { message } if message.contains("another cluster")),
        "{error}"
    );
    let token = JoinToken::random(token.fingerprint());
    let address = start_server(other_identity).await;
    let error = without_timers(join(&address, &token, JoinRequest::default())).await.unwrap_err();
    assert!(matches!(error, ClientError::Unauthenticated { .. }), "{error}");
}

#[tokio::test]
async fn unreachable_error_includes_address() {
    let (_, token) = identity_and_token();
    let (address, _socket) = unused_address();
    let client = Client::new(vec![address.clone()], &token).with_retry_timeout(Duration::from_millis(300));
    let error = who_am_i_error(&client).await;
    assert!(matches!(&error, ClientError::Unreachable { message } if message.contains(&address)), "{error}");
    let client = Client::new(Vec::new(), &token);
    assert!(matches!(who_am_i_error(&client).await, ClientError::Unreachable { .. }));
}

#[tokio::test]
async fn debug_output_omits_token() {
    let (_, token) = identity_and_token();
    let client = Client::new(vec!["127.0.0.1:1".to_owned()], &token);
    let secret = token.reveal();
    assert!(!format!("{client:?}").contains(secret.rsplit('.').next().unwrap()));
}
