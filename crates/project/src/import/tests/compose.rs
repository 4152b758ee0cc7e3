//! Tests that values, commands and further files mean what they mean to Compose.

use super::{assert_notes, dependency, import_files, import_services, parse_imported, try_import, variables};
use crate::import::ImportOptions;

#[test]
fn interpolates_all_values_with_dotenv() {
    let compose = r#"services:
  web:
    image: shop:${TAG}
    user: $OWNER
    environment: { A: "${EMPTY:-a}${EMPTY-b}${NONE:+c}${TAG:+d}${NONE-${TAG}}", B: "$QUOTED$RAW $$x $", TAG: }
  db:
    image: postgres:${NONE}
    user: ${NONE}
    healthcheck: { test: [CMD-SHELL, "pg_isready -U $${POSTGRES_USER}"] }
"#;
    let dotenv = "export TAG = 2 # new\nEMPTY=\nOWNER: www\nQUOTED=\"a\\n${TAG}\\$\"\nRAW='$TAG'\n";
    let imported = import_files(&[("compose.yaml", compose), (".env", dotenv)]);
    let file = parse_imported(&imported);
    assert_eq!(imported.image.as_deref(), Some("shop:2"));
    assert_eq!(file.spec.processes["web"].container.user.as_deref(), Some("www"));
    assert_eq!(variables(&file), ["A=ad2", "B=a\n2$$TAG $x $", "TAG=2"]);
    let db = dependency(&imported, "db");
    assert_eq!(db.build.image.as_deref(), Some("postgres:${NONE}"));
    assert_eq!(db.spec.processes["web"].check.as_deref(), Some("pg_isready -U ${POSTGRES_USER}"));
    assert_notes(
        &imported,
        &["replace ${NONE} in `image`", "`services.db.user` was skipped: the value depends on NONE"],
    );
}

#[test]
fn numbers_keep_their_spelling() {
    let imported = import_services(
        "a: { image: a, environment: { A: 1.10, B: 01234, C: 12345678901234567890123, D: no } }",
    );
    assert_eq!(
        variables(&parse_imported(&imported)),
        ["A=1.10", "B=01234", "C=12345678901234567890123", "D=no"]
    );
    assert_notes(&imported, &["A keeps its spelling"]);
}

#[test]
fn commands_keep_their_words_and_the_entrypoint() {
    for (keys, entrypoint, command, keeps_entrypoint) in [
        ("command: start --optimized", None, "start --optimized", true),
        ("entrypoint: ./wait.sh db 5432", Some("./wait.sh,db,5432"), "", false),
        (r#"command: "sh -c \"\n./a $$X\n./b\n\"""#, None, "sh -c '\n./a $X\n./b\n'", true),
        ("command: [echo, '*', '', \"it's\"]", None, r"echo '*' '' 'it'\''s'", true),
        ("command: a && b", None, "a", true),
        ("entrypoint: '', command: run", Some(""), "run", false),
        ("entrypoint: [run, '--at=${ZONE}'], command: now", Some(""), "run --at=\"$ZONE\" now", false),
    ] {
        let file = parse_imported(&import_services(&format!("a: {{ image: a, {keys} }}")));
        let web = &file.spec.processes["web"];
        let words = web.container.entrypoint.as_ref().map(|words| words.join(","));
        assert_eq!(
            (words.as_deref(), web.command.as_str(), web.container.keep_entrypoint),
            (entrypoint, command, keeps_entrypoint)
        );
    }
    assert_notes(&import_services("a: { image: a, command: a && b }"), &["ends at its first"]);
    assert_notes(&import_services("a: { image: a, command: a\u{a0}b }"), &["U+00A0"]);
    for (dockerfile, keeps_entrypoint) in [
        ("FROM node:22 AS a\nFROM a", false),
        ("FROM node\nENTRYPOINT [\"a\"]", true),
        ("FROM acme/tool", true),
    ] {
        let imported = import_files(&[
            ("compose.yaml", "services: { a: { build: ., command: run } }"),
            ("Dockerfile", dockerfile),
        ]);
        assert_eq!(imported.text.contains("keep_entrypoint"), keeps_entrypoint, "{dockerfile}");
    }
}

#[test]
fn merges_override_files() {
    let files = [
        (
            "compose.yaml",
            "services: { a: { image: a, command: [x], cap_add: [KILL], cap_drop: [KILL], user: u, environment: [A=1, B=1], volumes: ['one:/data'] } }",
        ),
        (
            "compose.override.yaml",
            "services: { a: { command: [y], cap_add: [CHOWN], cap_drop: !override [CHOWN], user: !reset null, environment: { B: 2 }, volumes: ['two:/data'] } }",
        ),
    ];
    let merged = import_files(&files);
    let file = parse_imported(&merged);
    let (web, options) = (&file.spec.processes["web"], &file.spec.processes["web"].container);
    assert_eq!(
        (web.command.as_str(), options.cap_add.len(), options.cap_drop.len(), &options.user),
        ("y", 2, 1, &None)
    );
    assert_eq!(variables(&file), ["A=1", "B=2"]);
    assert!(file.spec.volumes.keys().eq(["two"]));
    let alone = try_import(&files, "compose.yaml", &ImportOptions::default()).unwrap();
    assert_eq!(variables(&parse_imported(&alone)), ["A=1", "B=1"]);
    assert_notes(&alone, &["add `--merge compose.override.yaml`"]);
    let options =
        ImportOptions { overrides: vec!["compose.override.yaml".into()], ..ImportOptions::default() };
    assert_eq!(try_import(&files, "compose.yaml", &options).unwrap().text, merged.text);
}

#[test]
fn follows_include_and_extends_with_their_directories() {
    let imported = import_files(&[
        (
            "compose.yaml",
            "include: [infra/db.yaml]\nservices: { web: { extends: { file: base/app.yaml, service: app }, environment: [B=2] } }",
        ),
        (
            "base/app.yaml",
            "services: { root: { environment: [A=1, B=1] }, app: { extends: root, build: src } }",
        ),
        ("infra/db.yaml", "services: { db: { image: 'postgres:$V', volumes: ['./pg.conf:/pg.conf'] } }"),
        ("infra/.env", "V=17"),
        ("infra/pg.conf", "x"),
    ]);
    let file = parse_imported(&imported);
    assert_eq!(variables(&file), ["A=1", "B=2"]);
    assert_eq!(
        (file.build.context.as_deref(), file.build.dockerfile.as_deref()),
        (Some("base/src"), Some("Dockerfile"))
    );
    let db = dependency(&imported, "db");
    assert_eq!(
        (db.build.image.as_deref(), db.files["/pg.conf"].as_str()),
        (Some("postgres:17"), "infra/pg.conf")
    );
}

#[test]
fn imports_a_service_with_a_profile_only_on_request() {
    let files = [(
        "compose.yaml",
        "services: { web: { image: a }, reset: { image: a, command: wipe, profiles: [tools] } }",
    )];
    let imported = import_files(&files);
    assert!(!imported.text.contains("wipe") && imported.dependencies.is_empty());
    assert_notes(&imported, &["`services.reset` was skipped", "--profile tools"]);
    let options =
        |profile: &str| ImportOptions { profiles: vec![profile.to_owned()], ..ImportOptions::default() };
    assert!(try_import(&files, "", &options("tools")).unwrap().text.contains("wipe"));
    assert!(import_files(&[files[0], (".env", "COMPOSE_PROFILES=tools")]).text.contains("wipe"));
    assert!(
        try_import(&files, "", &options("tool"))
            .unwrap_err()
            .message
            .contains("no service has the profile tool")
    );
}
