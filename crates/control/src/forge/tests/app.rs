//! Tests of the GitHub App login.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der};
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{KeyPair, RSA_PKCS1_2048_8192_SHA256, RsaKeyPair, UnparsedPublicKey};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jiff::Timestamp;
use serde_json::{Value, json};
use temps_core::model::{Forge, RepositorySecret};

use super::{client, github_pull, open_numbers, respond};
use crate::forge::ForgeClient;
use crate::mock::MockHttpServer;

/// Length of what PKCS #8 puts before an RSA key in PKCS #1, the format that GitHub generates.
const PKCS8_HEADER_LEN: usize = 26;

fn pem(label: &str, der: &[u8]) -> RepositorySecret {
    let app_key = format!("-----BEGIN {label}-----\n{}\n-----END {label}-----", STANDARD.encode(der));
    RepositorySecret { app_key: Some(app_key), ..RepositorySecret::default() }
}

async fn app_client(mock: &MockHttpServer) -> ForgeClient {
    let der: Pkcs8V1Der<'_> = RsaKeyPair::generate(KeySize::Rsa2048).unwrap().as_der().unwrap();
    client(Forge::Github, mock, &pem("PRIVATE KEY", der.as_ref())).await
}

fn is_valid_jwt(jwt: &str, public_key: &[u8]) -> bool {
    let Some((message, signature)) = jwt.rsplit_once('.') else { return false };
    let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).unwrap();
    let parts: Vec<Value> =
        message.split('.').map(|part| serde_json::from_slice(&decode(part)).unwrap()).collect();
    let seconds_until = |claim: &str| parts[1][claim].as_i64().unwrap() - Timestamp::now().as_second();
    let key = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, public_key);
    key.verify(message.as_bytes(), &decode(signature)).is_ok()
        && (&parts[0]["alg"], &parts[1]["iss"]) == (&json!("RS256"), &json!(123))
        && seconds_until("iat") < 0
        && (1..600).contains(&seconds_until("exp"))
}

#[tokio::test]
async fn uses_one_installation_token_for_git_and_the_api_until_it_is_rejected() {
    let key = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
    let der: Pkcs8V1Der<'_> = key.as_der().unwrap();
    let public_key = key.public_key().as_ref().to_vec();
    // The number of the only valid token.
    let generation = Arc::new(AtomicU32::new(1));
    let current = Arc::clone(&generation);
    let mock = MockHttpServer::start_with_headers(move |request| {
        let bearer = request.headers["authorization"].to_str().unwrap().strip_prefix("Bearer ").unwrap();
        let token = format!("ghs_{}", current.load(Ordering::Relaxed));
        match (request.line.as_str(), is_valid_jwt(bearer, &public_key)) {
            ("GET /api/v3/repos/ann/shop/installation", true) => respond(200, &json!({ "id": 7 }), &[]),
            ("POST /api/v3/app/installations/7/access_tokens", true) => {
                respond(201, &json!({ "token": token }), &[])
            }
            _ if bearer == token => respond(200, &json!([github_pull(4, "ann")]), &[]),
            _ => respond(401, &json!({ "message": "Bad credentials" }), &[]),
        }
    })
    .await;
    let app = client(Forge::Github, &mock, &pem("RSA PRIVATE KEY", &der.as_ref()[PKCS8_HEADER_LEN..])).await;
    assert_eq!(app.git_login().await.unwrap(), Some(("x-access-token".to_owned(), "ghs_1".to_owned())));
    assert_eq!(open_numbers(&app, &[]).await, Ok(vec![4]));
    assert_eq!(mock.requests().len(), 3);

    generation.store(2, Ordering::Relaxed);
    assert!(open_numbers(&app, &[]).await.unwrap_err().contains("Bad credentials"));
    assert_eq!(open_numbers(&app, &[]).await, Ok(vec![4]));

    let mock = MockHttpServer::start(|_, _| (404, json!({ "message": "Not Found" }).to_string())).await;
    let error =
        client(Forge::Github, &mock, &pem("PRIVATE KEY", der.as_ref())).await.git_login().await.unwrap_err();
    assert!(error.reason.contains("not installed") && !error.is_refusal(), "{error:?}");
}

#[tokio::test]
async fn renews_the_installation_token_before_it_expires() {
    let (issued, is_down) = (AtomicU32::new(0), Arc::new(AtomicBool::new(false)));
    let fails = Arc::clone(&is_down);
    let mock = MockHttpServer::start(move |request, _| match request.ends_with("/access_tokens") {
        _ if fails.load(Ordering::Relaxed) => (502, String::new()),
        true => {
            let number = issued.fetch_add(1, Ordering::Relaxed) + 1;
            (201, json!({ "token": format!("ghs_{number}") }).to_string())
        }
        false => (200, json!({ "id": 7 }).to_string()),
    })
    .await;
    let client = app_client(&mock).await;
    client.git_login().await.unwrap();
    for (minutes_later, is_github_down, expected) in [
        (20, false, Some("ghs_1")),
        (6, false, Some("ghs_2")),
        (50, true, Some("ghs_2")),
        (6, true, None),
        (0, false, Some("ghs_3")),
    ] {
        client.app.as_ref().unwrap().age_token(Duration::from_secs(minutes_later * 60));
        is_down.store(is_github_down, Ordering::Relaxed);
        let token = client.git_login().await.ok().flatten().map(|(_, token)| token);
        assert_eq!(token.as_deref(), expected, "{minutes_later} minutes later");
    }
}

#[tokio::test]
async fn recognizes_the_comment_of_its_bot() {
    let mock = MockHttpServer::start(|request, _| {
        let comment = |id: u64, login: &str| json!({ "id": id, "user": { "login": login }, "body": "**Preview of shop**" });
        let body = match request.rsplit('/').next().unwrap() {
            "installation" => json!({ "id": 7, "app_slug": "deploys" }),
            "access_tokens" => json!({ "token": "ghs_1" }),
            _ => json!([comment(4, "deploys"), comment(5, "deploys[bot]")]),
        };
        (200, body.to_string())
    })
    .await;
    app_client(&mock).await.upsert_comment("shop", 1, "Hello").await.unwrap();
    let lines: Vec<_> = mock.requests().into_iter().skip(3).map(|(line, _)| line).collect();
    assert_eq!(lines, ["PATCH /api/v3/repos/ann/shop/issues/comments/5"]);
}
