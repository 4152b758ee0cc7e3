//! Tests for language detection and the generated Dockerfiles.

use super::{DetectInput, DetectedProject, ProjectError, Tree, detect};
use crate::file::{self, Language};

/// Detects a project that consists of `files`, which may include a `temps.toml`.
pub(super) fn try_detect(files: &[(&str, &str)]) -> Result<DetectedProject, ProjectError> {
    let tree = Tree::from_files(files);
    let file = file::parse(tree.text("temps.toml"), "production").expect("temps.toml should be valid");
    detect(DetectInput { tree: &tree, file: &file })
}

pub(super) fn detect_from_files(files: &[(&str, &str)]) -> DetectedProject {
    try_detect(files).unwrap_or_else(|error| panic!("{files:?}: {error:?}"))
}

pub(super) fn detect_error(files: &[(&str, &str)]) -> ProjectError {
    try_detect(files).expect_err("detection should fail")
}

/// Returns what was decided about `subject`, such as `start`.
pub(super) fn decision(files: &[(&str, &str)], subject: &str) -> String {
    let decisions = detect_from_files(files).decisions;
    let values = decisions.iter().filter(|decision| decision.subject == subject);
    values.map(|decision| decision.value.as_str()).collect::<Vec<_>>().join("; ")
}

/// Returns the generated Dockerfile without its header comment and cache mounts.
pub(super) fn dockerfile_body(files: &[(&str, &str)]) -> String {
    let project = detect_from_files(files);
    let header = format!(
        "# Written by temps ({}).\n# Save it as Dockerfile to change it; then that one is used.\n\n",
        project.summary
    );
    strip_cache_mounts(
        project
            .dockerfile
            .strip_prefix(&header)
            .expect("the Dockerfile should start with the summary header"),
    )
}

/// Strips cache mounts, which are the same for all projects in a language.
fn strip_cache_mounts(text: &str) -> String {
    let is_not_cache_mount = |word: &&str| !word.starts_with("--mount=type=cache,");
    let line = |line: &str| line.split(' ').filter(is_not_cache_mount).collect::<Vec<_>>().join(" ");
    text.lines().map(|text| line(text) + "\n").collect()
}

/// Returns the Dockerfile lines that start with `instruction`.
pub(super) fn instructions(files: &[(&str, &str)], instruction: &str) -> Vec<String> {
    let body = dockerfile_body(files);
    body.lines().filter(|line| line.starts_with(instruction)).map(str::to_owned).collect()
}

#[test]
fn dockerfiles_run_unprivileged_and_support_older_docker() {
    for files in [
        &[("index.html", "")][..],
        &[("package.json", r#"{"main":"a.js"}"#), ("a.js", "")],
        &[("requirements.txt", "flask\ngunicorn"), ("app.py", "app = Flask(__name__)")],
        &[("go.mod", "module x"), ("main.go", "package main")],
        &[("Cargo.toml", "[package]\nname = \"x\""), ("src/main.rs", "")],
        &[("Gemfile", "gem \"puma\""), ("config.ru", "")],
        &[("index.php", "")],
        &[("pom.xml", "spring-boot")],
        &[("package.json", r#"{"main":"a.ts"}"#), ("a.ts", ""), ("bun.lock", "")],
    ] {
        let text = detect_from_files(files).dockerfile;
        let user_line =
            text.lines().rev().find(|line| line.starts_with("USER ")).unwrap_or("USER of the image");
        assert!(!user_line.contains("root") && user_line != "USER 0", "{text}");
        assert!(!text.contains("<<") && !text.contains("--chmod"), "{text}");
        let install_steps = text.lines().filter(|line| line.starts_with("RUN ") && line.contains(" install"));
        let uses_cache = |line: &str| line.contains("--mount=type=cache") || line.contains("-d -o");
        assert!(install_steps.into_iter().all(|line| uses_cache(line) || line.contains("apt-get")), "{text}");
        assert!(text.contains("\nEXPOSE 8080\n"), "{text}");
        assert!(!text.contains("ENTRYPOINT"), "a command in temps.toml overrides only CMD: {text}");
    }
}

#[test]
fn rejects_ambiguous_project_type() {
    let error = detect_error(&[("go.mod", ""), ("requirements.txt", "")]);
    assert_eq!(error.to_string(), "the directory matches several project types: \"python\", \"go\"");
    assert_eq!(error.help, ["set `builder = \"python\"` under [build] in temps.toml, or add a Dockerfile"]);
    let go_with_frontend = detect_from_files(&[
        ("go.mod", ""),
        ("main.go", "package main\n"),
        ("package.json", "{}"),
        ("index.html", ""),
    ]);
    assert_eq!(go_with_frontend.language, Language::Go);
    let help = detect_error(&[("readme.md", "")]).help;
    assert!(help[0].starts_with("looked for: Dockerfile, index.html or "), "{help:?}");
}

#[test]
fn manuals_and_tools_do_not_change_the_language() {
    let node = ("package.json", r#"{"scripts":{"start":"node a.js"}}"#);
    let (pipfile, flask) = (("Pipfile", "[packages]\nflask = \"*\""), ("app.py", "app = Flask(__name__)"));
    let (manual, page) = (("mkdocs.yml", "site_name: Manual"), ("docs/index.md", ""));
    for (files, language) in [
        (&[manual, page, ("go.mod", "module x"), ("main.go", "package main")][..], Language::Go),
        (&[manual, page, ("package.json", r#"{"main":"a.js"}"#), ("a.js", "")], Language::Node),
        (&[manual, page, ("docs/requirements.txt", "mkdocs")], Language::Python),
        (&[pipfile, ("go.mod", "module x"), ("main.go", "package main")], Language::Go),
        (&[pipfile, node], Language::Node),
        (&[pipfile, ("package.json", "{}"), ("Procfile", "web: node a.js")], Language::Node),
        (&[pipfile, ("index.html", "")], Language::Static),
        (&[("hugo.toml", ""), ("content/a.md", ""), ("scripts/main.py", "")], Language::Static),
        (&[pipfile, node, ("Procfile", "web: gunicorn app:app")], Language::Python),
        (&[pipfile, flask, ("package.json", "{}")], Language::Python),
        (&[("book.toml", ""), ("go.mod", "module x"), ("server/main.go", "package main")], Language::Go),
        (&[("book.toml", ""), ("requirements.txt", "flask"), ("shop/app.py", flask.1)], Language::Python),
        (&[("book.toml", ""), ("index.php", "")], Language::Php),
        (&[("public/index.php", "")], Language::Php),
        (&[("temps.toml", "[build]\noutput = \"dist\"")], Language::Static),
    ] {
        assert_eq!(detect_from_files(files).language, language, "{files:?}");
    }
}

#[test]
fn explicit_language_requires_its_marker_file() {
    let setting = |language: Language| format!("[build]\nbuilder = \"{}\"", language.name());
    for language in Language::ALL {
        assert!(try_detect(&[("temps.toml", &setting(language))]).is_err(), "{language:?}");
    }
    for (language, summary) in
        [(Language::Node, "package.json, Node 24, npm"), (Language::Static, "index.html, static site")]
    {
        let files = [
            ("package.json", r#"{"scripts":{"start":"node a.js"}}"#),
            ("go.mod", ""),
            ("index.html", ""),
            ("temps.toml", &setting(language)),
        ];
        assert_eq!(detect_from_files(&files).summary, summary);
    }
}

#[test]
fn malicious_files_cause_no_panic_or_injection() {
    let deeply_nested_text = "[".repeat(100_000);
    for (path, text) in [
        ("package.json", "\u{feff}[]"),
        ("package.json", "{\"engines\": 3, \"scripts\": [1], \"main\": {}}"),
        ("package.json", &deeply_nested_text),
        ("pyproject.toml", "\0"),
        ("pyproject.toml", &deeply_nested_text),
        ("Cargo.toml", "[package]\nname = \"$(rm -rf /)\""),
        ("Cargo.toml", "bin = 3"),
        ("go.mod", "go \ngo go\nmodule\n"),
        ("Gemfile", "ruby ruby ruby"),
    ] {
        let files =
            [(path, text), ("src/main.rs", ""), (".node-version", "$(id)\n"), (".ruby-version", "; id")];
        if let Ok(project) = try_detect(&files) {
            assert!(
                !project.dockerfile.contains("$(id")
                    && !project.dockerfile.contains("$(rm")
                    && !project.dockerfile.contains("; id"),
                "{project:?}"
            );
        }
    }
}

#[test]
fn development_server_runs_only_as_a_configured_command() {
    let hugo =
        [("package.json", r#"{"scripts":{"start":"hugo server"}}"#), ("hugo.toml", ""), ("content/a.md", "")];
    let vite = r#"{"scripts":{"start":"vite preview","build":"vite build"},"dependencies":{"vite":"6"}}"#;
    for (files, command) in [
        (&[("package.json", r#"{"scripts":{"start":"live-server site"}}"#)][..], "live-server site"),
        (&[("package.json", vite), ("index.html", "")], "vite preview"),
        (&hugo, "hugo server"),
        (&[("requirements.txt", "flask"), ("Procfile", "web: flask run")], "flask run"),
        (
            &[("Gemfile", "gem 'jekyll'"), ("_config.yml", ""), ("Procfile", "web: jekyll serve")],
            "jekyll serve",
        ),
        (&[("index.php", ""), ("Procfile", "web: php -S 0.0.0.0:$PORT")], "php -S 0.0.0.0:$PORT"),
    ] {
        let tree = Tree::from_files(files);
        let detect_with =
            |text: &str| detect(DetectInput { tree: &tree, file: &file::parse(text, "production").unwrap() });
        let runs_command = |project: &DetectedProject| {
            project.decisions.iter().any(|decision| decision.subject == "start" && decision.value == command)
        };
        assert!(!detect_with("").is_ok_and(|project| runs_command(&project)), "{command}");
        assert!(detect_with(&format!("[processes.web]\ncommand = \"{command}\"")).is_ok(), "{command}");
    }
}
