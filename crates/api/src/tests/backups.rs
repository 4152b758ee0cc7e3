//! The recovery key, backup destinations, and backup downloads through the HTTP API and the dashboard.

use temps_bucket::Location;
use temps_core::command::{BackupCommand, Command, ImageReport};
use temps_core::model::{BackupTarget, SavedBackup, SavedPackage};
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
    let headers = [("idempotency-key", "the-same-key")];
    for _ in 0..2 {
        let path = "/api/v1/backup";
        send(
            &cluster,
            TestRequest { token: Some(&token), method: "GET", path, body: None, headers: &headers },
        )
        .await;
    }
    let state = cluster.log.state();
    let downloads = state.audit.entries.values().filter(|entry| entry.operation == "backup download");
    let actors: Vec<_> = downloads.map(|entry| entry.actor.as_str()).collect();
    assert_eq!(actors, ["anna", "admin", "admin", "admin"]);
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
async fn change_alters_only_what_was_given_and_only_if_it_works() {
    let (cluster, key, endpoint) = (Cluster::start(1).await, RecoverySecret::random(), start_store().await);
    cluster
        .write(Command::SetRecoveryKey { recipient: key.recipient(), verifier: key.verifying_key() })
        .await;
    let stored = || cluster.log.state().backup_destinations.get("offsite").cloned();
    let settings = || stored().map(|d| (d.target, d.interval, d.is_write_only));
    let change = AddBackupPlaceRequest { name: "offsite".to_owned(), ..AddBackupPlaceRequest::default() };
    let with_key = |access_key: &str| AddBackupPlaceRequest {
        access_key: access_key.to_owned(),
        secret_key: "secret".to_owned(),
        ..change.clone()
    };
    let first = AddBackupPlaceRequest { to: "s3://shop/temps".to_owned(), endpoint, ..with_key("writer") };
    let declared = AddBackupPlaceRequest { is_write_only: Some(true), ..first.clone() };
    let check_refused = async |request: AddBackupPlaceRequest, outcome: Result<(), &str>, reason: &str| {
        let before = settings();
        let error = add(&cluster, &request, outcome).await.unwrap_err();
        assert!(error.contains(reason), "{error}");
        assert_eq!(settings(), before);
    };

    check_refused(change.clone(), Ok(()), "there is no backup destination").await;
    check_refused(first, Ok(()), "add --write-only").await;
    let error = add(&cluster, &declared, Err("it is full")).await.unwrap_err();
    assert!(
        error.contains("is stored with the given settings, but the backup") && stored().is_some(),
        "{error}"
    );
    add(&cluster, &declared, Ok(())).await.unwrap();
    let target = stored().unwrap().target;
    add(&cluster, &AddBackupPlaceRequest { every_ms: 3_600_000, ..change.clone() }, Ok(())).await.unwrap();
    assert_eq!(settings(), Some((target, 3_600_000, true)));

    check_refused(with_key("wrong"), Ok(()), "AccessDenied").await;
    check_refused(with_key("no-bucket"), Ok(()), "NoSuchBucket").await;
    let readable = AddBackupPlaceRequest { is_write_only: Some(false), ..change.clone() };
    check_refused(readable, Ok(()), "keeps its current key").await;
    let moved = AddBackupPlaceRequest { to: "s3://shop/other".to_owned(), ..change.clone() };
    check_refused(moved, Ok(()), "--accept abandon:offsite").await;
    // The stored secret key signs no request to another endpoint.
    let accept = vec!["abandon:offsite".to_owned()];
    let file = tempfile::NamedTempFile::new().unwrap();
    let to = file.path().display().to_string();
    let unwritable = AddBackupPlaceRequest { to, accept: accept.clone(), ..change.clone() };
    check_refused(unwritable, Ok(()), "cannot write to").await;
    let elsewhere = AddBackupPlaceRequest { endpoint: start_store().await, accept, ..change.clone() };
    check_refused(elsewhere, Ok(()), "needs an access key and a secret key").await;
    add(&cluster, &with_key("writer-2"), Ok(())).await.unwrap();
    assert!(matches!(settings(),
        Some((BackupTarget::Bucket { access_key, .. }, 3_600_000, true)) if access_key == "writer-2"));
}

#[tokio::test]
async fn key_can_be_replaced_while_the_bucket_refuses_the_stored_one_too() {
    let (cluster, key, endpoint) = (Cluster::start(1).await, RecoverySecret::random(), start_store().await);
    cluster
        .write(Command::SetRecoveryKey { recipient: key.recipient(), verifier: key.verifying_key() })
        .await;
    let name = || "offsite".to_owned();
    let request = AddBackupPlaceRequest {
        name: name(),
        access_key: "new".to_owned(),
        secret_key: "secret".to_owned(),
        ..AddBackupPlaceRequest::default()
    };
    for (old_key, expected) in [("writer", "writer"), ("revoked", "new")] {
        let location = Location {
            to: "s3://shop",
            endpoint: &endpoint,
            region: "",
            access_key: old_key,
            secret_key: "s",
        };
        let target = location.parse().unwrap();
        let old =
            BackupCommand::AddDestination { name: name(), target, interval: 3_600_000, is_write_only: false };
        cluster.write(Command::Backups(old)).await;
        let outcome = Err("it is full".to_owned());
        cluster.write(Command::Backups(BackupCommand::Attempted { name: name(), outcome })).await;
        let error = add(&cluster, &request, Err("it is full")).await.unwrap_err();
        let target = cluster.log.state().backup_destinations["offsite"].target.clone();
        assert!(
            matches!(target, BackupTarget::Bucket { access_key, .. } if access_key == expected),
            "{error}"
        );
    }
}

/// Sends the request, and records `outcome` for each backup that it makes due.
pub(super) async fn add(
    cluster: &Cluster,
    request: &AddBackupPlaceRequest,
    outcome: Result<(), &str>,
) -> Result<(), String> {
    let client = cluster.client();
    let response = with_leader(cluster, &request.name, outcome, client.send(request, Api::add_backup_place));
    response.await.map(drop).map_err(|e| e.to_string())
}

/// Awaits `request`, and meanwhile records `outcome` for each backup to `name` that is due, as the leader would.
pub(super) async fn with_leader<T>(
    cluster: &Cluster,
    name: &str,
    outcome: Result<(), &str>,
    request: impl Future<Output = T>,
) -> T {
    let mut changes = cluster.log.changes();
    let leader = async {
        while changes.changed().await.is_ok() {
            let state = cluster.log.state();
            if state.backup_destinations.get(name).is_some_and(|d| d.due_at <= state.clock) {
                let outcome = outcome.map(|()| SavedBackup::default()).map_err(str::to_owned);
                cluster
                    .write(Command::Backups(BackupCommand::Attempted { name: name.to_owned(), outcome }))
                    .await;
            }
        }
    };
    tokio::select! {
        response = Box::pin(request) => response,
        () = leader => panic!("the log has closed"),
    }
}

/// Starts a store that allows only uploads with the key `writer`, and returns its endpoint.
pub(super) async fn start_store() -> String {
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
