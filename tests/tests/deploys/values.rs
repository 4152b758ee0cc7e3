//! However a value is set, the process reads the same bytes.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use temps_tests::app::App;
use temps_tests::clients::chrome::Chrome;
use temps_tests::clients::dashboard::{sign_in, url_at};
use temps_tests::clients::http_client::{self, HttpClient};
use temps_tests::clients::repository::git;
use temps_tests::clients::terminal::Terminal;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::{Context, Result};
use temps_tests::{check, check_eq, wait};

type Values = BTreeMap<String, String>;

/// Returns the values that shells, parsers and browsers tend to change. Each name starts with `way`, which says how
/// the value is set.
fn awkward_values(way: &str) -> Values {
    [
        ("LINE", "word\n"),
        ("PEM", "-----BEGIN KEY-----\nMIIB/+a=\n-----END KEY-----\n"),
        ("BLANK_LINES", "\none\n\ntwo\n\n"),
        ("CRLF", "one\r\ntwo\r\n"),
        ("BOM", "\u{feff}word"),
        ("SPACES", "  leading and trailing \t "),
        ("QUOTES", "\"a\"b'c\""),
        ("SHELL", "#x $HOME $$ ${X} `date` a=b=c"),
        ("ESCAPES", "back\\slash\\n {{x}} {\"a\": 1} %s %20 + &amp; </textarea>"),
        ("UNICODE", "\u{1f680} ü u\u{308}"),
        ("EMPTY", ""),
        ("LONG", &"0123456789 words".repeat(4096)),
    ]
    .map(|(name, value)| (format!("{way}_{name}"), value.to_owned()))
    .into()
}

/// Returns what [`awkward_values`] become when each is read as a secret.
fn values_after_reading(way: &str) -> Values {
    let mut values = awkward_values(way);
    values.extend(["LINE", "BOM"].map(|name| (format!("{way}_{name}"), "word".to_owned())));
    values
}

#[test]
#[ignore = "slow"]
fn variables_arrive_byte_for_byte() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let expected = deploy_values(cluster, App::quick("v1")?)?;

        // A rollback restores the variables.
        cluster.cli().text(&["env", "rm", "-p", "hello", "ARGUMENT_PEM"])?;
        cluster.deploy_ok(&App::quick("v2")?.env("TOML_PEM", "other")?)?;
        let found = served_values(cluster, 0)?;
        check_eq!(found["TOML_PEM"], "other", "a new release has its own values");
        check_eq!(found.get("ARGUMENT_PEM"), None, "a removed variable");
        cluster.cli().text(&["deployments", "rollback", "-p", "hello", "-y"])?;
        check_instances(cluster, &expected)
    })
}

/// A container also gets secrets as files, and its build gets arguments and secrets.
#[test]
#[ignore = "needs Docker"]
fn values_arrive_byte_for_byte_on_containers() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let mut app = App::quick("v1")?.with_build_step("COPY busybox /bin/sh\nCOPY busybox /bin/cat");
        let (mut arguments, mut secrets, files) =
            (awkward_values("BUILD"), awkward_values("API_SECRET"), awkward_values("AS_FILE"));
        // All build arguments together may have 16 KiB.
        arguments.values_mut().for_each(|value| value.truncate(8 << 10));
        // BuildKit mounts no file for an empty secret.
        secrets.retain(|_, value| !value.is_empty());
        for (name, value) in &arguments {
            app = app
                .set(&format!("build.args.{name}"), value.as_str())?
                .with_build_step(&format!("ARG {name}"));
        }
        let mounts: String = secrets.keys().map(|name| format!("--mount=type=secret,id={name} ")).collect();
        let paths = |values: &Values| {
            Vec::from_iter(values.keys().map(|name| format!("/run/secrets/{name}"))).join(" ")
        };
        app = app.set("build.secrets", Vec::from_iter(secrets.keys().cloned()))?.with_build_step(&format!(
            "RUN {mounts}cat /proc/self/environ > /arguments && cat {} > /secrets",
            paths(&secrets)
        ));
        fs::copy("/bin/busybox", Path::new(&cluster.write_app(&app)?).join("busybox"))?;
        cluster.create_project("hello")?;
        for (name, value) in &files {
            pipe(cluster, &["secrets", "set", name, "--as-file", "--allow-empty"], value)?;
        }
        deploy_values(cluster, app)?;

        check_values(&parse_environ(&cat(cluster, "production", "/arguments")?), &arguments, "the build")?;
        for (paths, values) in [("/secrets".to_owned(), &secrets), (paths(&files), &files)] {
            let content = cat(cluster, "production", &paths)?;
            check!(content == values.values().cloned().collect::<String>(), "{paths} differ: {content:.500}");
        }
        Ok(())
    })
}

#[test]
#[ignore = "needs Chromium"]
fn values_from_the_dashboard_arrive_byte_for_byte() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        let chrome = sign_in(cluster, "dora", 0)?;
        let mut expected = Values::new();
        for (way, form) in
            [("VARIABLE", "SetVariable"), ("SECRET", "SetSecret"), ("CORRECTED", "SetVariable")]
        {
            // The form for secrets does not accept an empty value.
            for (name, value) in awkward_values(way).into_iter().filter(|(name, _)| name != "SECRET_EMPTY") {
                chrome.open(&url_at(cluster, 0, "/projects/hello/production/variables"))?;
                let form = format!("form[data-form={form}]");
                if way == "CORRECTED" {
                    submit(&chrome, &form, &json!({ "name": "not valid", "value": value }))?;
                    submit(&chrome, &form, &json!({ "name": name }))?;
                } else {
                    submit(&chrome, &form, &json!({ "name": name, "value": value }))?;
                }
                // A textarea has only one kind of line ending.
                expected.insert(name, value.replace("\r\n", "\n"));
            }
        }
        submit(&chrome, "form[data-form=ShowValues]", &json!({}))?;
        let shown = chrome.evaluate(
            "return Object.fromEntries([...document.querySelectorAll('tbody tr')]
                 .map(row => [...row.cells].map(cell => cell.textContent)))",
        )?;
        cluster.cli().text(&["restart", "-p", "hello", "-y"])?;
        check_instances(cluster, &expected)?;
        expected.retain(|name, _| !name.starts_with("SECRET_"));
        check_values(&serde_json::from_value(shown)?, &expected, "the page of values")
    })
}

/// Fills in a form, submits it, and waits for the next page.
fn submit(chrome: &Chrome, form: &str, fields: &Value) -> Result {
    chrome.evaluate(&format!(
        "const form = document.querySelector({});
         for (const [name, value] of Object.entries({fields})) form.elements[name].value = value;
         window.isOldPage = true",
        json!(form)
    ))?;
    chrome.click(&format!("{form} button"))?;
    wait::until("the next page", Duration::from_secs(60), || {
        chrome
            .evaluate("return !window.isOldPage && document.readyState == 'complete'")
            .is_ok_and(|is_new| is_new == true)
    })
}

/// Sets values in every way, deploys `app` and a preview of it, and checks what they read. Returns the values of
/// production.
fn deploy_values(cluster: &Cluster, mut app: App) -> Result<Values> {
    cluster.create_project("hello")?;
    let mut expected = set_with_cli(cluster)?;
    expected.extend(set_at_terminal(cluster)?);
    expected.extend(set_with_api(cluster, "production")?);
    let key = set_private_key(cluster)?;
    expected.insert("DEPLOY_KEY".to_owned(), key);
    let mut in_file = awkward_values("TOML");
    for (name, value) in &in_file {
        app = app.env(name, value)?;
    }
    for (name, value) in awkward_values("DERIVED").into_iter().filter(|(name, _)| name != "DERIVED_LONG") {
        let source = name.replace("DERIVED", "API_SECRET");
        app = app.set(&format!("derived_env.{name}"), format!("${{{source}}}"))?;
        in_file.insert(name, value);
    }
    expected.extend(in_file.clone());
    cluster.deploy_ok(&app)?;
    check_instances(cluster, &expected)?;
    check_command(cluster, "production", &expected)?;

    in_file.extend(set_with_api(cluster, "preview")?);
    let directory = cluster.write_app(&app)?;
    git(Path::new(&directory), &["init", "-q", "-b", "cart"])?;
    git(Path::new(&directory), &["commit", "-q", "--allow-empty", "-m", "Add a cart"])?;
    cluster.cli().text(&["deploy", "hello", &directory, "--preview", "-y"])?;
    check_command(cluster, "cart", &in_file)?;
    Ok(expected)
}

fn set_with_cli(cluster: &Cluster) -> Result<Values> {
    let mut expected = awkward_values("ARGUMENT");
    let pairs = Vec::from_iter(expected.iter().map(|(name, value)| format!("{name}={value}")));
    let command = ["env", "set", "-p", "hello"].into_iter().chain(pairs.iter().map(String::as_str));
    cluster.cli().text(&Vec::from_iter(command))?;

    // The line endings of a `.env` file are no part of its values, and it cannot have both kinds of quotes in one.
    let mut imported = awkward_values("IMPORTED");
    imported.retain(|_, value| !value.contains(['\r', '\'']));
    let file: String = imported.iter().map(|(name, value)| format!("{name}='{value}'\n")).collect();
    pipe(cluster, &["env", "import", "-"], &file.replace('\n', "\r\n"))?;
    expected.extend(imported);

    for (name, value) in awkward_values("STDIN") {
        pipe(cluster, &["env", "set", &format!("{name}=-")], &value)?;
        expected.insert(name, value);
    }
    for (name, value) in awkward_values("PIPED") {
        pipe(cluster, &["secrets", "set", &name, "--allow-empty"], &value)?;
    }
    let path = cluster.root().join("value").display().to_string();
    for (name, value) in awkward_values("FILE") {
        fs::write(&path, value)?;
        cluster.cli().text(&["secrets", "set", &name, "-p", "hello", "--allow-empty", "--file", &path])?;
    }
    let listing = cluster.cli().json(&["env", "list", "-p", "hello", "--show"])?;
    check_values(&serde_json::from_value(listing["variables"].clone())?, &expected, "`env list`")?;
    expected.extend(["PIPED", "FILE"].into_iter().flat_map(values_after_reading));
    Ok(expected)
}

/// Types secrets into a pseudo-terminal, each followed by Enter if it lacks that.
fn set_at_terminal(cluster: &Cluster) -> Result<Values> {
    let mut expected = values_after_reading("TYPED");
    // A terminal has only one kind of line ending.
    for (name, value) in awkward_values("TYPED").into_iter().filter(|(name, _)| name != "TYPED_CRLF") {
        let cli = cluster.cli().command(&["secrets", "set", &name, "-p", "hello", "--allow-empty"]);
        let enter = if value.ends_with('\n') { "" } else { "\n" };
        let output = Terminal::start(&cli)?.answer("Type or paste", &format!("{value}{enter}\u{4}"))?;
        check_eq!(output.code, Some(0), "{name}: {output:?}");
    }
    expected.remove("TYPED_CRLF");
    Ok(expected)
}

fn set_with_api(cluster: &Cluster, environment: &str) -> Result<Values> {
    let (mut variables, secrets) = (awkward_values("API"), awkward_values("API_SECRET"));
    let new_secrets =
        Value::from_iter(secrets.iter().map(|(name, value)| json!({ "name": name, "value": value })));
    let root = cluster.cli().text(&["cluster", "ca"])?;
    let mut client =
        HttpClient::connect_tls(cluster.nodes[0].config.listen_addr, "cluster.temps.internal", &root)?;
    let bearer = format!("Bearer {}", cluster.cli().token);
    let headers = [("authorization", &*bearer), ("content-type", "application/json")];
    for (kind, values) in [("variables", json!(variables)), ("secrets", new_secrets)] {
        let path = format!("/api/v1/projects/hello/environments/{environment}/{kind}");
        let response = client.send(Method::PATCH, &path, &headers, &json!({ "set": values }).to_string())?;
        check_eq!(response.status, 200, "{path}: {}", response.text());
    }
    variables.extend(secrets);
    Ok(variables)
}

/// Sets a real key, which OpenSSH cannot load without its final newline, and returns it.
fn set_private_key(cluster: &Cluster) -> Result<String> {
    let path = cluster.root().join("key");
    let status = Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&path).status();
    check!(status.context("ssh-keygen")?.success(), "ssh-keygen failed");
    let key = fs::read_to_string(path)?;
    pipe(cluster, &["secrets", "set", "DEPLOY_KEY"], &key)?;
    Ok(key)
}

fn pipe(cluster: &Cluster, arguments: &[&str], input: &str) -> Result {
    let output = run_with_input(cluster.cli().command(&[arguments, &["-p", "hello"]].concat()), input)?;
    check!(output.status.success(), "temps {arguments:?}: {output:?}");
    Ok(())
}

fn run_with_input(mut command: Command, input: &str) -> Result<Output> {
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = child.context(command.get_program().display())?;
    child.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(input.as_bytes()))?;
    Ok(child.wait_with_output()?)
}

fn served_values(cluster: &Cluster, node: usize) -> Result<Values> {
    let page = http_client::get(cluster.nodes[node].config.edge_addr, "hello.localhost", "/env")?;
    Ok(serde_json::from_slice(&page.body)?)
}

fn check_instances(cluster: &Cluster, expected: &Values) -> Result {
    (0..cluster.nodes.len())
        .try_for_each(|node| check_values(&served_values(cluster, node)?, expected, "an instance"))
}

fn check_command(cluster: &Cluster, environment: &str, expected: &Values) -> Result {
    let found = parse_environ(&cat(cluster, environment, "/proc/self/environ")?);
    check_values(&found, expected, &format!("`temps run -e {environment}`"))
}

/// Reads files with a one-off command. Spaces separate the `paths`.
fn cat(cluster: &Cluster, environment: &str, paths: &str) -> Result<String> {
    let command =
        ["run", "-p", "hello", "-e", environment, "--", "/bin/cat"].into_iter().chain(paths.split(' '));
    cluster.cli().text(&Vec::from_iter(command))
}

fn parse_environ(text: &str) -> Values {
    let pairs = text.split('\0').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn check_values(found: &Values, expected: &Values, reader: &str) -> Result {
    let differences = expected.iter().filter(|(name, value)| found.get(*name) != Some(value));
    let start = |value: &String| format!("{value:.80}");
    let differences = Vec::from_iter(differences.map(|(name, _)| (name, found.get(name).map(start))));
    check!(differences.is_empty(), "{reader} has other values: {differences:?}");
    Ok(())
}
