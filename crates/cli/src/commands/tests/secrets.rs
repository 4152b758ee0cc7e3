//! Tests for secrets, registry credentials and scheduled backups.

use super::TestUser;

#[tokio::test]
async fn reads_secret_from_file_or_stdin_and_never_prints_it() {
    let mut user = TestUser::new().await;
    user.write_file("temps.toml", "[project]\nname = \"shop\"\n");
    user.stdin = "CANARY-1\r\n".to_owned();
    let output = user.run("secrets set DB_PASSWORD").await;
    assert_eq!(output.code, 0, "{output:?}");
    user.write_file("server.key", "CANARY-2\n");
    let output = user.run("secrets set tls.key --as-file --file server.key -e staging --json").await;
    assert_eq!(output.code, 0, "{output:?}");
    {
        let cluster = user.cluster();
        let sent_secrets: Vec<_> = cluster
            .secret_requests
            .iter()
            .flat_map(|request| {
                request.set.iter().map(|secret| (&*request.environment, &*secret.value, secret.file))
            })
            .collect();
        assert_eq!(sent_secrets, [("production", "CANARY-1", false), ("staging", "CANARY-2\n", true)]);
    }
    for line in ["secrets list", "secrets list --json"] {
        let output = user.run(line).await;
        assert!(output.stdout.contains("DB_PASSWORD") && output.stdout.contains("tls.key"), "{output:?}");
        assert!(!output.stdout.contains("CANARY"), "{output:?}");
    }
    let output = user.run("secrets set tls.key").await;
    assert!(output.code == 2 && output.stderr.contains("--as-file"), "{output:?}");
    let output = user.run("secrets set API_KEY=CANARY").await;
    assert!(output.code == 2 && output.stderr.contains("temps secrets set API_KEY < FILE"), "{output:?}");
    assert!(!output.stderr.contains("CANARY"), "{output:?}");
    let output = user.run("secrets rm DB_PASSWORD").await;
    assert!(output.code == 2 && output.stderr.contains("DB_PASSWORD from shop (production)"), "{output:?}");
    assert_eq!(user.cluster().secret_requests.len(), 2);
    assert_eq!(user.run("secrets rm DB_PASSWORD -y").await.code, 0);
    assert_eq!(user.cluster().secret_requests.last().unwrap().remove, ["DB_PASSWORD"]);
    assert_eq!(user.run("secrets retire tls.key").await.code, 0);
    assert_eq!(user.cluster().secret_requests.last().unwrap().retire, ["tls.key"]);
}

#[tokio::test]
async fn drops_byte_order_mark_and_refuses_empty_secret() {
    let mut user = TestUser::new().await;
    user.write_file("temps.toml", "[project]\nname = \"shop\"\n");
    user.stdin = "\n".to_owned();
    let output = user.run("secrets set KEY").await;
    assert!(output.code == 2 && output.stderr.contains("--allow-empty"), "{output:?}");
    assert_eq!(user.run("secrets set KEY --allow-empty").await.code, 0);
    user.write_file("key.txt", "\u{feff}one\r\ntwo\r\n");
    assert_eq!(user.run("secrets set KEY --file key.txt").await.code, 0);
    assert_eq!(user.run("secrets set KEY --file key.txt --as-file").await.code, 0);
    let values: Vec<_> = user.cluster().secret_requests.iter().map(|r| r.set[0].value.clone()).collect();
    assert_eq!(values, ["", "one\r\ntwo\r\n", "\u{feff}one\r\ntwo\r\n"]);
}

#[tokio::test]
async fn warns_about_a_value_that_is_too_large_for_a_variable() {
    let mut user = TestUser::new().await;
    user.stdin = "x".repeat(200_000);
    for (line, warns) in
        [("secrets set BIG", true), ("env set BIG=-", true), ("secrets set BIG --as-file", false)]
    {
        let output = user.run(&format!("{line} -p shop")).await;
        assert_eq!((output.code, output.stderr.contains("BIG has 200000 bytes")), (0, warns), "{output:?}");
    }
}

#[tokio::test]
async fn strips_trailing_newline_from_registry_password() {
    let user = TestUser::new().await;
    user.write_file("token.txt", "CANARY\n");
    let output = user.run("registries add ghcr.io --user ci --password-file token.txt").await;
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(user.cluster().registries[0].password, "CANARY");
    let output = user.run("registries list").await;
    assert!(output.stdout.contains("ghcr.io") && !output.stdout.contains("CANARY"), "{output:?}");
    assert_eq!(user.run("registries rm ghcr.io").await.code, 0);
}

#[tokio::test]
async fn backup_list_shows_status_of_each_destination() {
    let user = TestUser::new().await;
    user.write_file("key.txt", "CANARY\n");
    assert_eq!(user.run("backups add nas --to /mnt/backups --every 6h").await.code, 0);
    let output =
        user.run("backups add offsite --to s3://shop/temps --access-key AK --secret-key-file key.txt").await;
    assert_eq!(output.code, 0, "{output:?}");
    {
        let cluster = user.cluster();
        assert_eq!(
            (cluster.backup_destinations[0].every_ms, cluster.backup_destinations[1].every_ms),
            (21_600_000, 86_400_000)
        );
        assert_eq!(cluster.backup_destinations[1].secret_key, "CANARY");
    }
    let output = user.run("backups list").await;
    assert!(output.stdout.contains("2025-12-21") && output.stdout.contains("it answered 403"), "{output:?}");
    assert_eq!(user.run("backups run nas").await.code, 0);
    assert_eq!(user.run("backups rm nas").await.code, 0);
}

#[tokio::test]
async fn cluster_upgrade_requires_confirmation() {
    let user = TestUser::new().await;
    assert_eq!(user.run("cluster upgrade").await.code, 2);
    assert_eq!(user.run("cluster upgrade -y").await.code, 0);
}
