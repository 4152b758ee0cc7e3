use std::fs;
use std::os::unix::fs::PermissionsExt;

use temps_identity::token::{ApiToken, Fingerprint};

use super::TestUser;

#[tokio::test]
async fn login_stores_token_in_private_file() {
    let mut user = TestUser::new().await;
    user.logged_in = false;
    let endpoint = user.cluster_handle.endpoints[0].clone();

    let output = user.run("whoami").await;
    assert_eq!(output.code, 7);
    assert!(
        output.stderr.starts_with("error: not logged in (context \"default\")\n  run `temps login"),
        "{output:?}"
    );

    user.stdin = format!("{}\n", user.cluster_handle.token);
    let output = user.run(&format!("login {endpoint} --token-stdin --context prod")).await;
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (0, "ada (admin) at node n1, context prod\n"),
        "{output:?}"
    );
    let credentials_path = user.dir().join("config/credentials.toml");
    assert_eq!(fs::metadata(&credentials_path).unwrap().permissions().mode() & 0o777, 0o600);

    assert_eq!(user.run("whoami").await.stdout, "ada (admin) at node n1, context prod\n");
    let output = user.run("context list").await;
    assert_eq!(
        output.stdout,
        format!("CONTEXT  CURRENT  LOGGED IN  ENDPOINTS\nprod     yes      yes        {endpoint}\n")
    );
    let output = user.run("config show --origin").await;
    assert!(output.stdout.contains("token        ***"), "{}", output.stdout);
    assert!(!output.stdout.contains(&user.cluster_handle.token), "{}", output.stdout);

    fs::set_permissions(&credentials_path, fs::Permissions::from_mode(0o640)).unwrap();
    let output = user.run("whoami").await;
    assert_eq!(output.code, 7);
    assert!(output.stderr.contains(&format!("run `chmod 600 {}`", credentials_path.display())), "{output:?}");
    fs::set_permissions(&credentials_path, fs::Permissions::from_mode(0o600)).unwrap();

    assert_eq!(user.run("logout").await.code, 0);
    assert_eq!(user.run("whoami").await.code, 7);
    let output = user.run("context use lab").await;
    assert_eq!(
        (output.code, output.stderr.as_str()),
        (2, "error: there is no context \"lab\"\n  known: prod\n")
    );
}

#[tokio::test]
async fn rejected_token_is_not_stored() {
    let mut user = TestUser::new().await;
    user.logged_in = false;
    let endpoint = user.cluster_handle.endpoints[0].clone();
    let valid_token: ApiToken = user.cluster_handle.token.parse().unwrap();
    let unknown_token = ApiToken::random(valid_token.fingerprint()).reveal();
    let foreign_token = ApiToken::random(Fingerprint([7; 32])).reveal();
    for (token, expected_error) in [
        (unknown_token.as_str(), "error: the token is unknown"),
        (foreign_token.as_str(), "another cluster"),
        ("temps1.cut", "error: the token from the command line is invalid"),
    ] {
        let output = user.run(&format!("login {endpoint} --token {token}")).await;
        assert_eq!(output.code, 7, "{output:?}");
        assert!(output.stderr.contains(expected_error), "{output:?}");
        assert!(!output.stderr.contains(token), "{output:?}");
    }
    assert!(!user.dir().join("config").exists());
}

#[tokio::test]
async fn env_commands_preserve_values_exactly() {
    let mut user = TestUser::new().await;
    user.stdin = "-----BEGIN-----\r\n  $HOME \"x\"\n-----END-----\n".to_owned();
    let output = user.run("env set -p my-app KEY=- A=a=b=c EMPTY=").await;
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (0, "Set A, EMPTY, KEY for my-app (production).\n"),
        "{output:?}"
    );
    assert_eq!(user.cluster().variables["KEY"], user.stdin);
    assert_eq!(user.cluster().variables["A"], "a=b=c");
    assert_eq!(user.cluster().variables["EMPTY"], "");

    user.write_file("vars", "# comment\nQUOTED=\"  'x' \" # quoted\r\nexport DASH=-\r\nCANARY=\x1b[2J\r\n");
    let output = user.run("env import vars -p my-app -e staging").await;
    assert_eq!(output.stdout, "Set CANARY, DASH, QUOTED for my-app (staging).\n");
    assert_eq!(user.cluster().variables["QUOTED"], "  'x' ");
    assert_eq!(user.cluster().variables["DASH"], "-");

    let names = "A\nCANARY\nDASH\nEMPTY\nKEY\nQUOTED\n";
    assert_eq!(user.run("env list -p my-app").await.stdout, names);
    assert!(
        user.run("env list -p my-app --show").await.stdout.contains("CANARY=\x1b[2J\n"),
        "piped output is not escaped"
    );
    user.is_terminal = true;
    assert!(
        user.run("env list -p my-app --show").await.stdout.contains("CANARY=\\x1b[2J\n"),
        "terminal output is escaped"
    );

    assert_eq!(user.run("env rm A EMPTY -p my-app").await.code, 0);
    assert_eq!(user.cluster().removed_variables, ["A", "EMPTY"]);
    let output = user.run("env unset DASH NEVER -p my-app").await;
    let expected = "Removed DASH from my-app (production).\nmy-app (production) has no variable NEVER.\n";
    assert_eq!((output.code, output.stdout.as_str()), (0, expected));
    user.stdin = String::new();
    for line in [
        "env set -p my-app NO-GOOD=canary",
        "env set -p my-app canary",
        "env set -p my-app A=canary A=canary",
    ] {
        let output = user.run(line).await;
        assert_eq!(output.code, 2, "{output:?}");
        assert!(!output.stderr.contains("canary"), "{output:?}");
    }
    user.write_file("bad", "OK=1\nnot a pair secret\n");
    let output = user.run("env import bad -p my-app").await;
    assert_eq!((output.code, output.stderr.as_str()), (2, "error: bad:2: write KEY=VALUE\n"));
    let variables_before = user.cluster().variables.clone();
    user.write_file("bad", "OK=1\nPASSWORD=canary$1\n");
    let output = user.run("env import bad -p my-app").await;
    assert_eq!(
        (output.code, output.stderr.as_str()),
        (
            2,
            "error: bad:2: the value of PASSWORD contains `$`, which Compose and the shell expand; write `PASSWORD='…'` to keep the value unchanged\n"
        )
    );
    assert_eq!(user.cluster().variables, variables_before, "nothing is set");
}

#[tokio::test]
async fn project_comes_from_flag_or_temps_toml() {
    let user = TestUser::new().await;
    let output = user.run("scale web=3").await;
    assert_eq!(output.code, 2);
    assert!(output.stderr.starts_with("error: no project specified\n  pass -p NAME"), "{output:?}");
    user.write_file("temps.toml", "[project]\nname = \"from-file\"\n");
    assert_eq!(
        user.run("scale web=3 worker=1").await.stdout,
        "Scaling from-file (production) to web=3 worker=1.\n"
    );
    assert_eq!(user.run("scale web=4 -p other -e qa").await.code, 0);
    let scale_requests = user.cluster().scale_requests.clone();
    assert_eq!((scale_requests[0].project.as_str(), scale_requests[0].instances["web"]), ("from-file", 3));
    assert_eq!((scale_requests[1].project.as_str(), scale_requests[1].environment.as_str()), ("other", "qa"));
    assert_eq!(user.run("scale web=3 web=4").await.code, 2);
    assert_eq!(user.run("scale web=3 -p Bad_Name").await.code, 2);
}

#[tokio::test]
async fn stdout_contains_only_the_created_token() {
    let user = TestUser::new().await;
    let output = user.run("cluster token --ttl 30m --uses 2").await;
    assert_eq!((output.code, output.stdout.as_str()), (0, "tempsjoin1.x.y\n"));
    assert_eq!(output.stderr, "Lets 2 machines join within 30m; the token is shown only once.\n");
    let output = user.run("tokens create ci --role deployer").await;
    assert_eq!((output.code, output.stdout.as_str()), (0, "temps1.x.y\n"));
}

#[tokio::test]
async fn completions_include_subcommands_and_flags() {
    let user = TestUser::new().await;
    for shell in ["bash", "zsh", "fish"] {
        let output = user.run(&format!("completions {shell}")).await;
        assert_eq!(output.code, 0);
        for name in ["deploy", "deployments", "rollback", "supersede", "cluster"] {
            assert!(output.stdout.contains(name), "{shell} {name}");
        }
    }
}

#[tokio::test]
async fn prints_and_writes_man_pages() {
    let user = TestUser::new().await;
    let output = user.run("man").await;
    assert_eq!(output.code, 0);
    assert!(
        output.stdout.contains(".TH temps 1 ") && output.stdout.contains("temps\\-deploy(1)"),
        "{}",
        output.stdout
    );

    // A symlink at a page's path is replaced, not followed.
    user.write_file("kept", "as it was");
    fs::create_dir_all(user.dir().join("new/man1")).unwrap();
    std::os::unix::fs::symlink("../../kept", user.dir().join("new/man1/temps.1")).unwrap();
    assert_eq!(user.run("man new/man1").await.code, 0);
    let read = |name: &str| fs::read_to_string(user.dir().join(name)).unwrap();
    assert_eq!(read("kept"), "as it was");
    assert_eq!(read("new/man1/temps.1"), output.stdout);
    let deploy_page = read("new/man1/temps-deploy.1");
    assert!(
        deploy_page.contains("\\-\\-dry\\-run") && deploy_page.contains("\n.SH NOTES\n"),
        "{deploy_page}"
    );
    assert!(read("new/man1/temps-deployments-cancel.1").contains(".TH temps-deployments-cancel 1 "));
    let mode = fs::metadata(user.dir().join("new/man1/temps.1")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o644);

    std::os::unix::fs::symlink("missing/man", user.dir().join("dangling")).unwrap();
    for directory in ["kept", "kept/man1", "dangling/man1"] {
        let output = user.run(&format!("man {directory}")).await;
        assert!(
            output.code == 1 && output.stderr.starts_with("error: cannot write manual pages to "),
            "{output:?}"
        );
    }
}

#[tokio::test]
async fn read_only_commands_support_text_and_json() {
    let user = TestUser::new().await;
    for (line, key) in [
        ("projects list", "projects"),
        ("deployments list", "deployments"),
        ("status", "environments"),
        ("nodes list", "nodes"),
        ("cluster status", "quorum"),
        ("deployments timeline 42", "events"),
        ("deployments show 42", "phase"),
        ("config show", "context"),
        ("context list", "contexts"),
    ] {
        let output = user.run(line).await;
        assert_eq!(output.code, 0, "{line}: {output:?}");
        let output = user.run(&format!("{line} --json")).await;
        let value: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
        assert!(value.get(key).is_some(), "{line}: {value}");
    }
    assert_eq!(user.run("logs -p my-app").await.stdout, "00:00:00  i7 on n2  hello\n");
    assert_eq!(user.run("projects create my-app").await.code, 0);
}
