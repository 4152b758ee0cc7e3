//! The table of static site generators that are single programs, and their Dockerfile.

use super::BuiltSite;
use crate::detect::node::Frontend;
use crate::detect::sign::Sign::{self, Any, File, Text};
use crate::detect::sign::{Manifest, evidence};
use crate::detect::version::{self, parse_exact_version};
use crate::detect::writer::DockerfileWriter;
use crate::detect::{DetectInput, ProjectError, Recipe, Report, Tree};

/// conda-forge has every release of these programs, for every architecture.
const IMAGE: &str = "condaforge/miniforge3";
/// Files that show that a directory is more than a generated site.
const APPLICATION_FILES: [&str; 15] = [
    "index.html",
    "index.js",
    "index.php",
    "build.gradle",
    "build.gradle.kts",
    "pyproject.toml",
    "Procfile",
    "Cargo.toml",
    "server.js",
    "manage.py",
    "app.py",
    "main.py",
    "config.ru",
    "composer.json",
    "pom.xml",
];
/// Directories in which source files are a site's examples or downloads.
const SITE_DIRS: [&str; 4] = ["content/", "static/", "themes/", "listings/"];

#[derive(Debug)]
pub(super) struct Generator {
    name: &'static str,
    /// The name of the program and of its package.
    program: &'static str,
    signs: &'static [Sign],
    build: &'static str,
    output: &'static str,
}

static GENERATORS: [Generator; 3] = [
    Generator {
        name: "Hugo",
        program: "hugo",
        signs: &[
            Any(&[
                File("hugo.toml"),
                File("hugo.yaml"),
                File("hugo.json"),
                File("config/_default/hugo."),
                File("config/_default/config."),
                Text("config.toml", "baseURL"),
                Text("config.toml", "baseurl"),
                Text("config.yaml", "baseURL"),
            ]),
            Any(&[File("content/"), File("layouts/"), File("themes/")]),
        ],
        // Links without a host work on every domain and in previews. Feeds need HUGO_BASEURL in `[build] args`.
        // The build has no Git history.
        build: "HUGO_BASEURL=\"${HUGO_BASEURL:-/}\" HUGO_ENABLEGITINFO=false hugo --gc --minify",
        output: "public",
    },
    Generator {
        name: "Zola",
        program: "zola",
        signs: &[Any(&[Text("config.toml", "base_url"), Text("zola.toml", "base_url")]), File("content/")],
        build: "zola build --base-url \"${ZOLA_BASE_URL:-/}\"",
        output: "public",
    },
    Generator {
        name: "mdBook",
        program: "mdbook",
        signs: &[File("book.toml")],
        build: "mdbook build",
        output: "book",
    },
];

struct Files<'a>(&'a Tree);

impl Manifest for Files<'_> {
    fn tree(&self) -> &Tree {
        self.0
    }

    fn has_package(&self, _: &str) -> bool {
        false
    }
}

/// Returns the generator that builds the directory, and the evidence for it.
pub(super) fn find(tree: &Tree) -> Option<(&'static Generator, String)> {
    GENERATORS.iter().find_map(|generator| Some((generator, evidence(generator.signs, &Files(tree))?)))
}

pub(in crate::detect) fn has_generator(tree: &Tree) -> bool {
    find(tree).is_some()
}

/// Returns whether the directory is a generator's site, and not an application that has one as its manual. A
/// site's own `go.mod` or `package.json` only lists what the generator needs.
pub(in crate::detect) fn is_generated_site(tree: &Tree) -> bool {
    let is_application = |path: &str| {
        let is_content = SITE_DIRS.iter().any(|directory| path.starts_with(directory));
        let is_python = path.ends_with("/main.py") || path.ends_with("/app.py");
        let is_program = (path.ends_with(".go") || is_python) && !is_content;
        is_program || APPLICATION_FILES.contains(&path)
    };
    find(tree).is_some_and(|(generator, _)| {
        let package: serde_json::Value = serde_json::from_str(tree.text("package.json")).unwrap_or_default();
        let scripts = &package["scripts"];
        let starts_server = scripts["start"].as_str().is_some_and(|line| {
            line.starts_with("node ") || !scripts.to_string().contains(generator.program)
        });
        !starts_server && !tree.paths().any(is_application)
    })
}

pub(super) fn detect(
    (generator, evidence): (&Generator, String),
    input: DetectInput<'_>,
    report: &mut Report,
) -> Result<Recipe, ProjectError> {
    let (tree, Generator { name, program, .. }) = (input.tree, generator);
    report.decide("framework", *name, evidence);
    check_submodules(tree)?;
    let declared = version::declared(tree, &[], &[program, &format!("{program}-extended")]).or_else(|| {
        let variable = format!("{}_VERSION", program.to_ascii_uppercase());
        let line = tree.text("netlify.toml").lines().find(|line| line.trim_start().starts_with(&variable))?;
        Some((line.split(['"', '\'']).nth(1)?.to_owned(), "netlify.toml"))
    });
    let to_tag = |text: &str| parse_exact_version(text.trim_start_matches("extended_")).map(str::to_owned);
    let version = version::choose(name, declared.map(|(text, file)| (to_tag(&text), file)), "latest", report);
    let summary = format!("{name} {version}, static site");
    let mut tools = if version == "latest" { (*program).to_owned() } else { format!("{program}={version}") };
    if tree.has_file("go.mod") {
        // Hugo downloads its modules with Go.
        tools.push_str(" go");
    }
    let frontend = Frontend::detect(input, "", report)?;
    let mut out = DockerfileWriter::new(&summary, input);
    out.from(IMAGE, Some("build"))
        // Node 25 and later need this library.
        .install_packages(if frontend.is_some() { &["libatomic1"] } else { &[] })
        .line(format!("RUN conda install -y {tools}"))
        .line("WORKDIR /app");
    if let Some(frontend) = &frontend {
        frontend.add_tools(&mut out);
    }
    out.line("COPY . .");
    match (report.choose_step("install", input.steps().install.as_deref(), None), &frontend) {
        (Some(command), _) => _ = out.step(command),
        (None, Some(frontend)) if input.steps().install.is_none() => frontend.add_install(&mut out),
        (None, _) => {}
    }
    let default_build = (generator.build.to_owned(), "the framework's default".to_owned());
    let build = report.choose_step("build", input.steps().command.as_deref(), Some(default_build));
    let site = BuiltSite::new(generator.output, input);
    report.decide("start", format!("nginx serves {}", site.directory), "the build's output");
    site.add_build_and_serve(&mut out, "", input, report, |out| {
        if let Some(command) = build {
            out.step(command);
        }
    });
    let excludes = ["**/node_modules", "resources/_gen", generator.output].map(str::to_owned).into();
    Ok(Recipe { summary, dockerfile: out.finish(), excludes })
}

/// Refuses a site whose theme is a submodule that was not checked out. Hugo would build it without any page.
fn check_submodules(tree: &Tree) -> Result<(), ProjectError> {
    let paths =
        tree.text(".gitmodules").lines().filter_map(|line| line.trim().strip_prefix("path")?.split_once('='));
    match paths
        .map(|(_, path)| path.trim())
        .find(|path| path.starts_with("themes/") && !tree.has_directory(path))
    {
        Some(path) => {
            Err(ProjectError::new(format!("the theme in {path} is a submodule that is not checked out"))
                .help("run  git submodule update --init"))
        }
        None => Ok(()),
    }
}
