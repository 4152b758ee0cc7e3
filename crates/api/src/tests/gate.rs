//! The limits of anonymous connections must not affect ordinary clients.

use futures_util::future::try_join_all;
use temps_identity::token::{ApiToken, SessionSecret};
use temps_wire::client::Api;
use temps_wire::proto::{SetVariablesRequest, WhoAmIRequest};

use super::cluster::Cluster;
use super::http::{TestRequest, send};

#[tokio::test]
async fn token_holder_may_begin_a_connection_with_a_burst() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    try_join_all((0..300).map(|_| client.send(&WhoAmIRequest {}, Api::who_am_i))).await.unwrap();
}

#[tokio::test]
async fn wrong_token_is_reported_whatever_the_size_and_number_of_requests() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_with_token(&ApiToken::random(cluster.admin_token.fingerprint()));
    for size in [3 << 20; 3].into_iter().chain([1; 100]) {
        let request = SetVariablesRequest { project: "x".repeat(size), ..SetVariablesRequest::default() };
        let error = client.send(&request, Api::set_variables).await.unwrap_err();
        assert!(error.to_string().contains("unknown or was revoked"), "{size}: {error}");
    }
}

#[tokio::test]
async fn form_is_not_sent_to_sign_in_while_its_session_cannot_be_looked_up() {
    let cluster = Cluster::start(1).await;
    let cookie =
        format!("__Host-temps={}", SessionSecret::random(cluster.admin_token.fingerprint()).reveal());
    let headers = [("cookie", cookie.as_str())];
    let request =
        || TestRequest { token: None, method: "POST", path: "/forms/SignOut", body: None, headers: &headers };
    assert_eq!(send(&cluster, request()).await.status, 303);
    cluster.nodes[0].ledger.lose_quorum();
    assert_eq!(send(&cluster, request()).await.status, 503);
}
