//! Tests for `temps repositories`.

use clap::Parser;
use serde_json::Value;

use super::{Cli, TestUser};

const CONNECT: &str = "repositories connect git.example.com/ann/shop -p shop --forge github";
const APP_FLAGS: &str = "--app-id 123 --app-key-file app.pem";
const API_FLAGS: &str = "--api https://api.example.com";

#[tokio::test]
async fn connects_as_an_app_at_another_api_address() {
    let mut user = TestUser::new().await;
    user.write_file("app.pem", "CANARY\nKEY\n");
    let output = user.run(&format!("{CONNECT} {APP_FLAGS} {API_FLAGS}")).await;
    assert!(output.code == 0 && output.stderr.contains("https://shop.example.com/hook"), "{output:?}");
    assert!(!format!("{output:?}").contains("CANARY"));
    let request = user.cluster().repositories[0].clone();
    assert_eq!([request.app_id, request.app_key, request.token], ["123", "CANARY\nKEY", ""]);
    let listing: Value = serde_json::from_str(&user.run("repositories list --json").await.stdout).unwrap();
    assert_eq!(listing["repositories"][0]["api"], "https://api.example.com");
    assert_eq!(listing["repositories"][0]["app_id"], "123");

    user.stdin = "PIPED\n".to_owned();
    assert_eq!(user.run(&format!("{CONNECT} --app-id 123 --app-key-file -")).await.code, 0);
    assert_eq!(user.cluster().repositories[1].app_key, "PIPED");
    let output = user.run(&format!("{CONNECT} --app-id 123 --app-key-file absent.pem")).await;
    assert!(output.code == 2 && output.stderr.contains("cannot read absent.pem"), "{output:?}");
}

#[test]
fn app_needs_both_flags_and_no_token() {
    let is_valid = |flags: &str| Cli::try_parse_from(format!("temps {CONNECT} {flags}").split(' ')).is_ok();
    assert!(is_valid(APP_FLAGS));
    assert!(!is_valid("--app-id 123") && !is_valid("--app-key-file app.pem"));
    for flag in ["--token-file token.txt", "--user ann"] {
        assert!(!is_valid(&format!("{APP_FLAGS} {flag}")), "{flag}");
    }
}
