//! Tests what a build plan reports about its Dockerfile, and that builds get the public variables.

use std::process::Command;

use temps_core::containers::public_variables;
use temps_core::model::{BuildOptions, Origin};
use temps_project::file::ProjectFile;

use crate::{Files, create_project, find_run_command, generate_dockerfile, plan_build};

const VITE: (&str, &str) =
    ("package.json", r#"{"scripts":{"build":"vite build"},"devDependencies":{"vite":"8"}}"#);
const SERVER: (&str, &str) = ("package.json", r#"{"scripts":{"start":"node index.js"}}"#);
const GO: [(&str, &str); 2] = [("go.mod", "module shop"), ("main.go", "package main\nfunc main() {}")];
const PYTHON: [(&str, &str); 2] =
    [("requirements.txt", "flask"), ("app.py", "from flask import Flask\napp = Flask(__name__)")];
const PHP: [(&str, &str); 2] = [("composer.json", "{}"), ("index.php", "")];
const RAILS: [(&str, &str); 2] =
    [("Gemfile", "gem \"rails\"\ngem \"propshaft\""), ("config/application.rb", "")];

fn origin_of(files: Files<'_>) -> Origin {
    let mut file = ProjectFile::default();
    file.spec.origin = Some(Box::default());
    plan_build(create_project(files).path()).describe_in(&mut file);
    *file.spec.origin.unwrap()
}

#[test]
fn origin_has_the_directory_of_the_code() {
    let html = "/usr/share/nginx/html";
    let generated: [(Files<'_>, _); 7] = [
        (&[SERVER], "/app"),
        (&[VITE], html),
        (&[("index.html", "")], html),
        (&PYTHON, "/app"),
        (&RAILS, "/app"),
        (&PHP, "/var/www/html"),
        (&GO, "/src"),
    ];
    for (files, directory) in generated {
        assert_eq!(origin_of(files).code_directory.as_deref(), Some(directory), "{files:?}");
    }
    for (text, directory) in [
        ("FROM a\nWORKDIR /srv/shop\nCOPY src src", Some("/srv/shop")),
        ("FROM a\nWORKDIR /data\nCOPY . /code/", Some("/code")),
        (
            "FROM a AS b\nWORKDIR /src\nCOPY . .\nFROM c\nCOPY --from=b /src/out /app\nWORKDIR /app/web",
            Some("/app/web"),
        ),
        ("FROM redis\nWORKDIR /data\nCOPY redis.conf /etc/", None),
        ("FROM a\nCOPY seed /data", None),
    ] {
        assert_eq!(origin_of(&[("Dockerfile", text)]).code_directory.as_deref(), directory, "{text}");
    }
}

#[test]
fn origin_says_whether_the_build_reads_public_variables() {
    for (text, expected) in [("FROM a\nARG VITE_URL=x", true), ("FROM a\nARG DATABASE_URL", false)] {
        assert_eq!(origin_of(&[("Dockerfile", text)]).reads_public_variables, expected, "{text}");
    }
    assert!(!origin_of(&PYTHON).reads_public_variables);
}

#[test]
fn build_step_of_every_language_gets_the_public_variables_unchanged() {
    let value = "it's $HOME `id` \"a\\b\"\n;";
    let variables = [("VITE_URL".to_owned(), value.to_owned())].into();
    let options = BuildOptions { public_variables: variables, ..BuildOptions::default() };
    for (builder, backend) in
        [("node", &[][..]), ("python", &PYTHON), ("ruby", &RAILS), ("php", &PHP), ("go", &GO)]
    {
        let settings =
            format!("[build]\nbuilder = {builder:?}\ncommand = \"printenv VITE_URL || npm run build\"");
        let settings = settings + if builder == "go" { "\noutput = \"shop\"" } else { "" };
        let files = [backend, &[VITE, ("temps.toml", &settings)]].concat();
        assert!(origin_of(&files).reads_public_variables, "{backend:?}");
        let step = find_run_command(&generate_dockerfile(&files), "printenv VITE_URL");
        let directory = tempfile::tempdir().unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-c", &step]).current_dir(&directory).envs(public_variables::arguments(&options));
        let output = shell.env_remove("VITE_URL").output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), format!("{value}\n"), "{step}");
    }
}
