//! Applications on Node.

use serde_json::{Map, Value, json};

use super::Example;

pub(super) fn node(packages: &str, scripts: &Value, code: &str) -> Example {
    let dependencies = Map::from_iter(packages.split(' ').map(|name| (name.to_owned(), json!("*"))));
    let manifest = json!({ "name": "shop", "scripts": scripts, "dependencies": dependencies });
    Example::new(&[("package.json", &manifest.to_string()), ("server.js", code)])
}

#[test]
fn optional_services_are_no_needs() {
    let code = "if (process.env.REDIS_URL) connect(process.env.REDIS_URL)\nconst level = process.env.LOG_LEVEL || 'info'\n\
                login({ secret: process.env.GITHUB_CLIENT_SECRET })\n// process.env.JWT_SECRET\n";
    node("express ioredis", &json!({}), code)
        .with(&[("tests/a.js", "process.env.SESSION_SECRET")])
        .check("", &["instances = 2"]);
}

#[test]
fn queue_needs_valkey_without_an_example_file() {
    let code = "const queue = new Queue('mail', { connection: { url: process.env.REDIS_URL } })";
    node("express bullmq", &json!({}), code).check("redis", &[]);
}

#[test]
fn sqlite_gets_a_volume_that_hides_no_code() {
    let express = |code| node("express better-sqlite3", &json!({}), code);
    express("const db = new Database(path.join(__dirname, 'var', 'a.db'))")
        .check("sqlite", &["data = \"/app/var\""]);
    express("new Database(process.env.BLOG_DB_PATH || './db/a.db')")
        .with(&[("db/queries.js", "")])
        .check("sqlite", &["DB_PATH = \"/data/database.sqlite3\"", "data = \"/data\""]);
    express("new Database(choosePath())").check("sqlite", &["instances = 1"]);
}

#[test]
fn the_parts_of_a_url_are_derived() {
    let code = "const { DB_HOST, DB_PASS, DB_CLIENT = 'sqlite3' } = process.env;\nconst usesPool = DB_CLIENT === 'pg'";
    let example = node(
        "express knex pg sqlite3",
        &json!({ "migrate": "knex migrate:rollback && knex migrate:latest" }),
        code,
    )
    .with(&[("knexfile.js", ""), ("migrations/1.js", ""), (".env.example", "SESSION_SECRET=hunter2\n")]);
    let lines = ["DB_PASS = \"${DATABASE_URL.password}\"", "DB_CLIENT = \"pg\"", "npx knex migrate:latest"];
    let file = example.check("database migrations SESSION_SECRET", &lines);
    assert!(!format!("{file:?}").contains("hunter2"));
    assert_eq!(example.unmet("", &["DB_HOST", "SESSION_SECRET"]), "migrations");
}

#[test]
fn a_migration_moves_from_the_build_to_the_release() {
    let scripts = json!({ "build": "prisma migrate deploy && next build", "start": "next start" });
    let example =
        node("next prisma", &scripts, "fetch(process.env.NEXT_PUBLIC_APP_URL ?? 'http://localhost:3000')")
            .with(&[
                ("prisma/schema.prisma", "provider = \"postgresql\"\nurl = env(\"DATABASE_URL\")"),
                ("prisma/migrations/1/migration.sql", ""),
            ]);
    let lines = [
        "$PATH\" && next build'",
        "npx prisma migrate deploy",
        "secrets = [\"DATABASE_URL\", \"NEXT_PUBLIC_APP_URL\"]",
    ];
    example.check("database migrations NEXT_PUBLIC_APP_URL build-migration build-variables", &lines);
}

#[test]
fn sessions_in_memory_allow_one_instance() {
    node("express express-session", &json!({}), "session({})").check("instances", &["instances = 1"]);
    node("express express-session", &json!({}), "session({ store: shared })").check("", &["instances = 2"]);
    node("express", &json!({}), "const sessions = new Map()").check("instances", &[]);
}

#[test]
fn variables_are_recognized_by_their_use() {
    let code = "if (process.env.STORE === 'postgres') connect({\n  host: process.env.DB_HOST,\n  dbName: process.env.DB_SCHEMA,\n})\n\
                const salt = process.env.API_TOKEN_SALT\nconst key = process.env.VAULT_SECRET || 'change me'";
    let lines = ["STORE = \"postgres\"", "DB_SCHEMA = \"${DATABASE_URL.name}\""];
    node("express pg", &json!({}), code).check("database API_TOKEN_SALT VAULT_SECRET", &lines);
}

#[test]
fn a_server_beside_a_site_is_started() {
    let manifest = json!({ "scripts": { "build": "vite build", "serve": "node api/main.js" }, "dependencies": { "vite": "*", "express": "*" } });
    let example = |code| Example::new(&[("package.json", &manifest.to_string()), ("api/main.js", code)]);
    let code = "express.static('dist')\nprocess.env.XY_PORT\nprocess.env.XY_SECRET\nprocess.env.XY_A\nprocess.env.XY_B";
    example(code).check("command XY_SECRET", &["node api/main.js"]);
    example("").check("image", &[]);
}

#[test]
fn a_checked_variable_is_required_and_a_stated_mode_is_taken() {
    let code = "const id = process.env.SHOP_ID\nif (!id) {\n  throw new Error()\n}\nif (!process.env.ZONE) {\n  throw new Error()\n}\nload(process.env.APP_ENV)";
    node("express", &json!({}), code)
        .with(&[("fly.toml", "[env]\nAPP_ENV = 'prod'")])
        .check("APP_ENV SHOP_ID ZONE", &["APP_ENV = \"prod\""]);
}

#[test]
fn uploads_stay_where_the_code_puts_them() {
    let express = |code| node("express", &json!({}), code).check("uploads", &["uploads = \"/app/uploads\""]);
    express("writeFile(join(process.cwd(), 'uploads', name))");
    let file =
        express("const place = process.env.UPLOAD_DIR || 'uploads'\nwriteFile(join(process.cwd(), place))");
    assert!(!file.text.contains("UPLOAD_DIR ="));
}

#[test]
fn a_key_has_the_encoding_that_the_cipher_reads() {
    let code = "const key = process.env.ENCRYPTION_KEY\nBuffer.from(key, 'base64')";
    assert!(
        format!("{:?}", node("express", &json!({}), code).check("ENCRYPTION_KEY", &[])).contains("Base64")
    );
}

#[test]
fn a_dockerfile_that_copies_build_output_is_kept() {
    node("express", &json!({}), "")
        .with(&[("Dockerfile", "FROM node\nCOPY dist dist\nCMD node dist/a.js")])
        .check("build-files", &["builder = \"dockerfile\""]);
}

#[test]
fn a_dockerfile_must_get_the_variables_that_its_build_checks() {
    let example =
        node("next", &json!({}), "if (!process.env.SHOP_SECRET) {\n  throw new Error()\n}").with(&[(
            "Dockerfile",
            "FROM node\nARG SHOP_SECRET\nCOPY . .\nRUN next build\nEXPOSE 3000\nCMD next start",
        )]);
    assert_eq!(example.unmet("", &["SHOP_SECRET"]), "image");
    assert_eq!(example.unmet("[build.args]\nSHOP_SECRET = 'a'", &["SHOP_SECRET"]), "");
}

#[test]
fn a_database_in_memory_has_one_writer() {
    node("express sql.js", &json!({}), "const file = 'data/a.db'\nwriteFileSync(file, db.export())")
        .check("instances sqlite", &["exclusive = true"]);
}

#[test]
fn a_session_secret_in_the_source_is_named() {
    node("express", &json!({}), "session({\n  secret: 'cat',\n})").check("SECRET_KEY", &[]);
}
