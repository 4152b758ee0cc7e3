//! Tests for the warnings and hints that `deploy` prints when its result could surprise the user.

use temps_core::model::Source;
use temps_wire::codec;
use temps_wire::proto::{EnvironmentStatus, Node};

use super::{TestUser, detail, success_events};

const WEB_PROCESS: &str = "[processes.web]\ncommand = \"./server\"\n";

async fn user_with_runtime(runtime: &str) -> TestUser {
    let user = TestUser::new().await;
    user.cluster().nodes = vec![Node {
        name: "n1".to_owned(),
        status: "up".to_owned(),
        runtime: runtime.to_owned(),
        edge_http: "127.0.0.1:8081".to_owned(),
        ..Node::default()
    }];
    user.cluster().events = success_events();
    user.cluster().deployment_detail = detail("succeeded");
    user
}

fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

#[tokio::test]
async fn warns_and_prompts_when_project_differs_from_temps_toml() {
    let mut user = user_with_runtime("process").await;
    user.write_file("f2/temps.toml", &format!("[project]\nname = \"f2\"\n{WEB_PROCESS}"));
    // A project name that differs from the one in temps.toml is only a warning, because existing scripts
    // override the name.
    let output = user.run("deploy my-app ./f2 -y").await;
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(
        first_line(&output.stderr),
        "warning: deploying to project my-app, but temps.toml names project f2"
    );
    assert_eq!(user.cluster().deploys[0].project, "my-app");
    let dry_run = user.run("deploy my-app ./f2 --dry-run").await;
    assert_eq!(first_line(&dry_run.stderr), first_line(&output.stderr));
    let matching_run = user.run("deploy f2 ./f2 -y").await;
    assert!(!matching_run.stderr.contains("warning"), "{matching_run:?}");

    (user.is_terminal, user.stdin) = (true, "n\n".to_owned());
    let output = user.run("deploy my-app ./f2").await;
    assert_eq!(output.code, 1, "{output:?}");
    assert!(
        output.stderr.contains("f2 (its temps.toml names project f2) to my-app (production)? (cluster at"),
        "{output:?}"
    );
    assert_eq!(user.cluster().deploys.len(), 2);
}

#[tokio::test]
async fn announces_project_creation_before_deploying() {
    let user = user_with_runtime("process").await;
    user.write_file("temps.toml", WEB_PROCESS);
    let output = user.run("deploy something-else . -y").await;
    assert!(output.stderr.contains("This deployment creates project something-else\n"), "{}", output.stderr);
    assert!(!user.run("deploy my-app . -y").await.stderr.contains("creates"));
}

#[tokio::test]
async fn prints_url_after_deploy() {
    let user = user_with_runtime("process").await;
    user.write_file("temps.toml", WEB_PROCESS);
    let hosts = vec!["my-app.localhost".to_owned()];
    user.cluster().environments = vec![EnvironmentStatus { hosts, ..EnvironmentStatus::default() }];
    for (line, availability) in
        [("deploy my-app . -y", "is available"), ("deploy my-app . -y --detach", "will be available")]
    {
        let output = user.run(line).await;
        let expected = format!("my-app {availability} at http://my-app.localhost:8081/\n");
        assert!(output.stderr.ends_with(&expected), "{output:?}");
    }
    user.write_file("temps.toml", "[processes.worker]\ncommand = \"./worker\"\n");
    assert!(!user.run("deploy my-app . -y").await.stderr.contains("available at"), "a worker has no URL");
}

#[tokio::test]
async fn warns_about_ignored_variables_and_ports() {
    let docker_user = user_with_runtime("docker").await;
    docker_user.cluster().variables =
        ["API", "PUBLIC_API"].map(|name| (name.to_owned(), "https://api.test".to_owned())).into();
    docker_user.write_file("Dockerfile", "FROM busybox\nARG API\nARG PUBLIC_API\nARG OTHER\n");
    docker_user.write_file("temps.toml", "[env]\nPORT = \"3000\"\n");
    let output = docker_user.run("deploy my-app -y").await;
    assert_eq!(output.code, 0, "{output:?}");
    let (warnings, _) = output.stderr.split_once("Packed ").unwrap();
    assert!(warnings.contains("Dockerfile uses API, but variables are only set at run time"), "{output:?}");
    assert!(warnings.contains("`port = 3000` under [processes.web]"), "{output:?}");
    assert!(!warnings.contains("OTHER"), "{output:?}");

    let process_user = user_with_runtime("process").await;
    process_user.write_file("temps.toml", &format!("{WEB_PROCESS}port = 3000\n"));
    let output = process_user.run("deploy my-app -y").await;
    assert!(output.stderr.contains("`port = 3000` in [processes.web] is for containers only"), "{output:?}");

    let output = process_user.run("env set PORT=5000 -p my-app").await;
    assert_eq!(output.code, 0);
    assert!(output.stderr.contains("`port = 5000` under [processes.web]"), "{output:?}");
    let output = process_user.run("env list my-app").await;
    assert_eq!(output.stdout, "PORT\n");
    assert!(output.stderr.contains("has no effect on the process that serves HTTP"), "{output:?}");
}

#[tokio::test]
async fn builds_two_applications_from_shared_context() {
    let user = user_with_runtime("docker").await;
    user.write_file("mono/libs/shared.txt", "shared");
    for name in ["web", "admin"] {
        user.write_file(
            &format!("mono/apps/{name}/Dockerfile"),
            "FROM busybox\nCOPY libs/shared.txt /www/\n",
        );
        let file = format!("[project]\nname = \"{name}\"\n[build]\ncontext = \"../..\"\n");
        user.write_file(&format!("mono/apps/{name}/temps.toml"), &file);
    }
    let mut contexts = Vec::new();
    for name in ["web", "admin"] {
        let output = user.run(&format!("deploy mono/apps/{name} -y")).await;
        assert_eq!(output.code, 0, "{output:?}");
        assert!(output.stderr.contains("Packed 5 files"), "{output:?}");
        let deploy = user.cluster().deploys.last().cloned().unwrap();
        let source: Source = codec::decode(&deploy.source).unwrap();
        let Source::Build { context, dockerfile, .. } = source else { panic!("{source:?}") };
        assert_eq!((deploy.project.as_str(), dockerfile), (name, format!("apps/{name}/Dockerfile")));
        contexts.push(context.digest);
    }
    assert_eq!(contexts[0], contexts[1], "the shared context is uploaded once");

    // Without `context`, the error names the directory that was searched and suggests the setting.
    user.write_file("mono/apps/web/temps.toml", "[build]\ndockerfile = \"apps/web/Dockerfile\"\n");
    let output = user.run("deploy web mono/apps/web -y").await;
    assert_eq!(output.code, 2);
    assert!(output.stderr.contains("error: there is no apps/web/Dockerfile in "), "{output:?}");
    assert!(output.stderr.contains("set `context = \"../..\"` in [build]"), "{output:?}");

    for (context, expected_error) in
        [("/srv", "must be the directory to upload, as a path relative"), ("../nowhere", "cannot be used")]
    {
        user.write_file("mono/apps/web/temps.toml", &format!("[build]\ncontext = \"{context}\"\n"));
        let output = user.run("deploy web mono/apps/web -y").await;
        assert_eq!(output.code, 2, "{output:?}");
        assert!(output.stderr.contains(expected_error), "{output:?}");
    }
}

#[tokio::test]
async fn accepts_temps_toml_with_windows_encodings() {
    let user = user_with_runtime("process").await;
    let plain_toml =
        "[project]\nname = \"my-app\"\n[processes.web]\ncommand = \"\"\"\n./migrate\n./server\"\"\"\n";
    user.write_file("clean/temps.toml", plain_toml);
    let expected = user.run("deploy clean --dry-run").await.stdout;
    let extract_spec = |stdout: &str| stdout[stdout.find("[project]").unwrap()..].to_owned();
    let windows_toml = format!("\u{feff}{}", plain_toml.replace('\n', "\r\n"));
    let utf16_bytes: Vec<u8> = windows_toml.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [windows_toml.into_bytes(), utf16_bytes] {
        user.write_file("saved/x", "");
        std::fs::write(user.dir().join("saved/temps.toml"), bytes).unwrap();
        let output = user.run("deploy saved --dry-run").await;
        assert_eq!(output.code, 0, "{output:?}");
        assert_eq!(extract_spec(&output.stdout), extract_spec(&expected));
    }
    let docker_user = self::user_with_runtime("docker").await;
    docker_user.write_file("Dockerfile", "FROM busybox\n");
    docker_user.write_file("temps.toml.txt", plain_toml);
    let output = docker_user.run("deploy my-app . --dry-run").await;
    assert!(output.code == 2 && output.stderr.contains("rename temps.toml.txt to temps.toml"), "{output:?}");
}

#[tokio::test]
async fn refuses_a_development_server() {
    let user = user_with_runtime("docker").await;
    user.write_file("package.json", r#"{ "scripts": { "start": "live-server site" } }"#);
    for line in ["deploy my-app -y", "deploy my-app --dry-run"] {
        let output = user.run(line).await;
        assert!(output.code == 2 && output.stderr.contains("not fit for production"), "{output:?}");
    }
}
