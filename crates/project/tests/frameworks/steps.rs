//! Tests for the keys of `[build]` that change a generated Dockerfile, and for finding a build's output.

use std::fs;
use std::process::Command;

use temps_project::build_plan::{AvailableRuntimes, ProjectInput, choose};
use temps_project::{Directory, file};

use crate::{Files, create_project, find_run_command, generate_dockerfile, run_shell};

const VITE_PACKAGE: (&str, &str) = ("package.json", r#"{"devDependencies":{"vite":"8"}}"#);

#[test]
fn every_language_uses_the_configured_steps_and_packages() {
    let settings = "[build]\ninstall = \"my-install\"\ncommand = \"my-build\"\npackages = [\"ffmpeg\"]";
    let projects: [(Files<'_>, &str); 9] = [
        (&[("index.html", "")], ""),
        (&[("hugo.toml", ""), ("content/a.md", "")], ""),
        (&[("package.json", "{}"), ("server.js", "")], ""),
        (&[("requirements.txt", "flask"), ("app.py", "app = Flask(__name__)")], ""),
        (&[("Gemfile", "gem \"puma\""), ("config.ru", "")], ""),
        (&[("composer.json", "{}"), ("index.php", "")], ""),
        (&[("go.mod", "module x"), ("main.go", "package main")], "\noutput = \"bin/x\""),
        (&[("Cargo.toml", "[package]\nname = \"x\""), ("src/main.rs", "")], "\noutput = \"bin/x\""),
        (&[("pom.xml", "spring-boot")], "\noutput = \"target/x.jar\""),
    ];
    for (files, output) in projects {
        let text = generate_dockerfile(&[files, &[("temps.toml", &format!("{settings}{output}"))]].concat());
        let position = |part| text.find(part).expect(&text);
        assert!(
            position("ffmpeg") < position("my-install") && position("my-install") < position("my-build"),
            "{text}"
        );
        let last_stage = text.rsplit("\nFROM ").next().unwrap();
        assert!(
            last_stage.contains("ffmpeg")
                || last_stage.starts_with("nginx")
                || last_stage.starts_with("base\n"),
            "{text}"
        );
    }
}

#[test]
fn command_of_several_lines_stays_one_step_and_stops_at_an_error() {
    let settings = "[build]\ncommand = \"\"\"\ncat <<END\nFROM \"a\"\nEND\nfalse\necho late\n\"\"\"";
    let step = find_run_command(&generate_dockerfile(&[VITE_PACKAGE, ("temps.toml", settings)]), "cat <<END");
    let words: Vec<String> = serde_json::from_str(&step).unwrap();
    let output = Command::new(&words[0]).args(&words[1..]).output().unwrap();
    assert_eq!((output.status.success(), &output.stdout[..]), (false, &b"FROM \"a\"\n"[..]));
}

#[test]
fn steps_that_would_have_no_effect_are_refused() {
    for (settings, expected) in [
        ("packages = [\"a; id\"]", "not the name of a Debian package"),
        ("packages = [\"libc6-\"]", "not the name of a Debian package"),
        ("output = \"../etc\"", "inside the project directory"),
        ("command = \"make\"\nimage = \"nginx\"", "`command` has no effect"),
        ("install = \"make\"\nbuilder = \"bundle\"", "`install` has no effect"),
    ] {
        let problems =
            format!("{:?}", file::parse(&format!("[build]\n{settings}"), "production").unwrap_err());
        assert!(problems.contains(expected), "{problems}");
    }
    let root = create_project(&[("Dockerfile", ""), ("temps.toml", "[build]\npackages = [\"git\"]")]);
    let directory = Directory::local(root.path());
    let file = file::load(&directory, "production").unwrap();
    let input = ProjectInput { directory: &directory, file: &file, missing_file: None };
    let error = choose(input, AvailableRuntimes::Containers).unwrap_err();
    assert!(error.message.contains("the directory has its own"), "{error:?}");
}

#[test]
fn serves_the_directory_that_the_build_wrote() {
    let plain_page = [("package.json", "{}"), ("index.html", "source"), (".npmrc", "")];
    let vite_source = [VITE_PACKAGE, ("index.html", "source"), ("demo/index.html", "demo")];
    let cases: [(Files<'_>, &[&str], &[&str]); 4] = [
        (&vite_source, &["dist/index.html", "report/index.html"], &["index.html"]),
        (
            &vite_source,
            &["my site/index.html", "my site/a.js", "node_modules/index.html"],
            &["a.js", "index.html"],
        ),
        (&vite_source, &["dist/200.html"], &["200.html", "index.html"]),
        (&plain_page, &["a.css", "node_modules/a/index.js"], &["a.css", "index.html"]),
    ];
    for (source, built, expected) in cases {
        let (root, outside, text) =
            (create_project(source), tempfile::tempdir().unwrap(), generate_dockerfile(source));
        let run = |part| {
            let place = outside.path().display();
            let command = find_run_command(&text, part).replace(" /pages", &format!(" {place}/pages"));
            run_shell(root.path(), &command.replace(" /site", &format!(" {place}/site")))
        };
        run("> /pages");
        for path in built.iter().map(|path| root.path().join(path)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "built").unwrap();
        }
        run("Serving");
        assert_eq!(Vec::from_iter(run_shell(outside.path(), "ls -A site").lines()), expected, "{built:?}");
    }
}
