//! The release command that `init` writes only applies recorded migrations.

use serde_json::json;

use super::Example;
use super::javascript::node;
use super::python::flask;
use crate::file;

const CONNECT: &str = "connect(process.env.DATABASE_URL)";

fn with_script(line: &str) -> Example {
    node("express postgres", &json!({ "migrate": line }), CONNECT)
}

#[track_caller]
fn assert_no_release_command(example: &Example, names: &str, advice: &str) {
    let file = example.check(names, &[]);
    assert_eq!(file::parse(&file.text, "production").unwrap().spec.release, None, "{}", file.text);
    assert!(format!("{:?}{:?}", file.needs, file.notes).contains(advice), "{file:?}");
}

#[test]
fn a_command_that_only_runs_a_migration_tool_is_adopted() {
    for line in [
        "knex migrate:latest --knexfile db/knexfile.js",
        "npx prisma migrate deploy",
        "ts-node node_modules/typeorm/cli.js -d db.ts migration:run",
    ] {
        with_script(line).check("database migrations", &["npm run migrate", "rehearse = true"]);
        with_script("")
            .with(&[("Procfile", &format!("release: {line}"))])
            .check("database migrations", &[line]);
    }
}

#[test]
fn other_commands_are_only_named() {
    for line in [
        "psql $DATABASE_URL -f schema.sql",
        "knex migrate:latest && ./unknown",
        "knex migrate:latest\n./unknown",
        "cd server && npm run migrate",
        "sh up.sh",
        "VERSION=0 rails db:migrate",
        "rails db:prepare",
        "python manage.py migrate shop zero",
        "prisma migrate dev",
        "node scripts/up.js",
    ] {
        for procfile in ["", "release: npm run migrate"] {
            let example = with_script(line).with(&[("Procfile", procfile)]);
            assert_no_release_command(&example, "database migrations", "if `npm run migrate` is safe");
        }
    }
    let scripts = json!({ "migrate": "knex migrate:latest", "postmigrate": "knex seed:run" });
    assert_no_release_command(&node("postgres", &scripts, CONNECT), "database migrations", "temps run");
}

#[test]
fn a_schema_is_never_pushed() {
    for (tool, path, advice) in [
        ("drizzle-kit", "drizzle.config.ts", "drizzle-kit generate"),
        ("prisma", "prisma/schema.prisma", "prisma migrate dev"),
    ] {
        let scripts = json!({ "migrate": "drizzle-kit migrate" });
        let example = node(&format!("pg {tool}"), &scripts, CONNECT).with(&[(path, "strict: true")]);
        assert_no_release_command(&example, "database migrations", advice);
        let text = example.check("database migrations", &[]).text;
        assert!(!text.contains("push") && !text.contains("strict"), "{text}");
    }
}

#[test]
fn drizzle_kit_migrates_only_from_version_0_21() {
    let example = |version: &str| {
        let dependencies = json!({ "pg": "*", "drizzle-kit": version });
        let manifest = json!({ "scripts": { "migrate": "tsx migrate.ts" }, "dependencies": dependencies });
        node("", &json!({}), CONNECT).with(&[
            ("package.json", &manifest.to_string()),
            ("drizzle.config.ts", ""),
            ("drizzle/meta/_journal.json", ""),
        ])
    };
    example("^0.31.0").check("database migrations", &["npx drizzle-kit migrate"]);
    assert_no_release_command(&example("^0.20.14"), "database migrations", "npm run migrate");
}

#[test]
fn tables_without_migrations_are_left_to_the_user() {
    let schema = node("pg", &json!({}), CONNECT).with(&[("schema.sql", "CREATE TABLE a ();")]);
    assert_no_release_command(&schema, "database", "temps run");
    let models = flask("", "if __name__ == '__main__':\n    db.create_all()\n");
    assert_no_release_command(&models, "sqlite", "temps run");
}

#[test]
fn a_path_that_needs_quotes_stays_out_of_the_command() {
    let example = node("pg drizzle-kit", &json!({}), CONNECT).with(&[
        ("drizzle.config.ts", ""),
        ("drizzle/meta/_journal.json", ""),
        ("Dockerfile", "FROM node\nWORKDIR /a;b\nCOPY . .\nCMD node server.js"),
    ]);
    assert!(!example.check("database migrations", &["drizzle-kit migrate"]).text.contains("a;b"));
}

#[test]
fn a_port_that_every_process_checks_is_set() {
    with_script("knex migrate:latest")
        .with(&[
            ("env.ts", "\tPORT: Env.schema.number(),"),
            ("Dockerfile", "FROM node\nCOPY . .\nCMD node server.js"),
        ])
        .check("database migrations", &["export PORT=8080 && npm run migrate"]);
}
