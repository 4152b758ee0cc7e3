//! The release command that `init` writes must be safe to repeat.

use serde_json::json;

use super::Example;
use super::javascript::node;
use super::python::flask;

const CREATE: &str = "db.execute('create table if not exists a (b int)')";

fn with_script(line: &str, program: &str) -> Example {
    node("express postgres", &json!({ "migrate": line }), "connect(process.env.DATABASE_URL)").with(&[
        ("scripts/up.js", program),
        ("scripts/other.js", "db.query('DELETE FROM a')"),
        ("up.sh", "#!/bin/sh\nset -e\necho \"==> Migrating $NAME\"\nknex migrate:latest || echo failed"),
        ("scripts/up.sh", "knex migrate:latest\necho '' > data/a.db"),
        ("schema.sql", "DROP TABLE IF EXISTS a; CREATE TABLE IF NOT EXISTS a ();"),
    ])
}

#[test]
fn only_recognized_scripts_are_adopted() {
    for (line, program) in [
        ("dotenv -- knex migrate:latest", ""),
        ("sh ./up.sh", ""),
        ("ts-node -r dotenv/config node_modules/typeorm/cli.js -d db.ts migration:run", ""),
        ("node scripts/up", CREATE),
        ("psql \"$DATABASE_URL\" -c 'create table if not exists a (id serial)'", ""),
        (
            "tsx ./scripts/up.js",
            "import '../server.js'\nimport { migrate } from 'drizzle-orm/postgres-js/migrator'",
        ),
        ("node scripts/up.js", "q('select name from migrations')\nq('insert into migrations values ($1)')"),
    ] {
        with_script(line, program).check("database migrations", &["npm run migrate"]);
    }
}

#[test]
fn other_scripts_are_left_to_the_user() {
    for (line, code) in [
        ("psql $DATABASE_URL -f schema.sql", ""),
        ("knex migrate:latest && ./unknown", ""),
        ("cd server && npm run migrate", ""),
        ("npm run migrate", ""),
        ("sh scripts/up.sh", ""),
        ("sh build/up.sh", ""),
        ("VERSION=0 rails db:migrate", ""),
        ("run-s knex:wipe db:migrate", ""),
        ("echo delete from a | psql -c 'create table if not exists a ()' -f -", ""),
        ("node --require=wipe scripts/up.js", ""),
        ("node scripts/up.js", "require(join(__dirname, name))"),
        ("node scripts/up.js", "import '@shop/setup'"),
        ("node scripts/up.js", "q('update a as t set b = 0')"),
        ("node scripts/up.js", "sequelize.sync({ force })"),
        ("node scripts/up.js", "cache.flushAll()"),
        ("node scripts/up.js", "db.undoLastMigration(); db.runMigrations()"),
        ("node dist/up.js", ""),
        ("node scripts/up", "sequelize.sync({ force: true })"),
        ("node scripts/up.js", "q(readFileSync('schema.sql'))"),
        ("node scripts/up.js", "q('insert into a values (1)')"),
        ("node scripts/up.js", "require('./other')"),
        ("node scripts/up.js", "require('./missing')"),
    ] {
        for procfile in ["", "release: npm run migrate"] {
            let example = with_script(line, &format!("{CREATE}\n{code}")).with(&[("Procfile", procfile)]);
            let file = example.check("database migrations", &["instances = 2"]);
            assert!(!file.text.contains("[release]"), "{line}: {code}");
            assert!(format!("{:?}", file.needs).contains("remove it after the first deployment"));
        }
    }
}

#[test]
fn sql_is_adopted_only_if_all_of_it_was_read() {
    let is_adopted = |name: &str, sql: &str| {
        let example = with_script("node scripts/up.js", &format!("{CREATE}\nq(readFileSync('{name}'))"));
        example.with(&[("schema.sql", sql)]).check("database migrations", &[]).text.contains("[release]")
    };
    assert!(is_adopted("schema.sql", "select 1;"));
    assert!(!is_adopted("build/other.sql", "select 1;"));
    assert!(!is_adopted("schema.sql", &format!("{}drop table a;", " ".repeat(1 << 20))));
}

#[test]
fn flask_models_are_created_without_the_setup_code() {
    let command = "@app.cli.command('init-db')\ndef init():\n    db.drop_all()\n    db.create_all()\n";
    let main = "if __name__ == '__main__':\n    db.create_all()\n";
    let program = "db.drop_all()\ndb.create_all()";
    let cases: [(&str, &[_]); 7] = [
        ("class User(db.Model): pass", &[]),
        ("def init_db():\n    wipe()\n    db.create_all()\nif __name__ == '__main__':\n    init_db()\n", &[]),
        (command, &[("Procfile", "release: flask init-db")]),
        ("", &[("Procfile", "release: python -m init_db"), ("init_db.py", program)]),
        ("", &[("populate.py", program)]),
        ("", &[("reset.py", main)]),
        ("", &[("create-db.py", main)]),
    ];
    for (code, files) in cases {
        flask("", code).with(files).check("sqlite migrations", &["ScriptInfo"]);
    }
    flask("", &format!("{command}    db.session.add(admin)"))
        .check("sqlite migrations seeds", &["ScriptInfo"]);
    flask("", "def init_db():\n    db.create_all()\ninit_db()").check("sqlite", &[]);
}

#[test]
fn a_function_is_adopted_if_it_only_creates_tables() {
    let is_adopted = |line: &str, copies| {
        let function = format!("def init_db():\n    {line}\n    {CREATE}\n").repeat(copies);
        let code = format!("{function}if __name__ == '__main__':\n    init_db()\n");
        flask("", &code).check("sqlite migrations", &[]).text.contains("import app, init_db")
    };
    assert!(is_adopted("db = get_db()", 1));
    assert!(!is_adopted("db = get_db()", 2));
    for line in ["wipe()", "db.execute(OTHER)", "db.execute('insert into a values (1)')"] {
        assert!(!is_adopted(line, 1), "{line}");
    }
}

#[test]
fn a_path_that_needs_quotes_stays_out_of_the_command() {
    let example = node("pg drizzle-kit", &json!({}), "connect(process.env.DATABASE_URL)").with(&[
        ("drizzle.config.ts", "strict: true"),
        ("Dockerfile", "FROM node\nWORKDIR /a;b\nCOPY . .\nCMD node server.js"),
    ]);
    assert!(!example.check("database migrations", &[]).text.contains("a;b"));
}

#[test]
fn a_port_that_every_process_checks_is_set() {
    with_script("knex migrate:latest", "")
        .with(&[
            ("env.ts", "\tPORT: Env.schema.number(),"),
            ("Dockerfile", "FROM node\nCOPY . .\nCMD node server.js"),
        ])
        .check("database migrations", &["export PORT=8080 && npm run migrate"]);
}
