//! Tests for the recovery key and backups.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use temps_wire::proto::Node;

use super::TestUser;

#[tokio::test]
async fn backup_decrypts_only_with_recovery_key() {
    let user = TestUser::new().await;
    let output = user.run("backups save cluster.age").await;
    assert_eq!(output.code, 6, "{output:?}");
    assert!(!user.dir().join("cluster.age").exists());

    let output = user.run("cluster recovery-key --file recovery.key").await;
    assert_eq!(output.code, 0, "{output:?}");
    let key_path = user.dir().join("recovery.key");
    assert_eq!(fs::metadata(&key_path).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(!output.stdout.contains("AGE-SECRET"), "{output:?}");
    assert_eq!(user.run("backups save cluster.age").await.code, 0);
    assert_eq!(user.run("backups save cluster.age").await.code, 0);
    let output = user.run("backups save recovery.key").await;
    assert!(output.code == 2 && output.stderr.contains("is not a backup"), "{output:?}");
    let output = user.run("backups check cluster.age --key-file recovery.key").await;
    assert!(
        output.code == 0 && output.stdout.contains("2025-12-21") && output.stdout.contains("shop.example"),
        "{output:?}"
    );

    // Creating a second key requires confirmation and never overwrites the first key's file.
    let output = user.run("cluster recovery-key --file other.key").await;
    assert!(output.code == 2 && output.stderr.contains("ada"), "{output:?}");
    assert_eq!(user.run("cluster recovery-key --file recovery.key -y").await.code, 2);
    assert_eq!(user.run("cluster recovery-key --file other.key -y").await.code, 0);
    let output = user.run("backups check cluster.age --key-file other.key").await;
    assert!(output.code == 2 && output.stderr.contains("another key"), "{output:?}");
    user.write_file("cluster.age", "hello");
    let output = user.run("backups check cluster.age --key-file recovery.key").await;
    assert!(output.code == 2 && output.stderr.contains("not in the age format"), "{output:?}");
}

#[tokio::test]
async fn old_node_is_not_trusted_to_wait_or_to_guard() {
    let user = TestUser::new().await;
    user.cluster().nodes =
        vec![Node { name: "n1".to_owned(), version: "0.17.0".to_owned(), ..Node::default() }];
    let output = user.run("backups add nas --to /mnt/backups").await;
    assert!(output.code == 0 && output.stderr.contains("does not wait"), "{output:?}");
    let output = user.run("backups run nas").await;
    assert!(output.stdout.starts_with("Requested a backup to nas"), "{output:?}");
    for command in ["backups rm nas", "backups add nas --to /mnt/other"] {
        let output = user.run(command).await;
        assert!(output.code == 6 && output.stderr.contains("--accept abandon:nas"), "{output:?}");
        assert_eq!(user.run(&format!("{command} --accept abandon:nas")).await.code, 0);
    }
}

#[tokio::test]
async fn displayed_recovery_key_must_be_typed_back() {
    let mut user = TestUser::new().await;
    let output = user.run("cluster recovery-key").await;
    assert!(output.code == 2 && output.stderr.contains("--file"), "{output:?}");
    user.is_terminal = true;
    user.stdin = "AGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX\n".to_owned();
    let output = user.run("cluster recovery-key").await;
    assert!(output.code == 1 && output.stderr.contains("AGE-SECRET-KEY-1"), "{output:?}");
    assert!(user.cluster().recovery_key.is_none(), "an unconfirmed key must not be set");
}
