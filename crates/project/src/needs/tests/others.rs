//! Rails, Laravel, the files for other platforms, and unusual input.

use super::Example;
use crate::file;

pub(super) const DOCKERFILE: (&str, &str) =
    ("Dockerfile", "FROM debian\nWORKDIR /srv\nCOPY . .\nCMD ./server");

#[test]
fn rails_keeps_the_volume_that_kamal_names() {
    let example = Example::new(&[
        DOCKERFILE,
        ("Gemfile", "gem 'rails'\ngem 'sqlite3'"),
        ("db/schema.rb", ""),
        ("config/database.yml", "production:\n  database: storage/production.sqlite3\n"),
        ("config/deploy.yml", "servers:\n  job:\n    cmd: bin/jobs\nvolumes:\n  - shop:/srv/storage\n"),
    ]);
    let file = example
        .check("volumes migrations workers SECRET_KEY_BASE", &["\"/srv/storage\"", "db:migrate", "bin/jobs"]);
    assert_eq!(example.unmet(&file.text, &["RAILS_MASTER_KEY"]), "");
}

#[test]
fn laravel_gets_its_key_and_keeps_its_choice_of_mysql() {
    let example = Example::new(&[
        ("composer.json", r#"{"require": {"laravel/framework": "^12"}}"#),
        ("artisan", ""),
        ("public/index.php", ""),
        ("database/migrations/1.php", ""),
        ("config/database.php", "'default' => env('DB_CONNECTION', 'sqlite'),\n'url' => env('DB_URL'),"),
    ]);
    let names = "database migrations APP_KEY APP_URL";
    example.check(names, &["\"pgsql\"", "migrate --force"]);
    let file = example.with(&[(".env.example", "DB_CONNECTION=mysql")]).check(names, &[]);
    assert!(file.needs[0].summary.contains("MySQL") && !file.text.contains("pgsql"), "{file:?}");
}

#[test]
fn other_platforms_are_evidence_beside_a_dockerfile() {
    let check = |file, names, lines| Example::new(&[DOCKERFILE, file]).check(names, lines);
    check(("Procfile", "web: ./server\nmailer: node mail.js"), "workers", &["[processes.mailer]"][..]);
    check(("app.json", r#"{"env": {"SESSION_KEY": {"generator": "secret"}}}"#), "SESSION_KEY", &[]);
    check(
        ("fly.toml", "[deploy]\nrelease_command = 'dbmate up'\n[[mounts]]\ndestination = '/d'"),
        "volumes migrations",
        &["dbmate up"],
    );
    let compose = "services:\n  web: {build: ., environment: [FILES=/var/files], volumes: ['.:/srv', 'f:/var/files', 'l:/var/log']}\n  \
                   db: {image: postgres, volumes: ['p:/var/lib/postgresql']}";
    check(("compose.yaml", compose), "volumes", &["FILES = \"/var/files\""]);
}

#[test]
fn text_from_the_project_stays_text() {
    let command = "echo \"a\" ''' # [routes]";
    let files = [
        DOCKERFILE,
        ("Procfile", &format!("mailer: {command}")),
        ("é\n[routes]\n.js", "é(env.APP_URL || 'http://localhost/é')"),
    ];
    let file = Example::new(&files).check("workers APP_URL", &[]);
    assert_eq!(file::parse(&file.text, "production").unwrap().spec.processes["mailer"].command, command);
}

#[test]
fn cycles_and_long_lists_end() {
    let reads = String::from_iter((0..5_000).map(|number| format!("os.environ['NAME_{number}']\n")));
    let settings = "A_DIR = B_DIR\nB_DIR = A_DIR\nMEDIA_ROOT = A_DIR / 'é'\nFileField()";
    let example =
        Example::new(&[DOCKERFILE, ("server", "./server"), ("a.py", &reads), ("settings.py", settings)]);
    assert_eq!(example.unmet("", &[]).split(' ').count(), 100);
}

#[test]
fn only_the_lasting_entries_of_a_procfile_become_workers() {
    let procfile =
        "other: gunicorn app:app\nreport: ./manage.py report\nworker: celery worker --app=shop -l info";
    let files = [
        DOCKERFILE,
        ("Procfile", procfile),
        ("requirements.txt", "celery"),
        ("app.py", "os.environ['REDIS_URL']"),
    ];
    Example::new(&files).check("redis workers", &["celery --app=shop worker -l info"]);
}

#[test]
fn start_commands_are_fitted_to_containers_and_volumes() {
    Example::new(&[
        ("Dockerfile", "FROM a\nCMD gunicorn app:app"),
        ("gunicorn.conf.py", "bind = 'unix:/run/a'"),
    ])
    .check("port", &["gunicorn app:app --bind 0.0.0.0:$PORT"]);
    Example::new(&[
        ("Dockerfile", "FROM a\nWORKDIR /a\nCMD mkdir db && ./app"),
        ("a.py", "sqlite3.connect('db/a.db')"),
    ])
    .check("sqlite volumes", &["mkdir -p db && ./app"]);
}
