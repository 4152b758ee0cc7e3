//! Rust: builds a binary and runs it in a slim Debian image that provides the C library.

#[cfg(test)]
mod tests;
mod workspace;

use toml::Table;

use super::compiled::{self, DEBIAN_RELEASE, FrontendBuild, Library, Program, Runtime, join};
use super::sign::Sign::{self, File, Package, Text};
use super::sign::{Manifest, evidence};
use super::version::{self, parse_exact_version};
use super::writer::{DockerfileWriter, USER_ID};
use super::{DetectInput, ProjectError, Recipe, Report, Tree};
use workspace::Workspace;

/// Image tag of the latest stable compiler.
const DEFAULT_VERSION: &str = "1";
/// The minor version of the first compiler with an image for the Debian release.
const FIRST_IMAGE_MINOR: u32 = 68;
/// Cargo's own locks are outside the first two, and end before the programs are copied out of the last.
const CACHES: [&str; 3] = [
    "/usr/local/cargo/registry,sharing=locked",
    "/usr/local/cargo/git,sharing=locked",
    "/src/target,sharing=locked",
];
/// Cargo recompiles only files that are newer than its cached output, and uploaded files have times in the past.
const TOUCH_SOURCES: &str = "find . -path ./target -prune -o -type f -exec touch {} +";

struct Framework {
    name: &'static str,
    signs: &'static [Sign],
    start: &'static str,
    variables: &'static [(&'static str, &'static str)],
    port_variable: Option<&'static str>,
    /// What to do instead, if `cargo build` does not produce a server.
    refusal: Option<&'static str>,
}

const fn framework(name: &'static str, signs: &'static [Sign]) -> Framework {
    Framework { name, signs, start: "app", variables: &[], port_variable: None, refusal: None }
}

/// The first matching row wins.
const FRAMEWORKS: [Framework; 6] = [
    Framework {
        refusal: Some("replace #[shuttle_runtime::main] with a main function that listens on $PORT"),
        ..framework("Shuttle", &[Package("shuttle-runtime")])
    },
    Framework {
        refusal: Some("add a Dockerfile that runs `cargo leptos build --release`"),
        ..framework("Leptos", &[Text("Cargo.toml", "metadata.leptos")])
    },
    Framework {
        start: "app start --binding 0.0.0.0 --port $PORT",
        variables: &[("LOCO_ENV", "production")],
        ..framework("Loco", &[Package("loco-rs"), File("config/")])
    },
    Framework {
        start: "ROCKET_PORT=${ROCKET_PORT:-$PORT} app",
        variables: &[("ROCKET_ADDRESS", "0.0.0.0")],
        port_variable: Some("ROCKET_PORT"),
        ..framework("Rocket", &[Package("rocket")])
    },
    framework("Actix Web", &[Package("actix-web")]),
    framework("Axum", &[Package("axum")]),
];
const LIBRARIES: [Library; 8] = [
    ("openssl-sys", &[], &["libssl3"]),
    ("pq-sys", &[], &["libpq5"]),
    ("mysqlclient-sys", &[], &["libmariadb3"]),
    ("libsqlite3-sys", &[], &["libsqlite3-0"]),
    ("curl-sys", &[], &["libcurl4"]),
    ("clang-sys", &["libclang-dev"], &[]),
    ("cmake", &["cmake"], &[]),
    ("prost-build", &["protobuf-compiler", "libprotobuf-dev"], &[]),
];

pub(super) fn detect(input: DetectInput<'_>, report: &mut Report) -> Result<Recipe, ProjectError> {
    let (tree, steps) = (input.tree, input.steps());
    let workspace = Workspace::read(tree)?;
    let main = select_program(input, &workspace, report)?;
    let framework = select_framework(input, &workspace, &main, report)?;
    let (tag, toolchain) = choose_version(tree, report);
    let summary = format!("Cargo.toml, Rust {tag}, program {}", main.name);
    if !tree.has_file("Cargo.lock") {
        report.warn(
            "there is no Cargo.lock: each build uses the newest matching crates; add Cargo.lock for reproducible builds",
        );
    }
    let (build_packages, run_packages) =
        compiled::system_packages(&LIBRARIES, |name| workspace.builds(name), report);
    let mut sources = compiled::source_files(tree, ".rs");
    sources.extend(tree.uploaded_files(&["config/production.yaml"]));
    let runtime = Runtime {
        input,
        programs: &workspace.programs,
        main: &main,
        sources: &sources,
        path: "/usr/local/bin/app",
        start: framework.map_or("app", |row| row.start),
        user: USER_ID,
        variables: framework.map(|row| row.variables.to_vec()).unwrap_or_default(),
        port_variable: framework.and_then(|row| row.port_variable),
        packages: Some(run_packages),
    };

    let mut out = DockerfileWriter::new(&summary, input);
    out.from(&format!("rust:{tag}-{DEBIAN_RELEASE}"), Some("build"))
        .install_packages(&build_packages)
        .env(toolchain.as_deref().map(|version| ("RUSTUP_TOOLCHAIN", version)).as_slice())
        .line("WORKDIR /src")
        .line("COPY . .");
    let frontend = FrontendBuild::detect(input, &sources, report)?;
    if let Some(frontend) = &frontend {
        frontend.add_steps(&mut out);
    }
    if workspace.has_package("sqlx") && !out.has_arg_or_secret("DATABASE_URL") {
        configure_sqlx(&mut out, tree, &sources, report);
    }
    if let Some(command) = report.choose_step("install", steps.install.as_deref(), None) {
        out.step_with_caches(&CACHES[..2], command);
    }
    add_build(&mut out, &runtime, report);
    runtime.write(&mut out, &["*.rs"], report)?;
    Ok(Recipe {
        dockerfile: out.finish(),
        summary,
        excludes: workspace
            .output_dirs()
            .chain(frontend.map(|_| FrontendBuild::EXCLUDE.to_owned()))
            .collect(),
    })
}

/// Returns the names of the dependencies, and of their enabled features, such as `sqlx/postgres`.
pub(super) fn package_names(tree: &Tree) -> Vec<String> {
    Workspace::read(tree).map(|workspace| Vec::from_iter(workspace.dependencies)).unwrap_or_default()
}

fn select_program(
    input: DetectInput<'_>,
    workspace: &Workspace<'_>,
    report: &mut Report,
) -> Result<Program, ProjectError> {
    let programs = &workspace.programs;
    match compiled::select_program(input, programs, workspace.default_program(), report)? {
        Some(program) => Ok(program.clone()),
        None if programs.is_empty() => Err(ProjectError::new("this Rust project has no binary target")
            .help("looked for: src/main.rs, src/bin, and [[bin]] in Cargo.toml")
            .help("or add a Dockerfile")),
        None => Err(compiled::several_programs_error("Rust", programs)
            .help("or set default-run = \"NAME\" in [package] of Cargo.toml")),
    }
}

fn select_framework(
    input: DetectInput<'_>,
    workspace: &Workspace<'_>,
    main: &Program,
    report: &mut Report,
) -> Result<Option<&'static Framework>, ProjectError> {
    // A project can have an ordinary server beside its program for Shuttle.
    let files = [format!("src/bin/{}.rs", main.name), "src/main.rs".to_owned()];
    let source =
        files.iter().map(|path| input.tree.text(&join(&main.directory, path))).find(|text| !text.is_empty());
    let uses_shuttle = source.is_some_and(|text| text.contains("#[shuttle_runtime::main"));
    let mut rows = FRAMEWORKS.iter().filter(|row| row.name != "Shuttle" || uses_shuttle);
    let found = rows.find_map(|row| Some((row, evidence(row.signs, workspace)?)));
    let Some((row, reason)) = found else { return Ok(None) };
    if let Some(advice) = row.refusal.filter(|_| input.steps().command.is_none()) {
        let message =
            format!("`cargo build` does not produce a server for a {} project ({reason})", row.name);
        return Err(ProjectError::new(message).help(advice));
    }
    report.decide("framework", row.name, reason);
    Ok(Some(row))
}

/// Returns the image's tag, and the toolchain that rustup must be told to install, if any.
fn choose_version(tree: &Tree, report: &mut Report) -> (String, Option<String>) {
    // The legacy `rust-toolchain` file contains either a channel name or TOML.
    let in_toml = |file| {
        let table: Table = tree.text(file).parse().ok()?;
        Some((table.get("toolchain")?.get("channel")?.as_str()?.to_owned(), file))
    };
    let declared = ["rust-toolchain.toml", "rust-toolchain"].into_iter().find_map(in_toml);
    let Some((channel, file)) = declared.or_else(|| version::declared(tree, &["rust-toolchain"], &["rust"]))
    else {
        report.decide(
            "runtime",
            "the latest stable Rust",
            "the default, because the project names no version",
        );
        return (DEFAULT_VERSION.to_owned(), None);
    };
    report.decide("runtime", format!("Rust {}", channel.escape_debug()), file);
    let version = parse_exact_version(&channel);
    let minor = version.and_then(|version| version.split('.').nth(1)?.parse::<u32>().ok());
    match version {
        Some(version) if minor.is_none_or(|minor| minor >= FIRST_IMAGE_MINOR) => (version.to_owned(), None),
        // rustup reads its own files.
        _ => (DEFAULT_VERSION.to_owned(), version.filter(|_| !file.starts_with("rust-")).map(str::to_owned)),
    }
}

/// Makes sqlx's macros check queries against their saved descriptions, because the build has no database.
fn configure_sqlx(out: &mut DockerfileWriter, tree: &Tree, sources: &[&str], report: &mut Report) {
    let macros = ["query!(", "query_as!(", "query_scalar!(", "query_file!(", "query_file_as!("];
    if let Some(path) = sources.iter().find(|path| macros.iter().any(|name| tree.text(path).contains(name)))
        && !tree.is_uploaded(".env")
    {
        out.env(&[("SQLX_OFFLINE", "true")]);
        let reason = format!("{path} has checked queries; commit what `cargo sqlx prepare` writes");
        report.decide("sqlx", "offline", reason);
    }
}

/// Adds the build step. It also copies the programs, because `target` is a cache that later steps do not see.
fn add_build(out: &mut DockerfileWriter, runtime: &Runtime<'_>, report: &mut Report) {
    let (steps, extras) = (runtime.input.steps(), runtime.extra_programs());
    let locked_flag = if runtime.input.tree.is_uploaded("Cargo.lock") { " --locked" } else { "" };
    let targets = std::iter::once(&runtime.main).chain(&extras);
    let targets: Vec<String> =
        targets.map(|program| format!("-p {} --bin {}", program.package, program.name)).collect();
    let detected =
        (format!("cargo build --release{locked_flag} {}", targets.join(" ")), "Cargo.toml".to_owned());
    let Some(build) = report.choose_step("build", steps.command.as_deref(), Some(detected)) else {
        let output = steps.output.as_deref().unwrap_or(&runtime.main.name);
        out.line(format!("RUN mkdir -p /out && cp {output} /out/app"));
        return;
    };
    let default_output = format!("target/release/{}", runtime.main.name);
    let (build, output) = match steps.command {
        Some(_) => (format!("sh -ec '{}'", build.replace('\'', "'\\''")), steps.output.as_ref()),
        None => (build, None),
    };
    let mut commands = vec![
        TOUCH_SOURCES.to_owned(),
        build,
        format!("mkdir -p /out/bin && cp {} /out/app", output.unwrap_or(&default_output)),
    ];
    commands.extend(extras.iter().map(|program| format!("cp target/release/{} /out/bin", program.name)));
    out.step_with_caches(&CACHES, commands.join(" && "));
}
