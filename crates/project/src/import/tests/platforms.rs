//! Tests the import of Kamal's, Fly's and Heroku's files.

use super::{assert_notes, import_files, parse_imported, try_import, variables};
use crate::import::ImportOptions;

#[test]
fn imports_kamal() {
    let kamal_config = "service: shop\nimage: ann/shop\nservers:\n  web: [10.0.0.1, 10.0.0.2]\n  job:\n    hosts: [10.0.0.1]\n    cmd: bin/jobs\nproxy:\n  ssl: true\n  host: shop.example.com\n  app_port: 3000\nenv:\n  clear: { DB_HOST: 10.0.0.9 }\n  secret: [RAILS_MASTER_KEY]\nvolumes: ['storage:/rails/storage']\nbuilder: { arch: amd64 }\naccessories:\n  db: { image: 'mysql:8' }\n";
    let imported = import_files(&[("config/deploy.yml", kamal_config)]);
    let file = parse_imported(&imported);
    assert_eq!(
        (
            imported.project.as_str(),
            file.spec.processes["web"].instances,
            file.spec.processes["job"].command.as_str()
        ),
        ("shop", 2, "bin/jobs")
    );
    assert_eq!((file.spec.health.path.as_str(), file.spec.routes.domains.len()), ("/up", 1));
    assert!(file.spec.secrets.contains("RAILS_MASTER_KEY"));
    assert_notes(&imported, &["db runs the image mysql:8"]);
}

#[test]
fn imports_fly_and_heroku() {
    let fly_config = "app = 'shop'\nprimary_region = 'ams'\n[build]\n[env]\nPORT_NAME = 'x'\n[http_service]\ninternal_port = 8000\nmin_machines_running = 2\n[[http_service.checks]]\npath = '/up'\ngrace_period = '10s'\n[processes]\napp = 'python app.py'\nworker = 'python w.py'\n[deploy]\nrelease_command = 'python migrate.py'\n[mounts]\nsource = 'data'\ndestination = '/data'\n[[vm]]\nmemory = '1gb'\n";
    let imported = import_files(&[("fly.toml", fly_config)]);
    let web = &parse_imported(&imported).spec.processes["web"];
    assert_eq!(
        (web.port, web.instances, web.command.as_str(), web.memory),
        (Some(8000), 2, "python app.py", Some(1 << 30))
    );
    assert_notes(&imported, &["fly secrets list"]);

    let app_json = r#"{ "name": "Shop", "env": { "SECRET_KEY": { "generator": "secret" }, "MODE": "live" }, "formation": { "web": { "quantity": 3 } }, "addons": ["heroku-postgresql"] }"#;
    let imported = import_files(&[
        ("app.json", app_json),
        ("Procfile", "web: gunicorn app\nrelease: ./migrate\r\nworker: celery -A app worker\n"),
    ]);
    let file = parse_imported(&imported);
    assert_eq!((file.spec.processes["web"].instances, file.spec.processes.len()), (3, 2));
    assert_eq!(file.spec.release.unwrap().command, "./migrate");
    assert!(file.spec.secrets.contains("SECRET_KEY"));
    assert_notes(&imported, &["heroku-postgresql"]);
}

#[test]
fn dokku_cron_tasks_become_jobs() {
    let app_json = r#"{ "cron": [{ "command": "npm run mail", "schedule": "@daily" }, { "command": "x", "schedule": "@every 5m" }] }"#;
    let imported = import_files(&[("app.json", app_json), ("Procfile", "web: npm start\n")]);
    let jobs = parse_imported(&imported).spec.jobs;
    assert_eq!(
        (jobs.len(), &*jobs["cron-1"].command, &*jobs["cron-1"].schedule.expression),
        (1, "npm run mail", "@daily")
    );
    assert_notes(&imported, &["`cron[1]` was skipped"]);
}

#[test]
fn kamal_names_what_ruby_computes_and_keeps_the_settings_of_roles() {
    let config = r#"<% require "dotenv" %>
service: shop
servers:
  web: [a]
  job: { hosts: [a], options: { user: rails }, env: { clear: { QUEUE: mail }, secret: [SMTP_LOGIN] } }
proxy: { host: <%= ENV["HOST"] %>, path_prefix: /api }
builder: { context: app, dockerfile: app/Dockerfile.prod, args: { RUBY: <%= File.read(".ruby-version") %> } }
env: { REGION: <%= ENV["REGION"] %>, BANNER: cost$total }
"#;
    let imported = import_files(&[("config/deploy.yml", config)]);
    let file = parse_imported(&imported);
    assert_eq!(variables(&file), ["BANNER=cost$total", "QUEUE=mail"]);
    assert_eq!(file.spec.processes["job"].container.user.as_deref(), Some("rails"));
    assert!(file.spec.secrets.contains("SMTP_LOGIN") && file.spec.routes.options.strip_prefix);
    assert_eq!(
        (file.build.context.as_deref(), file.build.dockerfile.as_deref()),
        (Some("app"), Some("Dockerfile.prod"))
    );
    assert_notes(
        &imported,
        &[
            "line 1 was not run",
            "REGION has no value",
            "`proxy.host`",
            "`builder.args.RUBY`",
            "variables of job",
        ],
    );
}

#[test]
fn kamal_merges_destinations_and_closes_what_was_restricted() {
    let files = [
        ("config/deploy.yml", "service: shop\nenv: { clear: { A: 1, B: 1 } }"),
        ("config/deploy.staging.yml", "env: { clear: { B: 2 } }\nproxy: { path_prefix: '/a,/b' }"),
    ];
    assert_notes(&import_files(&files), &["The destination deploy.staging.yml was skipped"]);
    let imported = try_import(&files, files[1].0, &ImportOptions::default()).unwrap();
    assert_eq!(variables(&parse_imported(&imported)), ["A=1", "B=2"]);
    assert_notes(&imported, &["Visitors get 403"]);
}

#[test]
fn fly_gives_http_only_to_the_process_of_the_service() {
    let config = "[build]\ndockerfile = '/ops/Dockerfile'\n[env]\nA = '$B'\n[processes]\napi = './serve'\napp = './work'
[http_service]\ninternal_port = 9000\nprocesses = ['api']\n[[http_service.checks]]\ninterval = 10000";
    let file = parse_imported(&import_files(&[("fly.toml", config)]));
    let (api, web) = (&file.spec.processes["api"], &file.spec.processes["web"]);
    assert_eq!((api.http, api.port, web.http, web.port), (true, Some(9000), false, None));
    assert_eq!(
        (file.build.dockerfile.as_deref(), file.spec.health.interval),
        (Some("ops/Dockerfile"), 10_000)
    );
    assert_eq!(variables(&file), ["A=$B"]);

    let config = "[processes]\nworker = ''\n[experimental]\nentrypoint = 'sh'\ncmd = ['start.sh']";
    let processes = parse_imported(&import_files(&[("fly.toml", config)])).spec.processes;
    let worker = &processes["worker"];
    assert_eq!((processes.len(), worker.http, worker.command.as_str()), (1, false, "start.sh"));
    assert_eq!(worker.container.entrypoint, Some(vec!["sh".to_owned()]));
}

#[test]
fn procfile_commands_that_need_herokus_build_are_skipped() {
    for (marker, command) in [
        ("composer.json", "heroku-php-apache2 public/"),
        ("go.mod", "shop"),
        ("pom.xml", "java -jar target/a.jar"),
    ] {
        let imported = import_files(&[("Procfile", &format!("web: {command}")), (marker, "")]);
        assert_eq!(parse_imported(&imported).spec.processes["web"].command, "");
        assert_notes(&imported, &["The command of web was skipped"]);
    }
}

#[test]
fn offers_managed_databases_in_place_of_herokus_add_ons() {
    let app_json = r#"{ "name": "shop", "env": { "MODE": "live" }, "addons": ["heroku-postgresql", "heroku-redis:mini",
        { "plan": "heroku-postgresql:essential-0", "as": "REPORTS" }, "papertrail"] }"#;
    let imported = import_files(&[("app.json", app_json), ("Procfile", "web: npm start\n")]);
    assert_notes(
        &imported,
        &[
            "get managed PostgreSQL 17 with `temps databases create shop-database --for shop --replace`. That sets DATABASE_URL,",
            "get managed Valkey 8 with `temps databases create shop-redis --for shop --replace --engine valkey`. That sets REDIS_URL,",
            "create shop-reports --for shop --replace --variable REPORTS_URL`",
            "The add-on papertrail was skipped: run that service yourself",
            "the build does not see the variables of `env`",
        ],
    );
    assert_eq!(imported.notes.len(), 5, "{:#?}", imported.notes);
}
