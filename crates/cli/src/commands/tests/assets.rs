//! Tests for listing and purging archived assets.

use clap::Parser;
use serde_json::{Value, json};
use temps_wire::proto::{AssetArchive, ListAssetsResponse, PurgeAssetsResponse};

use super::{Cli, TestUser};

#[tokio::test]
async fn lists_archives() {
    let user = TestUser::new().await;
    let output = user.run("assets list -p shop").await;
    assert_eq!(output.stdout, "shop (production) has no archived assets.\n");

    let archives = vec![
        AssetArchive { release: 12, state: "pending".to_owned(), in_use: true, ..AssetArchive::default() },
        AssetArchive {
            release: 11,
            state: "stored".to_owned(),
            files: 42,
            bytes: 1_200_000,
            in_use: false,
            expires_ms: Some(1_770_906_662_000),
            nodes: 2,
        },
    ];
    user.cluster().assets = ListAssetsResponse { archives, nodes_up: 3, needs_upgrade: false };
    assert_eq!(
        user.run("assets list -p shop").await.stdout,
        "\
RELEASE  STATE    FILES  SIZE   EXPIRES              NODES
r12      pending  -      -      in use               -
r11      stored   42     1.2MB  2026-02-12 14:31:02  2 of 3
"
    );
    let listing: Value = serde_json::from_str(&user.run("assets list -p shop --json").await.stdout).unwrap();
    let expected = json!({
        "release": 11, "state": "stored", "files": 42, "bytes": 1_200_000, "in_use": false,
        "expires_at": "2026-02-12T14:31:02Z", "nodes": 2,
    });
    assert_eq!(listing["archives"][1], expected);
}

#[tokio::test]
async fn purge_requires_confirmation_and_reports_remaining_assets() {
    for arguments in ["", "r12 --all", "latest"] {
        let line = format!("temps assets purge -p shop {arguments}");
        assert!(Cli::try_parse_from(line.split_whitespace()).is_err(), "{line}");
    }
    let user = TestUser::new().await;
    let output = user.run("assets purge -p shop r12").await;
    assert_eq!((output.code, user.cluster().purge_requests.len()), (2, 0), "{output:?}");

    user.cluster().purge_response =
        PurgeAssetsResponse { no_change: false, remaining: vec![10, 11], serving: vec![12] };
    let output = user.run("assets purge -p shop r12 -y").await;
    assert_eq!(output.stdout, "Purged the archived assets of r12 of shop (production).\n");
    for part in ["instances of r12 still serve", "(r10, r11) may hold the same files", "-e production --all"]
    {
        assert!(output.stderr.contains(part), "{output:?}");
    }
    user.cluster().purge_response = PurgeAssetsResponse::default();
    assert_eq!(user.run("assets purge -p shop 11 -y").await.stderr, "");
    assert_eq!(user.run("assets purge -p shop --all -y").await.code, 0);
    let purge_requests: Vec<_> =
        user.cluster().purge_requests.iter().map(|purge| (purge.release, purge.all)).collect();
    assert_eq!(purge_requests, [(Some(12), false), (Some(11), false), (None, true)]);
}
