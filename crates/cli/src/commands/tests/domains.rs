//! Tests for domains, ACME settings and maintenance mode.

use clap::Parser;

use super::{Cli, TestUser};

fn is_valid_command(line: &str) -> bool {
    Cli::try_parse_from(std::iter::once("temps").chain(line.split_whitespace())).is_ok()
}

#[tokio::test]
async fn adds_lists_and_removes_domain() {
    let user = TestUser::new().await;
    let output = user.run("domains add www.shop.example -p shop").await;
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (0, "www.shop.example belongs to shop (production).\n")
    );
    assert!(output.stderr.contains("temps domains verify www.shop.example"), "{}", output.stderr);
    let listing = user.run("domains list -p shop").await;
    let rows: Vec<Vec<&str>> = listing.stdout.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows[1][..4], ["www.shop.example", "shop", "production", "added"]);
    assert!(listing.stdout.contains("none; see `temps cluster acme`"), "{}", listing.stdout);
    let json = user.run("domains ls --json").await.stdout;
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["domains"][0]["domain"], "www.shop.example");
    assert_eq!(user.run("domains rm www.shop.example").await.code, 0);
    assert!(user.cluster().domains.is_empty());
}

#[tokio::test]
async fn certificate_requires_key_and_key_is_not_printed() {
    let user = TestUser::new().await;
    std::fs::write(user.home.path().join("chain.pem"), "CHAIN").unwrap();
    std::fs::write(user.home.path().join("key.pem"), "CANARY").unwrap();
    let dir = user.home.path().display();
    let line = format!("domains add a.example -p shop --cert {dir}/chain.pem --key {dir}/key.pem --json");
    let output = user.run(&line).await;
    assert_eq!(output.code, 0, "{}", output.stderr);
    assert!(!format!("{output:?}").contains("CANARY"));
    let request = user.cluster().domains[0].clone();
    assert_eq!((request.certificate.as_str(), request.key.as_str()), ("CHAIN", "CANARY"));
    assert!(!is_valid_command(&format!("domains add a.example -p shop --cert {dir}/chain.pem")));
    let output =
        user.run(&format!("domains add a.example -p shop --cert {dir}/no.pem --key {dir}/key.pem")).await;
    assert_eq!((output.code, output.stderr.contains("cannot read")), (2, true));
}

#[tokio::test]
async fn verify_succeeds_only_if_every_address_reaches_cluster() {
    let user = TestUser::new().await;
    let output = user.run("domains verify shop.example").await;
    assert_eq!(output.code, 0);
    assert!(output.stdout.contains("192.0.2.2: a node of this cluster"), "{}", output.stdout);
    let output = user.run("domains verify shop.example --port 8080").await;
    assert_eq!(output.code, 1);
    assert!(
        output.stdout.contains("192.0.2.2: a server outside this cluster responded"),
        "{}",
        output.stdout
    );
    let json: serde_json::Value =
        serde_json::from_str(&user.run("domains verify a.example --port 8080 --json").await.stdout).unwrap();
    assert_eq!((&json["verified"], &json["reached"][0]["here"]), (&false.into(), &true.into()));
}

#[tokio::test]
async fn acme_requires_explicit_agreement_to_terms() {
    let user = TestUser::new().await;
    assert!(!is_valid_command("cluster acme --directory https://acme.example"));
    let output = user.run("cluster acme --email a@shop.example").await;
    assert!(output.code == 2 && output.stderr.contains("--agree-to-terms"), "{output:?}");
    assert_eq!(user.run("cluster acme").await.stdout, "Automatic certificate ordering is off.\n");
    let output = user.run("cluster acme --email a@shop.example --agree-to-terms").await;
    assert!(
        output.stdout.contains("ordered from https://acme-v02.api.letsencrypt.org/directory"),
        "{}",
        output.stdout
    );
    let request = user.cluster().acme.clone().unwrap();
    assert_eq!((request.email.as_str(), request.terms_agreed), ("a@shop.example", true));
    assert_eq!(user.run("cluster acme --agree-to-terms").await.stdout, output.stdout);
    assert_eq!(user.run("cluster acme --off").await.stdout, "Automatic certificate ordering is off.\n");
}

#[tokio::test]
async fn turns_maintenance_mode_on_and_off() {
    let user = TestUser::new().await;
    let output = user.run("maintenance on -p shop --message later --retry-after 30m").await;
    assert_eq!(output.code, 0, "{}", output.stderr);
    let maintenance = user.cluster().maintenance.clone().unwrap();
    assert_eq!((maintenance.message.as_str(), maintenance.retry_after_s), ("later", 1_800));
    let output = user.run("maintenance off -p shop").await;
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (0, "shop (production) is no longer in maintenance mode.\n")
    );
    assert!(user.cluster().maintenance.is_none());
}
