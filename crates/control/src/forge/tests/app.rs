//! Tests of the GitHub App login.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der};
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{KeyPair, RSA_PKCS1_2048_8192_SHA256, RsaKeyPair, UnparsedPublicKey};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jiff::Timestamp;
use serde_json::{Value, json};
use temps_core::model::{Forge, RepositorySecret};

use super::{client, github_pull, open_numbers, respond};
use crate::mock::MockHttpServer;

/// Length of what PKCS #8 puts before an RSA key in PKCS #1, the format that GitHub generates.
const PKCS8_HEADER_LEN: usize = 26;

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
    let pem = |label: &str, der: &[u8]| RepositorySecret {
        app_key: Some(format!("-----BEGIN {label}-----\n{}\n-----END {label}-----", STANDARD.encode(der))),
        ..RepositorySecret::default()
    };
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
