//! Tests for the layers of generated images.

use super::APPLICATION_DIR;
use crate::detect::tests::dockerfile_body;

type Files<'a> = &'a [(&'a str, &'a str)];

const NODE: (&str, &str) = ("package.json", r#"{"scripts":{"start":"node a.js"}}"#);
const PHP: [(&str, &str); 2] = [("composer.json", "{}"), ("index.php", "")];
const FLASK: (&str, &str) = ("app.py", "app = Flask(__name__)");
const PYTHON_PACKAGE: (&str, &str) =
    ("pyproject.toml", "[build-system]\n[project]\nname = \"a\"\ndependencies = [\"flask\"]");

#[test]
fn application_follows_everything_that_rarely_changes() {
    let next = r#"{"dependencies":{"next":"16","playwright":"1"}}"#;
    let worker = ("temps.toml", "[processes.web]\ncommand = \"puma\"");
    let frontend = ("temps.toml", "[build]\ncommand = \"npm run build\"");
    let cases: [(Files<'_>, &[&str]); 8] = [
        (
            &[("package.json", next)],
            &["/app /app", "playwright install", APPLICATION_DIR, "ARG NEXT_DEPLOYMENT_ID"],
        ),
        (&[("requirements.txt", "flask"), FLASK], &["--from=build /opt/venv", "app . ."]),
        (&[PYTHON_PACKAGE, FLASK], &["--from=build /opt/venv", "--from=build /local/opt/venv", "app . ."]),
        (
            &[("requirements.txt", "flask"), FLASK, NODE, frontend],
            &["--from=build /opt/venv", "app /app .", APPLICATION_DIR],
        ),
        (
            &[("Gemfile", "gem 'puma'"), ("config.ru", ""), worker],
            &["--from=build /usr/local/bundle", "RUN ln -s", "/app ./"],
        ),
        (&PHP, &["/var/www/html ./", APPLICATION_DIR]),
        (&[("pom.xml", "quarkus")], &["/out ./", APPLICATION_DIR]),
        (&[("go.mod", "module x"), ("main.go", "package main")], &["/src /src", "/out/app /app"]),
    ];
    for (files, parts) in cases {
        let text = dockerfile_body(files);
        let mut rest = text.rsplit("\nFROM ").next().unwrap();
        for part in parts {
            rest =
                rest.split_once(part).unwrap_or_else(|| panic!("{part} is missing or too early: {text}")).1;
        }
        assert!(!rest.contains("\nRUN ") && !rest.contains("\nCOPY "), "{text}");
    }
}

#[cfg(target_os = "linux")]
mod steps {
    use std::path::Path;
    use std::process::Command;

    use super::{APPLICATION_DIR, FLASK, Files, NODE, PHP, PYTHON_PACKAGE, dockerfile_body};

    fn run(directory: &Path, script: &str) -> String {
        let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Separates what `setup` creates, and lists the dependencies and the application.
    fn separate(files: Files<'_>, setup: &str) -> [String; 2] {
        let (text, root) = (dockerfile_body(files), tempfile::tempdir().unwrap());
        let step = text.lines().find(|line| line.contains(APPLICATION_DIR)).unwrap();
        let step = step.splitn(3, " && ").last().unwrap().replace(APPLICATION_DIR, "../application");
        run(root.path(), &format!("mkdir built application; cd built; {setup}; {step}"));
        let list = r"find . \( ! -type d -o -empty \) -printf '%P\n' | LC_ALL=C sort | xargs";
        ["built", "application"].map(|part| run(&root.path().join(part), list).trim().to_owned())
    }

    #[test]
    fn node_packages_are_separated_and_nothing_is_lost() {
        let setup = "mkdir -p uploads web/node_modules node_modules/.bin node_modules/.cache node_modules/a/empty; \
             touch a.js web/b.js node_modules/.modules.yaml node_modules/.cache/x node_modules/a/.rc; \
             ln -s ../a/.rc node_modules/.bin/a; ln -s ../web node_modules/web; \
             ln -s ../../node_modules/a web/node_modules/a";
        let dependencies =
            "node_modules/.bin/a node_modules/a/.rc node_modules/a/empty node_modules/web web/node_modules/a";
        let application =
            "a.js node_modules/.cache/x node_modules/.modules.yaml uploads web/b.js web/node_modules";
        assert_eq!(separate(&[NODE], setup), [dependencies, application]);
    }

    #[test]
    fn composer_autoloader_belongs_to_the_application() {
        let setup = "mkdir -p vendor/a/b vendor/composer/semver; touch vendor/a/b/c.php \
             vendor/autoload.php vendor/composer/autoload_static.php vendor/composer/semver/e.php";
        let application =
            "vendor/a/b vendor/autoload.php vendor/composer/autoload_static.php vendor/composer/semver";
        assert_eq!(separate(&PHP, setup), ["vendor/a/b/c.php vendor/composer/semver/e.php", application]);
    }

    #[test]
    fn python_project_leaves_the_layer_of_its_dependencies() {
        let root = tempfile::tempdir().unwrap();
        let place = root.path().canonicalize().unwrap().display().to_string();
        let text = dockerfile_body(&[PYTHON_PACKAGE, FLASK]);
        let step = text.lines().find(|line| line.contains("direct_url.json")).unwrap();
        let step = step["RUN ".len()..].replace("/local/opt/venv", "@").replace("/opt/venv", "%");
        let step = step.replace('@', &format!("{place}/own")).replace('%', &format!("{place}/venv"));
        let setup = r#"mkdir -p venv/bin venv/lib/python3/site-packages; cd venv/lib/python3/site-packages
            mkdir a.dist-info b.dist-info; touch a.py b.py ../../../bin/a
            echo '{"url": "file:///app"}' > a.dist-info/direct_url.json; echo b.py,, > b.dist-info/RECORD
            printf 'a.py,x,1\r\nmissing.py,,\r\n../../../bin/a,,\r\n' > a.dist-info/RECORD"#;
        run(root.path(), setup);
        run(root.path(), &step);
        assert_eq!(
            run(root.path(), "find . -name a -o -name '*.py' | LC_ALL=C sort | xargs").trim(),
            "./own/bin/a ./own/lib/python3/site-packages/a.py ./venv/lib/python3/site-packages/b.py"
        );
    }
}
