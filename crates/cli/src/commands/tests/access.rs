//! Tests for tokens, users and the audit log.

use clap::{CommandFactory, Parser};
use serde_json::Value;

use super::fake_cluster::access::audit_chain;
use super::{Cli, TestUser};

fn parse_json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

#[tokio::test]
async fn creates_lists_and_revokes_scoped_tokens() {
    let user = TestUser::new().await;
    let output = user.run("tokens create ci --role deployer --project shop --expires 90d").await;
    assert_eq!((output.code, output.stdout.as_str()), (0, "temps1.x.y\n"));
    assert_eq!(output.stderr, "Token for ci (deployer in shop), valid for 90d; it is shown only once.\n");
    let request = user.cluster().access.tokens[0].clone();
    assert_eq!((request.role.as_str(), request.projects["shop"].as_str()), ("", "deployer"));
    assert_eq!(request.ttl_ms, 7_776_000_000);

    let output = user.run("tokens create ops --role admin --json").await;
    let new_token = parse_json(&output.stdout);
    assert_eq!((&new_token["role"], &new_token["token"]), (&"admin".into(), &"temps1.x.y".into()));
    let listing = user.run("tokens ls").await.stdout;
    assert_eq!(
        listing,
        "\
NAME  ID  ROLE              CREATED              EXPIRES  CREATOR
ci    t1  deployer in shop  1970-01-01 14:31:00  90d      anna
ops   t2  admin             1970-01-01 14:31:00  never    unknown
"
    );
    let listing = parse_json(&user.run("tokens list --json").await.stdout);
    assert_eq!(listing["tokens"][0]["projects"]["shop"], "deployer");
    assert_eq!(
        (&listing["tokens"][0]["role"], &listing["tokens"][1]["role"]),
        (&Value::Null, &"admin".into())
    );

    let output = user.run("tokens revoke ci -y").await;
    assert_eq!((output.code, output.stdout.as_str()), (0, "The token ci was revoked.\n"));
    assert_eq!(user.cluster().access.revoked_tokens, ["ci"]);
    for line in ["tokens create ci", "tokens create ci --role viewer --expires 0s", "tokens create x -p shop"]
    {
        let output = user.run(line).await;
        assert_eq!(output.code, 2, "{line}: {output:?}");
    }
}

#[tokio::test]
async fn warns_about_a_role_that_applies_to_no_project() {
    let user = TestUser::new().await;
    for command in ["tokens create ci", "people add ben", "people set ben"] {
        let output = user.run(&format!("{command} --role admin -p shop=viewer")).await;
        assert!(output.code == 0 && output.stderr.contains("--role admin has no effect"), "{output:?}");
    }
    let output = user.run("tokens create ops --role admin -p shop=viewer -p blog").await;
    assert!(output.code == 0 && !output.stderr.contains("no effect"), "{output:?}");
}

#[test]
fn every_removing_command_accepts_yes() {
    for group in Cli::command().get_subcommands() {
        if let Some(command) = group.find_subcommand("rm") {
            let has_flag = command.get_arguments().any(|arg| arg.get_short() == Some('y'));
            assert!(has_flag, "temps {} rm rejects -y", group.get_name());
        }
    }
}

#[tokio::test]
async fn adds_updates_and_removes_user() {
    let user = TestUser::new().await;
    let output = user.run("people add anna@example.com --project shop=admin -p blog=viewer").await;
    assert_eq!((output.code, output.stdout.as_str()), (0, "tempscode1.x.y\n"), "{output:?}");
    assert_eq!(
        output.stderr,
        "anna@example.com (viewer in blog, admin in shop) can set a password with this code. The code is valid for 24h, is single-use, and is shown only once.\n"
    );
    let listing = user.run("people list").await.stdout;
    assert!(listing.contains("must set a password within 24h"), "{listing}");
    assert!(!listing.contains("tempscode1"), "{listing}");
    let listing = parse_json(&user.run("people list --json").await.stdout);
    assert_eq!(listing["people"][0]["projects"]["blog"], "viewer");

    let output = user.run("people set anna@example.com --disable").await;
    assert_eq!((output.code, output.stdout.as_str()), (0, "anna@example.com was updated.\n"));
    user.run("people set anna@example.com --enable --role viewer").await;
    let output = user.run("people set anna@example.com --reset-password --ttl 2h --json").await;
    assert_eq!(parse_json(&output.stdout)["code_expires_in_ms"], 7_200_000);
    let updates = user.cluster().access.user_updates.clone();
    assert_eq!(
        (updates[0].disabled, updates[1].disabled, updates[2].disabled),
        (Some(true), Some(false), None)
    );
    assert_eq!(
        (updates[0].grant.is_none(), updates[1].grant.as_ref().unwrap().role.as_str()),
        (true, "viewer")
    );
    assert_eq!((updates[0].reset, updates[2].reset, updates[2].ttl_ms), (false, true, 7_200_000));

    let output = user.run("people set anna@example.com").await;
    assert!(output.code == 2 && output.stderr.contains("nothing to change"), "{output:?}");
    let conflicting_args = ["temps", "people", "set", "anna", "--disable", "--enable"];
    assert!(Cli::try_parse_from(conflicting_args).is_err());
    let output = user.run("people rm anna@example.com").await;
    assert_eq!(output.code, 0);
    assert!(
        output.stdout.contains("still work: laptop.\nThese tokens have no known creator: admin."),
        "{output:?}"
    );
    let removal = parse_json(&user.run("people rm ben --json --yes").await.stdout);
    assert_eq!(removal["tokens"][0]["name"], "laptop");
    assert_eq!(removal["tokens_without_creator"][0]["name"], "admin");
    assert!(user.run("people list").await.stderr.contains("no users yet"));

    let output = user.run("cluster setup-code --ttl 30m").await;
    assert_eq!((output.code, output.stdout.as_str()), (0, "tempscode1.x.y\n"));
    assert!(
        output.stderr.contains("becomes an admin. The code is valid for 30m, is single-use"),
        "{}",
        output.stderr
    );
}

#[tokio::test]
async fn lists_and_verifies_audit_log() {
    let user = TestUser::new().await;
    assert_eq!(user.run("audit").await.stderr, "no entries\n");
    user.cluster().access.audit_log = audit_chain();
    let output = user.run("audit --project my-app --by ci --limit 10").await;
    assert_eq!(
        output.stdout,
        "\
TIME                 BY        FROM       OPERATION  OBJECT                  OUTCOME
1970-01-01 14:31:01  token ci  192.0.2.7  deploy     my-app (production) #1  done
1970-01-01 14:31:02  token ci  192.0.2.7  deploy     my-app (production) #2  refused: there is no place
"
    );
    let request = user.cluster().access.audit_queries.last().cloned().unwrap();
    assert_eq!((request.project.as_str(), request.by.as_str(), request.limit), ("my-app", "ci", 10));
    assert_eq!((request.since_ms, request.after), (0, None));
    assert!(user.run("audit --since 1h --json").await.stdout.contains("\"entries\""));
    assert!(user.cluster().access.audit_queries.last().unwrap().since_ms > 1_700_000_000_000);

    let output = user.run("audit --verify").await;
    let last_hash = audit_chain()[2].hash.clone();
    assert_eq!(
        (output.code, output.stdout),
        (0, format!("3 entries since 1970-01-01 14:31:01 are unchanged.\nlast hash  {last_hash}\n"))
    );
    let report = parse_json(&user.run("audit --verify --json").await.stdout);
    assert_eq!(
        (&report["verified"], &report["entries"], &report["last_hash"]),
        (&true.into(), &3.into(), &last_hash.into())
    );

    for tampered_index in 0..3 {
        let mut entries = audit_chain();
        entries[tampered_index].object.push('x');
        user.cluster().access.audit_log = entries;
        let output = user.run("audit --verify").await;
        assert_eq!(output.code, 1, "{output:?}");
        assert!(
            output.stdout.contains(&format!("the entry at log index {}", tampered_index + 1)),
            "{output:?}"
        );
    }
    user.cluster().access.audit_log.remove(1);
    assert_eq!(parse_json(&user.run("audit --verify --json").await.stdout)["verified"], false);
}
