//! Tests what `init` leaves to the user, and how it reports what it cannot determine.

use std::collections::BTreeSet;

use serde_json::json;

use super::Example;
use super::javascript::node;
use super::others::DOCKERFILE;
use crate::build_plan::BuildPlan;
use crate::file::{self, ProjectFile};
use crate::needs::{NeedsInput, find_within_budget, waiting};
use crate::{Directory, detect};

#[test]
fn no_value_is_copied_from_an_env_file() {
    let code = "os.environ['BASIC_AUTH_USERS']\nos.environ['SKIP_AUTH']\nos.environ['DJANGO_ADMIN_URL']\n\
                os.getenv('UPLOAD_DIR')\nrequest.files\nos.getenv('APP_URL')\nos.getenv('APP_SETTINGS')\nos.getenv('JWT_ISSUER')";
    let values = "BASIC_AUTH_USERS=anna:marker\nSKIP_AUTH=true\nUPLOAD_DIR=/marker\nAPP_URL=http://localhost/marker\n\
                  APP_SETTINGS=marker.DevelopmentConfig\nJWT_ISSUER=marker\nPEM=\"-----\nMARKER==\n-----\"\nVERIFY_SSL=false\n";
    for path in [".env", ".env.example", ".env.development.local", ".env.docker"] {
        let example = Example::new(&[DOCKERFILE, ("app.py", code), (path, values)]);
        let lines = [format!("# SKIP_AUTH = \"\"  # {path}\n"), format!("# VERIFY_SSL = \"\"  # {path}\n")];
        let file =
            example.check("uploads BASIC_AUTH_USERS DJANGO_ADMIN_URL SKIP_AUTH", &[&lines[0], &lines[1]]);
        assert!(!format!("{file:?}").to_lowercase().contains("marker"), "{file:?}");
        let spec = file::parse(&file.text, "production").unwrap().spec;
        assert_eq!(Vec::from_iter(spec.variables.keys()), ["UPLOAD_DIR"]);
    }
}

#[test]
fn the_variables_that_the_project_names_are_listed() {
    let example = Example::new(&[
        DOCKERFILE,
        ("config/deploy.yml", "env:\n  clear:\n    SOLID_QUEUE_IN_PUMA: true\n    ADMIN_PIN: 4711\n"),
        ("app.py", "os.getenv('PAGE_SIZE', 10)\nos.getenv('TITLE')"),
    ]);
    let lines = [
        "# SOLID_QUEUE_IN_PUMA = \"true\"  # config/deploy.yml",
        "# ADMIN_PIN = \"\"  # config/deploy.yml",
        "# app.py: PAGE_SIZE, TITLE",
    ];
    let text = example.check("", &lines).text;
    let spec = file::parse(&text.replace("# SOLID", "SOLID"), "production").unwrap().spec;
    assert_eq!(Vec::from_iter(spec.variables.keys()), ["SOLID_QUEUE_IN_PUMA"]);
}

#[test]
fn only_the_user_turns_a_safeguard_off() {
    let code = "new Pool({ url: process.env.DATABASE_URL, ssl: true })\nconst tls = process.env.DB_SSL ?? 'true'\n\
                const proxy = process.env.TRUST_PROXY ?? 'false'";
    let text = node("express pg", &json!({}), code).check("database", &[]).text;
    assert!(["no-verify", "DB_SSL =", "TRUST_PROXY ="].iter().all(|line| !text.contains(line)), "{text}");
}

#[test]
fn a_password_goes_only_into_a_variable_for_it() {
    let code = "HOST = os.environ['REDIS_HOST']\nurl = f'redis://{HOST}'\nRedis(host=HOST)";
    let file =
        Example::new(&[DOCKERFILE, ("requirements.txt", "redis"), ("app.py", code)]).check("redis", &[]);
    assert!(!file.text.contains("password"), "{}", file.text);
}

#[test]
fn scripts_are_followed_only_by_their_paths() {
    let rails = |dockerfile: &str| {
        Example::new(&[
            ("Dockerfile", &format!("FROM ruby\nWORKDIR /rails\nCOPY . .\n{dockerfile}")),
            ("Gemfile", "gem 'solid_queue'"),
            ("config/application.rb", "queue_adapter = :solid_queue"),
            ("bin/thrust", "require \"bundler/setup\""),
            ("bin/setup", "exec foreman"),
        ])
    };
    rails("CMD ./bin/thrust").check("workers", &[]);
    for lines in [
        "CMD /rails/bin/setup",
        "COPY bin/setup /start.sh\nCMD /start.sh",
        "COPY bin/setup /opt/\nCMD /opt/setup",
        "COPY bin/setup /usr/local/bin/start.sh\nCMD start.sh",
    ] {
        rails(lines).check("", &[]);
    }
}

#[test]
fn unreadable_files_are_named() {
    let large = " ".repeat(500 << 10);
    for (path, text) in [
        ("compose.yaml", "services:\n\tweb: {}"),
        ("compose.yaml", "services:\u{a0}\n  web: {}"),
        ("config/deploy.yml", "servers: ["),
        ("fly.toml", "[env"),
        ("package.json", "{"),
        ("app.py", &*large),
    ] {
        let notes = Example::new(&[DOCKERFILE, (path, text)]).check("", &[]).notes;
        assert!(notes.iter().any(|note| note.starts_with(&format!("{path} could not be read"))), "{notes:?}");
    }
    assert_eq!(Example::new(&[DOCKERFILE]).check("", &[]).notes, [""; 0]);
}

#[test]
fn all_rules_share_one_budget() {
    let examine = |calls: usize| {
        let build = format!("knex migrate{}", " && npm run a".repeat(calls));
        let scripts =
            json!({ "a": vec!["node x.js"; calls].join(" && "), "build": build, "start": "node server.js" });
        let example = node("pg", &scripts, "connect(process.env.DATABASE_URL)");
        let (context, file) = (&Directory::local(example.0.path()), &ProjectFile::default());
        let tree = detect::scan(context);
        let plan: &BuildPlan = &crate::build_plan::plan_detected(&tree, file).unwrap();
        find_within_budget(
            &tree,
            NeedsInput { file, plan, context, cluster_variables: &BTreeSet::new() },
            8 << 20,
        )
    };
    let report = examine(3_000);
    assert!(report.is_abandoned && report.needs.is_empty() && report.notes[0].contains("not examined"));
    let report = examine(3);
    assert!(!report.is_abandoned && report.needs[0].name == "database");
}

#[test]
fn a_setting_waits_for_its_variable_and_yields_to_the_user() {
    let example = node("pg", &json!({}), "connect(process.env.DB_HOST, process.env.DB_USER)");
    let text = example.check("database", &[]).text.replace("[derived_env]", "[derived_env]\nDB_USER = 'own'");
    assert_eq!(waiting::turn_on(&text, &BTreeSet::new()), (text.clone(), Vec::new()));
    let (changed, _) = waiting::turn_on(&text, &BTreeSet::from(["DATABASE_URL".to_owned()]));
    let derived = file::parse(&changed, "production").unwrap().spec.derived_variables;
    assert_eq!([&derived["DB_HOST"], &derived["DB_USER"]], ["${DATABASE_URL.host}", "own"]);

    // The user has created the database by hand.
    let example = example.with(&[("temps.toml", &text)]);
    assert_eq!(example.unmet(&text, &["DB_HOST"]), "");
    assert_eq!(example.unmet(&text, &["DB_HOST", "DATABASE_URL"]), "provision");
}
