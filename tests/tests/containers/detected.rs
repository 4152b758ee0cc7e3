//! Tests builds of directories that have no Dockerfile.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use temps_tests::clients::http_client;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::deployment_number;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::{Context, Result, TestError};
use temps_tests::stateful::copy_program;
use temps_tests::{check, check_eq, paths};

/// Project kinds and their files. The fake tools start the server only if these files are in the image, so
/// any response proves that the files were copied.
const PROJECTS: &[(&str, &[(&str, &str)])] = &[
    ("pages", &[("index.html", "hello from a page")]),
    (
        "node",
        &[
            ("package.json", r#"{ "scripts": { "start": "node server.js" } }"#),
            ("package-lock.json", "{}"),
            ("server.js", ""),
        ],
    ),
    ("python", &[("requirements.txt", "flask\ngunicorn\n"), ("app.py", "app = Flask(__name__)\n")]),
    (
        "go",
        &[
            ("go.mod", "module example.com/shop\ngo 1.23\n"),
            ("go.sum", ""),
            ("main.go", "package main\nfunc main() {}\n"),
        ],
    ),
    (
        "rust",
        &[
            ("Cargo.toml", "[package]\nname = \"shop\"\nversion = \"1.0.0\"\n"),
            ("Cargo.lock", ""),
            ("src/main.rs", "fn main() {}\n"),
        ],
    ),
    (
        "ruby",
        &[
            ("Gemfile", "gem \"puma\"\n"),
            ("Gemfile.lock", "GEM\n  specs:\n    puma (6.4.0)\n"),
            ("config.ru", ""),
        ],
    ),
    ("php", &[("index.php", "<?php phpinfo();\n")]),
    ("java", &[("pom.xml", "<project><artifactId>spring-boot-starter-web</artifactId></project>\n")]),
];

/// Fake language tools that do just enough for the generated Dockerfiles: each builds or starts the sample
/// application.
const FAKE_TOOLS: &[(&str, &str)] = &[
    ("npm", "[ -f package.json ] && mkdir -p node_modules"),
    ("node", "[ -f server.js ] && exec hello"),
    ("python", "[ \"$1 $2\" = '-m venv' ] && mkdir -p \"$3/bin\""),
    (
        "pip",
        "[ -f requirements.txt ] && printf '#!/bin/sh\\n[ -f app.py ] && exec hello\\n' >/opt/venv/bin/gunicorn && chmod 755 /opt/venv/bin/gunicorn",
    ),
    (
        "go",
        "while [ $# -gt 0 ]; do [ \"$1\" != -o ] || out=$2; shift; done; [ -z \"$out\" ] || { mkdir -p /out && cp /bin/hello \"$out\"; }",
    ),
    ("cargo", "[ \"$1\" = clean ] || { mkdir -p target/release && cp /bin/hello target/release/shop; }"),
    (
        "bundle",
        "if [ \"$1\" = install ]; then mkdir -p /usr/local/bundle; else [ -f config.ru ] && exec hello; fi",
    ),
    (
        "install",
        "while :; do case $1 in -d) shift ;; -o) o=$2; shift 2 ;; -g) g=$2; shift 2 ;; *) break ;; esac; done; mkdir -p \"$@\" && chown \"$o:$g\" \"$@\"",
    ),
    ("useradd", "echo 'app:x:10001:10001::/app:/bin/sh' >>/etc/passwd; echo 'app:x:10001:' >>/etc/group"),
    ("apt-get", ""),
    ("docker-php-ext-install", ""),
    ("a2enmod", ""),
    (
        "apache2-foreground",
        "grep -q '^Listen ${PORT}$' /etc/apache2/ports.conf && [ -f index.php ] && exec hello",
    ),
    ("mvn", "[ -f pom.xml ] && mkdir -p target && cp /bin/hello target/shop.jar"),
    ("java", "[ -f app.jar ] && exec hello"),
    ("nginx", "exec busybox httpd -f -p 8080 -h /usr/share/nginx/html"),
];

const BASE_DOCKERFILE: &str = "\
FROM scratch
COPY gnu /
COPY bin /bin
RUN [\"/bin/busybox\", \"--install\", \"-s\", \"/bin\"]
RUN mkdir -p -m 777 /etc/nginx/conf.d
RUN mkdir -p /etc/ssl/certs /tmp /usr/share/nginx/html /usr/local/bundle && touch /etc/ssl/certs/ca-certificates.crt && \\
    echo 'root:x:0:0::/:/bin/sh' >/etc/passwd && echo 'root:x:0:' >/etc/group && \\
    echo 'node:x:1000:1000::/:/bin/sh' >>/etc/passwd && echo 'node:x:1000:' >>/etc/group && \\
    echo 'www-data:x:33:33::/:/bin/sh' >>/etc/passwd && echo 'www-data:x:33:' >>/etc/group && \\
    mkdir -p /etc/apache2/sites-available /etc/apache2/conf-enabled /etc/php && echo 'Listen 80' >/etc/apache2/ports.conf && \\
    echo '<VirtualHost *:80>' >/etc/apache2/sites-available/000-default.conf && touch /etc/php/php.ini-production
ENV PHP_INI_DIR=/etc/php
ENV PATH=/usr/local/bin:/bin
CMD [\"nginx\"]
";

/// Writes the build context of one image that stands in for all base images.
fn write_base_context(parent: &Path) -> Result<PathBuf> {
    let dir = parent.join("base");
    let bin_dir = dir.join("bin");
    fs::create_dir_all(&bin_dir)?;
    fs::write(dir.join("Dockerfile"), BASE_DOCKERFILE)?;
    let busybox = Path::new("/bin/busybox");
    fs::copy(busybox, bin_dir.join("busybox"))
        .context("/bin/busybox; `scripts/setup --docker` installs it")?;
    // Every build stage has GNU's tools. BusyBox's shell would prefer its own.
    for path in ["bin/sh", "bin/find", "bin/tar"] {
        copy_program(&Path::new("/").join(path), &dir.join("gnu"), path)?;
    }
    let hello_binary = paths::hello_binary()?;
    fs::copy(&hello_binary, bin_dir.join("hello")).context(hello_binary.display())?;
    for (name, script) in FAKE_TOOLS {
        let tool_path = bin_dir.join(name);
        fs::write(&tool_path, format!("#!/bin/sh\n{script}\n"))?;
        fs::set_permissions(&tool_path, fs::Permissions::from_mode(0o755))?;
    }
    Ok(dir)
}

fn write_project(parent: &Path, name: &str, files: &[(&str, &str)]) -> Result<String> {
    let dir = parent.join(format!("detected-{name}"));
    let config = format!(
        "[project]\nname = \"{name}\"\n[processes.web]\ninstances = 1\n[health]\ninterval = \"200ms\"\nstart_period = \"3s\"\n\
         [deploy]\nstop_grace = \"2s\"\ndeadline = \"100s\"\n[rollback]\nwatch = \"1s\"\n[env]\nVERSION = \"v1\"\n"
    );
    for (path, content) in files.iter().copied().chain([("temps.toml", config.as_str())]) {
        let path = dir.join(path);
        if let Some(parent_dir) = path.parent() {
            fs::create_dir_all(parent_dir)?;
        }
        fs::write(path, content)?;
    }
    Ok(dir.to_string_lossy().into_owned())
}

/// Returns the base images that a Dockerfile names.
fn base_images(dockerfile: &str) -> BTreeSet<&str> {
    let images = dockerfile.lines().filter_map(|line| line.trim().strip_prefix("FROM ")?.split(' ').next());
    images.filter(|name| *name != "scratch").collect()
}

/// For each project kind, `--dry-run` prints a Dockerfile that builds from its base images and produces a
/// working application.
#[test]
#[ignore = "needs Docker"]
fn builds_directory_without_dockerfile() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let base_context = write_base_context(cluster.root())?;
        let mut built_images = BTreeSet::new();
        for (name, files) in PROJECTS {
            let dir = write_project(cluster.root(), name, files)?;
            let output = cluster.cli().run(&["deploy", "-p", name, &dir, "-y", "--dry-run"])?;
            check_eq!(output.code, 0, "{output:#?}");
            let dry_run_text = format!("{}\n{}", output.stdout, output.stderr);
            let base_image_names = base_images(&dry_run_text);
            check!(
                !base_image_names.is_empty(),
                "the dry run printed no Dockerfile for {name}: {dry_run_text}"
            );
            for image in base_image_names {
                if built_images.insert(image.to_owned()) {
                    for node in 0..cluster.nodes.len() {
                        cluster.engine(node)?.build(image, &base_context)?;
                    }
                }
            }
            let output = cluster.cli().run(&["deploy", "-p", name, &dir, "-y"])?;
            if output.code != 0 {
                return Err(TestError::new(format!(
                    "the deployment of {name} failed: {dry_run_text}\n{}",
                    output.stderr
                )));
            }
            let page =
                http_client::get(cluster.nodes[0].config.edge_addr, &format!("{name}.localhost"), "/")?;
            check_eq!(page.status, 200, "{name}: {}", page.text());
            let actual_text = if *name == "pages" { page.text() } else { page.version().to_owned() };
            check_eq!(actual_text, if *name == "pages" { "hello from a page" } else { "v1" }, "{name}");
        }
        Ok(())
    })
}

/// A generated image does not contain `temps.toml`, so a corrected setting reuses it.
#[test]
#[ignore = "needs Docker"]
fn changed_setting_needs_no_build() -> Result {
    let cluster = Cluster::start_with_default_timings(Backend::Docker, 1)?;
    let (cli, (name, files)) = (cluster.cli(), PROJECTS[1]);
    let dir = write_project(cluster.root(), name, files)?;
    let base_context = write_base_context(cluster.root())?;
    for image in base_images(&cli.text(&["deploy", &dir, "--dry-run"])?) {
        cluster.engine(0)?.build(image, &base_context)?;
    }
    let deploy_and_count_builds = |version: &str| -> Result<usize> {
        let deployment = cluster.deployment(deployment_number(&cli.json(&["deploy", &dir, "-y"])?)?)?;
        let page = http_client::get(cluster.nodes[0].config.edge_addr, "node.localhost", "/")?;
        check_eq!(page.version(), version, "{}", deployment.timeline());
        Ok(deployment.count_events("building"))
    };
    check_eq!(deploy_and_count_builds("v1")?, 1, "builds of the first deployment");

    let path = Path::new(&dir).join("temps.toml");
    let settings = fs::read_to_string(&path)?.replace("\"v1\"", "\"v2\"");
    fs::write(&path, settings.replace("instances = 1", "instances = 1\nport = 4000"))?;
    check_eq!(deploy_and_count_builds("v2")?, 0, "builds after a changed variable and port");

    // An application that needs the file includes it through `.dockerignore`.
    fs::write(Path::new(&dir).join(".dockerignore"), "!temps.toml\n")?;
    check_eq!(deploy_and_count_builds("v2")?, 1, "builds after a changed file");
    check!(
        cli.text(&["run", "-p", name, "--", "cat", "temps.toml"])?.contains("4000"),
        "the file in the image"
    );
    cluster.close()
}

/// The code that exports the secret is no part of an error message.
#[test]
#[ignore = "needs Docker"]
fn generated_step_gets_a_secret_unchanged() -> Result {
    let cluster = Cluster::start_with_default_timings(Backend::Docker, 1)?;
    let (cli, (name, files)) = (cluster.cli(), PROJECTS[1]);
    let dir = write_project(cluster.root(), name, files)?;
    let (command, value) = ("printf %s \"$KEY\" > key && test -f ready", "\none $HOME \"\\n\ntwo.\n\n");
    let path = Path::new(&dir).join("temps.toml");
    fs::write(
        &path,
        format!("{}[build]\nsecrets = ['KEY']\ncommand = '{command}'\n", fs::read_to_string(&path)?),
    )?;
    cluster.set_secret(name, "production", "KEY", value)?;
    let base_context = write_base_context(cluster.root())?;
    for image in base_images(&cli.text(&["deploy", &dir, "--dry-run"])?) {
        cluster.engine(0)?.build(image, &base_context)?;
    }
    let output = cli.run(&["deploy", &dir, "-y"])?;
    let message = format!("the step `RUN … {command}` failed");
    check!(output.stdout.contains(&message) || output.stderr.contains(&message), "{output:#?}");
    fs::write(Path::new(&dir).join("ready"), "")?;
    cli.text(&["deploy", &dir, "-y"])?;
    check_eq!(cli.text(&["run", "-p", name, "--", "cat", "key"])?, value, "the secret");
    cluster.close()
}
