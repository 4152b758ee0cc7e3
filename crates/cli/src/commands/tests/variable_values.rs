//! Tests that variable values reach the cluster byte for byte, whichever way they are set.

use std::collections::BTreeMap;

use temps_core::model::Spec;
use temps_wire::codec;

use super::TestUser;

/// Returns values that shells, quoting and `.env` parsers tend to mangle.
fn tricky_values() -> BTreeMap<String, String> {
    let pem = "-----BEGIN PRIVATE KEY-----\nMC4CAQAwBQYDK2VwBCIEIA==\n-----END PRIVATE KEY-----\n";
    let long_value = "x".repeat(65_536);
    let samples = [
        "a\"b'c",
        "$HOME $$ ${X}",
        "`id` $(id)",
        "back\\slash\\n\\\\",
        pem,
        "  both ends  ",
        "\t\ttabs\t",
        "#x",
        "a=b=c",
        "",
        &long_value,
        "🦀\u{301}\u{feff}",
        "line\r\nline\r",
        "%s %d {{x}} ${{y}}",
        "true",
        "\u{1b}[2J\u{7f}",
    ];
    samples.iter().enumerate().map(|(i, value)| (format!("V{i}"), (*value).to_owned())).collect()
}

#[tokio::test]
async fn preserves_values_from_temps_toml() {
    let user = TestUser::new().await;
    let mut file = toml::Table::new();
    let web_section = toml::toml! {
        [processes.web]
        command = "./x"
    };
    file.extend(web_section);
    let env: toml::Table = tricky_values().into_iter().map(|(name, value)| (name, value.into())).collect();
    file.insert("env".to_owned(), env.into());
    user.write_file("temps.toml", &toml::to_string(&file).unwrap());
    let output = user.run("deploy my-app -y --detach").await;
    assert_eq!(output.code, 0, "{output:?}");
    let spec: Spec = codec::decode(&user.cluster().deploys[0].spec).unwrap();
    let received_values: BTreeMap<String, String> =
        spec.variables.into_iter().map(|(name, value)| (name, value.0)).collect();
    assert_eq!(received_values, tricky_values());
    let dry_run = user.run("deploy my-app --dry-run").await;
    assert!(dry_run.stdout.contains("V3 = \"***\"") && !dry_run.stdout.contains("slash"), "{dry_run:?}");
}

#[tokio::test]
async fn preserves_values_from_env_file_and_stdin() {
    let mut user = TestUser::new().await;
    // Single quotes preserve a value unless it contains `'` or CR, or ends with a backslash. Such values are
    // passed on stdin.
    let (quotable_values, stdin_values): (BTreeMap<_, _>, BTreeMap<_, _>) = tricky_values()
        .into_iter()
        .partition(|(_, value)| !value.contains(['\'', '\r']) && !value.ends_with('\\'));
    assert!(stdin_values.len() < 4);
    let text: String = quotable_values.iter().map(|(name, value)| format!("{name}='{value}'\n")).collect();
    user.write_file("variables", &text);
    assert_eq!(user.run("env import variables -p my-app").await.code, 0);
    for (name, value) in stdin_values {
        user.stdin = value;
        assert_eq!(user.run(&format!("env set {name}=- -p my-app")).await.code, 0);
    }
    let cluster = user.cluster();
    let secrets = cluster.secret_requests.iter().flat_map(|request| request.set.clone());
    let mut stored = cluster.variables.clone();
    stored.extend(secrets.map(|secret| (secret.name, secret.value)));
    assert_eq!(stored, tricky_values());
}

#[tokio::test]
async fn import_stores_keys_and_passwords_as_secrets() {
    let user = TestUser::new().await;
    let text =
        "LEVEL=debug\nSMTP_PASSWORD=hunter2\nDATABASE_URL=postgres://app:hunter2@db/app\nVITE_MAPS_KEY=abc\n";
    user.write_file("variables", text);
    let output = user.run("env import variables -p my-app").await;
    assert!(output.stdout.contains("cannot be read back: DATABASE_URL, SMTP_PASSWORD."), "{output:?}");
    assert_eq!(Vec::from_iter(user.cluster().variables.keys()), ["LEVEL", "VITE_MAPS_KEY"]);
    assert_eq!(user.cluster().secret_requests[0].set[1].value, "hunter2");

    let output = user.run("env import variables -p my-app").await;
    assert!(
        output.code == 2 && output.stderr.contains("Overwrite DATABASE_URL, SMTP_PASSWORD in"),
        "{output:?}"
    );
    user.write_file("example", "LEVEL=info\nSMTP_PASSWORD=\n");
    let output = user.run("env import example -p my-app -y").await;
    assert!(
        output.code == 2 && output.stderr.contains("no value for the secret SMTP_PASSWORD"),
        "{output:?}"
    );
    assert_eq!(user.cluster().variables["LEVEL"], "debug");
    assert_eq!(user.cluster().secret_requests.len(), 1);
}
