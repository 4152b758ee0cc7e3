//! The recovery key, backup destinations, and backup downloads through the HTTP API and the dashboard.

use temps_core::command::{BackupCommand, Command, ImageReport};
use temps_core::model::{BackupTarget, SavedPackage};
use temps_identity::recovery::RecoverySecret;
use temps_ledger::Ledger;
use temps_wire::backup::Backup;
use temps_wire::client::Api;
use temps_wire::proto::{AddBackupPlaceRequest, SetRecoveryKeyRequest};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::cluster::Cluster;
use super::dashboard::Browser;
use super::http::{TestRequest, send};

#[tokio::test]
async fn downloaded_backup_decrypts_with_recovery_key() {
    let cluster = Cluster::start(1).await;
    let browser = Browser::sign_in(&cluster).await;
    let page = browser.get("/cluster").await.text;
    assert!(page.contains("temps cluster recovery-key") && !page.contains("/backup"), "{page}");
    assert_eq!(browser.get("/backup").await.status, 409, "a backup needs a recovery key");

    let key = RecoverySecret::random();
    cluster
        .write(Command::SetRecoveryKey { recipient: key.recipient(), verifier: key.verifying_key() })
        .await;
    assert!(browser.get("/cluster").await.text.contains("href=\"/backup\""));
    let token = cluster.admin_token.reveal();
    let request =
        TestRequest { token: Some(&token), method: "GET", path: "/api/v1/backup", body: None, headers: &[] };
    for response in [browser.get("/backup").await, send(&cluster, request).await] {
        assert_eq!((response.status, response.content_type.as_str()), (200, "application/octet-stream"));
        let backup = Backup::read(&response.bytes, &key).unwrap();
        assert_eq!(backup.state.recovery_key, cluster.log.state().recovery_key);
        assert_eq!(backup.ca, cluster.nodes[0].identity.ca());
    }
}

/// Whoever knows the verifier can forge a backup.
#[tokio::test]
async fn responses_show_the_saved_package_but_never_the_verifier() {
    let (cluster, key) = (Cluster::start(1).await, RecoverySecret::random());
    let (name, target) = ("nas".to_owned(), BackupTarget::Directory { path: "/mnt/nas".to_owned() });
    let package = SavedPackage { version: "1.2.3".to_owned(), architecture: "arm64".to_owned() };
    cluster
        .write(Command::SetRecoveryKey { recipient: key.recipient(), verifier: key.verifying_key() })
        .await;
    let add = BackupCommand::AddDestination {
        name: name.clone(),
        target,
        interval: 3_600_000,
        is_write_only: false,
    };
    cluster.write(Command::Backups(add)).await;
    let located_at = cluster.log.state().backup_destinations[&name].located_at;
    let browser = Browser::sign_in(&cluster).await;
    for (outcome, text) in
        [(Ok(package), "package: 1.2.3 for arm64"), (Err("full".to_owned()), "package: missing: full")]
    {
        let report = ImageReport::Package(outcome);
        cluster
            .write(Command::Backups(BackupCommand::Images { name: name.clone(), located_at, report }))
            .await;
        let page = browser.get("/cluster").await.text;
        assert!(page.contains(text) && !page.contains(&key.verifying_key()), "{page}");
    }
    let token = cluster.admin_token.reveal();
    for path in ["/api/v1/cluster", "/api/v1/audit", "/api/v1/backup-places"] {
        let request = TestRequest { token: Some(&token), method: "GET", path, body: None, headers: &[] };
        let response = send(&cluster, request).await;
        assert!(response.status == 200 && !response.text.contains(&key.verifying_key()), "{path}");
    }
}

#[tokio::test]
async fn changed_verifier_is_reported() {
    let (cluster, key) = (Cluster::start(1).await, RecoverySecret::random());
    let set = async |verifier: String| {
        let request = SetRecoveryKeyRequest { recipient: key.recipient(), verifier };
        cluster.client().send(&request, Api::set_recovery_key).await
    };
    assert!(!set("ab".repeat(32)).await.unwrap().no_change);
    assert!(set("AB".repeat(32)).await.unwrap().no_change);
    let error = set(key.verifying_key()).await.unwrap_err().to_string();
    assert!(error.contains("temps cluster recovery-key"), "{error}");
}

#[tokio::test]
async fn refused_key_never_replaces_one_that_works() {
    let (cluster, key, endpoint) = (Cluster::start(1).await, RecoverySecret::random(), start_store().await);
    cluster
        .write(Command::SetRecoveryKey { recipient: key.recipient(), verifier: key.verifying_key() })
        .await;
    // Each row has the new key, whether the last backup has failed, and the key that is stored afterwards.
    for (new_key, has_failed, expected) in [
        ("wrong", false, "wrong"),
        ("wrong-too", true, "wrong-too"),
        ("writer", false, "writer"),
        ("wrong", false, "writer"),
        ("wrong", true, "writer"),
        ("no-bucket", false, "no-bucket"),
    ] {
        let name = "offsite".to_owned();
        if has_failed {
            let attempt = BackupCommand::Attempted { name: name.clone(), outcome: Err("failed".to_owned()) };
            cluster.write(Command::Backups(attempt)).await;
        }
        let request = AddBackupPlaceRequest {
            name,
            to: "s3://shop/temps".to_owned(),
            every_ms: 3_600_000,
            endpoint: endpoint.clone(),
            access_key: new_key.to_owned(),
            secret_key: "secret".to_owned(),
            ..AddBackupPlaceRequest::default()
        };
        match cluster.client().send(&request, Api::add_backup_place).await {
            Ok(_) => assert_eq!(new_key, expected),
            Err(error) => {
                assert!(new_key != expected && error.to_string().contains("AccessDenied"), "{error}");
            }
        }
        let stored = cluster.log.state().backup_destinations["offsite"].target.clone();
        assert!(matches!(&stored, BackupTarget::Bucket { access_key, .. } if access_key == expected));
    }
}

/// Starts a store that allows only uploads with the key `writer`, and returns its endpoint.
async fn start_store() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut head).await.unwrap() > "\r\n".len() {}
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            let mut content = vec![0; length.map_or(0, |length| length.parse().unwrap())];
            stream.read_exact(&mut content).await.unwrap();
            let (status, body) = if head.starts_with("PUT") && head.contains("Credential=writer") {
                (200, "")
            } else if head.contains("Credential=no-bucket") {
                (404, "<Error><Code>NoSuchBucket</Code></Error>")
            } else {
                (403, "<Error><Code>AccessDenied</Code></Error>")
            };
            let response = format!("HTTP/1.1 {status} \r\nconnection: close\r\n\r\n{body}");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    endpoint
}
