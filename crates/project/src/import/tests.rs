//! Tests that import small configuration files from other tools.

mod compose;
mod data;
mod development;
mod differences;
#[cfg(unix)]
mod files;
mod platforms;
mod protection;
mod services;
mod values;

use std::fs;
use std::path::Path;

use super::{ImportOptions, ImportResult, import, parent_of};
use crate::ProjectError;
use crate::file::{ProjectFile, parse};

/// Writes the files into a directory, and imports `path` in it.
fn try_import(
    files: &[(&str, &str)],
    path: &str,
    options: &ImportOptions,
) -> Result<ImportResult, ProjectError> {
    let temp_dir = tempfile::tempdir().unwrap();
    let root = temp_dir.path().join("My_Shop");
    for (path, text) in files {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    let overrides = options.overrides.iter().map(|path| root.join(path)).collect();
    import(&root.join(path), &ImportOptions { overrides, ..options.clone() })
}

fn import_files(files: &[(&str, &str)]) -> ImportResult {
    try_import(files, "", &ImportOptions::default())
        .unwrap_or_else(|error| panic!("{error}: {:?}", error.help))
}

/// Imports a Compose file with these lines below `services`.
fn import_services(lines: &str) -> ImportResult {
    import_files(&[("compose.yaml", &format!("services:\n  {}", lines.replace('\n', "\n  ")))])
}

fn parse_imported(imported: &ImportResult) -> ProjectFile {
    parse(&imported.text, "production").unwrap_or_else(|error| panic!("{error:?}\n{}", imported.text))
}

fn assert_notes(imported: &ImportResult, parts: &[&str]) {
    for part in parts {
        assert!(
            imported.notes.iter().any(|line| line.contains(part)),
            "{part} is not in {:#?}",
            imported.notes
        );
    }
}

/// Returns the project that the service `name` has become.
fn dependency(imported: &ImportResult, name: &str) -> ProjectFile {
    let found =
        imported.dependencies.iter().find(|dependency| dependency.project == format!("my-shop-{name}"));
    parse(&found.unwrap_or_else(|| panic!("{name} is not in {imported:#?}")).text, "production").unwrap()
}

fn variables(file: &ProjectFile) -> Vec<String> {
    file.spec.variables.iter().map(|(name, value)| format!("{name}={}", value.0)).collect()
}

#[test]
fn reports_unknown_keys_in_every_format_without_their_values() {
    for (name, text, paths) in [
        (
            "compose.yaml",
            "novel: VALUE\nservices: { a: { image: a, novel: VALUE, deploy: { replicas: 2, novel: { x: } } } }",
            "`novel`, `services.a.deploy.novel`, `services.a.novel` were",
        ),
        (
            "config/deploy.yml",
            "servers: { web: { options: { novel: VALUE } } }\nproxy: { app_port: 80, novel: VALUE }",
            "`proxy.novel`, `servers.web.options.novel` were",
        ),
        ("fly.toml", "[http_service]\ninternal_port = 80\nnovel = 'VALUE'", "`http_service.novel` was"),
        ("app.json", r#"{ "env": { "A": { "value": "a", "novel": "VALUE" } } }"#, "`env.A.novel` was"),
    ] {
        let imported = import_files(&[(name, text)]);
        assert_notes(&imported, &[paths]);
        assert!(!format!("{imported:?}").contains("VALUE"), "{imported:?}");
    }
}

#[test]
fn drops_and_reports_only_the_invalid_settings() {
    let imported = import_services(
        "a: { image: a, user: 'a b', mem_limit: lots, cap_add: [CHOWN, MAGIC], ulimits: { memlock: -1, nofile: 9 } }",
    );
    assert_notes(
        &imported,
        &["`user` in [processes.web]", "a.mem_limit`", "An item of `cap_add`", "memlock`"],
    );
    let options = &parse_imported(&imported).spec.processes["web"].container;
    assert_eq!((options.cap_add.len(), options.ulimits.len()), (1, 1));
}

#[test]
fn a_bare_file_name_is_in_the_current_directory() {
    assert_eq!(crate::names::for_directory(parent_of(Path::new("compose.yaml"))), "project");
}

#[test]
fn explains_unreadable_files() {
    let temp_dir = tempfile::tempdir().unwrap();
    assert!(
        import(temp_dir.path(), &ImportOptions::default()).unwrap_err().help[0]
            .contains("compose.yaml, compose.yml")
    );
    for (name, text, expected) in [
        ("compose.yaml", "services: [", "line 1"),
        ("compose.yaml", "version: '3'", "no services"),
        ("compose.yaml", "services: { a: { image: a, image: b } }", "set twice"),
        ("compose.yaml", "services: { a: { ports: [80] } }", "neither `image` nor `build`"),
        ("compose.yaml", "services: { a: { extends: b } }", "does not exist"),
        ("compose.yaml", "include: [other.yaml]", "other.yaml: No such file"),
        ("deploy.yml", "<% if x %>\nservice: a\n<% end %>", "line 3: Ruby decides"),
        ("fly.toml", "\napp = ", "line 2"),
        ("fly.toml", "", "it is empty"),
        ("deploy.yml", "# nothing", "it is empty"),
        ("app.json", "[", "cannot be read"),
        ("Procfile", "gunicorn app", "NAME: COMMAND"),
        ("notes.txt", "", "the file name is not recognized"),
    ] {
        let error = try_import(&[(name, text)], name, &ImportOptions::default()).unwrap_err().to_string();
        assert!(error.contains(expected), "{name}: {error}");
    }
}

#[test]
#[ignore = "slow"]
fn repeating_a_large_value_takes_bounded_work() {
    let dotenv = format!("A={0}\nTOKEN=ghp_{0}", "x".repeat(1 << 20));
    let with_dotenv = |compose: &str| {
        try_import(&[("compose.yaml", compose), (".env", &dotenv)], "", &ImportOptions::default())
    };
    let with_user =
        |user: String| with_dotenv(&format!("services: {{ a: {{ image: a, user: 'u{user}' }} }}"));
    assert!(with_user("${A:+}".repeat(100_000)).unwrap().text.contains("user = \"u\""));
    let services = |keys: &str| {
        let lines: String = (0..200).map(|n| format!("  s{n}: {{ image: i{n}, {keys} }}\n")).collect();
        format!("services:\n{lines}")
    };
    let files =
        [("compose.yaml", &*services("volumes: ['./a.conf:/a.conf']")), ("a.conf", &dotenv[..1 << 20])];
    for result in [
        with_user("$TOKEN".repeat(1_000)),
        with_dotenv(&services("environment: [A]")),
        try_import(&files, "", &ImportOptions::default()),
    ] {
        assert!(result.unwrap_err().message.contains("16 MiB"));
    }
    for value in ["/a.pem?", "$A?"] {
        let procfile = format!("web: x {}key=/a.pem", format!("key={value}").repeat(10_000));
        assert!(import_files(&[("Procfile", &procfile)]).text.contains("$KEY"));
    }
}

#[test]
fn rejects_files_over_limits() {
    let nested_variable = |depth| format!("{}x{}", "${A:-".repeat(depth), "}".repeat(depth));
    let compose_with =
        |value: &str| format!("services: {{ web: {{ image: a, environment: {{ A: '{value}' }} }} }}");
    assert!(
        import_files(&[("compose.yaml", &compose_with(&nested_variable(32)))]).text.contains("A = \"x\"")
    );
    let services: String = (0..257).map(|n| format!("  s{n}: {{ image: i{n} }}\n")).collect();
    let anchors: String = (1..30).map(|n| format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1)).collect();
    for (text, reason) in [
        (compose_with(&nested_variable(33)), "32 levels"),
        (compose_with(&nested_variable(10_000)), "32 levels"),
        (format!("a: {}{}", "[".repeat(40), "]".repeat(40)), "32 levels"),
        (format!("a: [{}]", "x,".repeat(2_001)), "2000 entries"),
        (format!("a0: &a0 {}\n{anchors}", "x".repeat(10_000)), "16 MiB"),
        (format!("services:\n{services}"), "256 services"),
        ("include: [compose.yaml]".to_owned(), "cycle"),
        ("services: { a: { extends: b }, b: { extends: a } }".to_owned(), "cycle"),
    ] {
        let error = try_import(&[("compose.yaml", &text)], "", &ImportOptions::default()).unwrap_err();
        assert!(error.message.contains(reason), "{reason}: {error}");
    }
}
