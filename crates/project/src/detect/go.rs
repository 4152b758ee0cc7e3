//! Go: builds a static binary for a `scratch` image, or a binary for a Debian image if it needs libraries or a
//! shell.

mod modules;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use super::compiled::{self, DEBIAN_RELEASE, FrontendBuild, Library, Program, Runtime};
use super::writer::DockerfileWriter;
use super::{DetectInput, ProjectError, Recipe, Report, Tree};
use modules::Modules;

/// A framework's name, its module, and the variables that put it into production mode.
type Framework = (&'static str, &'static str, &'static [(&'static str, &'static str)]);

const FRAMEWORKS: [Framework; 5] = [
    ("Gin", "github.com/gin-gonic/gin", &[("GIN_MODE", "release")]),
    ("Buffalo", "github.com/gobuffalo/buffalo", &[("GO_ENV", "production"), ("ADDR", "0.0.0.0")]),
    ("Echo", "github.com/labstack/echo", &[]),
    ("Fiber", "github.com/gofiber/fiber", &[]),
    ("chi", "github.com/go-chi/chi", &[]),
];
/// Modules that bundle C code. Without a C compiler they still build, but fail at run time.
const CGO_MODULES: [&str; 10] = [
    "github.com/mattn/go-sqlite3",
    "github.com/mutecomm/go-sqlcipher",
    "github.com/marcboeker/go-duckdb",
    "github.com/duckdb/duckdb-go",
    "github.com/tursodatabase/go-libsql",
    "github.com/confluentinc/confluent-kafka-go",
    "github.com/chai2010/webp",
    "github.com/DataDog/zstd",
    "github.com/tree-sitter/go-tree-sitter",
    "github.com/linxGnu/grocksdb",
];
const LIBRARIES: [Library; 4] = [
    ("github.com/davidbyttow/govips", &["libvips-dev"], &["libvips42"]),
    ("github.com/h2non/bimg", &["libvips-dev"], &["libvips42"]),
    ("github.com/pebbe/zmq4", &["libzmq3-dev"], &["libzmq5"]),
    ("github.com/otiai10/gosseract", &["libtesseract-dev", "libleptonica-dev"], &["tesseract-ocr"]),
];
const TEMPL_MODULE: &str = "github.com/a-h/templ";
const CACHES: [&str; 2] = ["/go/pkg/mod", "/root/.cache/go-build"];
/// Numeric user ID, because the image has no `/etc/passwd`.
const USER_ID: u32 = 65_532;

pub(super) fn detect(input: DetectInput<'_>, report: &mut Report) -> Result<Recipe, ProjectError> {
    let (tree, steps) = (input.tree, input.steps());
    let modules = Modules::read(tree)?;
    let mut sources = compiled::source_files(tree, ".go");
    let programs = modules.programs(&sources);
    let main = select_program(input, &modules, &programs, report)?;
    let others: BTreeSet<&str> = programs.iter().map(|other| &*other.directory).collect();
    sources.retain(|path| {
        let directory = compiled::split_path(path).0;
        directory == main.directory || !others.contains(directory)
    });
    let framework = FRAMEWORKS.iter().find(|(_, module, _)| modules.requires(module));
    if let Some((name, module, _)) = framework {
        report.decide("framework", *name, format!("package {module}"));
    }
    let (build_packages, run_packages) =
        compiled::system_packages(&LIBRARIES, |name| modules.requires(name), report);
    let cgo_cause = cgo_cause(input, &modules);
    // The user's own command may link to the C library.
    let needs_debian = cgo_cause.is_some() || steps.command.is_some() || !steps.packages.is_empty();
    let version = modules.choose_version(needs_debian, report);
    let cgo_suffix = cgo_cause.map_or(String::new(), |cause| format!(", with C for {cause}"));
    let summary = format!("{}, Go {version}, package {}{cgo_suffix}", modules.manifest, main.package);
    let runtime = Runtime {
        input,
        programs: &programs,
        main: &main,
        sources: &sources,
        path: "/app",
        start: "/app",
        user: USER_ID,
        variables: framework.map(|row| row.2.to_vec()).unwrap_or_default(),
        port_variable: None,
        packages: needs_debian.then_some(run_packages),
    };

    let mut out = DockerfileWriter::new(&summary, input);
    let tag_suffix = if needs_debian { format!("-{DEBIAN_RELEASE}") } else { String::new() };
    out.from(&format!("golang:{version}{tag_suffix}"), Some("build"))
        .install_packages(&build_packages)
        .line("WORKDIR /src");
    // A node's copy of the image may be older than the patch release that `go.mod` asks for. Go then downloads
    // that release, unless it is set to `local`, as in the official images.
    if !out.has_arg_or_secret("GOTOOLCHAIN") {
        out.env(&[("GOTOOLCHAIN", "auto")]);
    }
    let frontend = FrontendBuild::detect(input, &sources, report)?;
    let download = modules.can_download_first().then(|| ("go mod download".to_owned(), "go.mod".to_owned()));
    let mut install = report.choose_step("install", steps.install.as_deref(), download);
    if let Some(command) = install.take_if(|_| steps.install.is_none()) {
        out.copy(&tree.uploaded_files(&["go.mod", "go.sum"]), "./").step_with_caches(&CACHES[..1], command);
    }
    out.line("COPY . .");
    if let Some(frontend) = &frontend {
        frontend.add_steps(&mut out);
    }
    let detected = (build_command(&runtime, &modules, cgo_cause.is_some()), modules.manifest.to_owned());
    let build = report.choose_step("build", steps.command.as_deref(), Some(detected));
    for command in install.into_iter().chain(build) {
        out.step_with_caches(&CACHES, command);
    }
    if let (Some(_), Some(output)) = (&steps.command, &steps.output) {
        out.line(format!("RUN mkdir -p /out && mv {output} /out/app"));
    }
    if tree.has_file("vendor/modules.txt") {
        out.line("RUN rm -rf vendor");
    }
    runtime.write(&mut out, &["*.go"], report)?;
    Ok(Recipe {
        dockerfile: out.finish(),
        summary,
        excludes: Vec::from_iter(frontend.map(|_| FrontendBuild::EXCLUDE.to_owned())),
    })
}

pub(super) fn package_names(tree: &Tree) -> Vec<String> {
    Modules::read(tree)
        .map(|modules| modules.direct_dependencies().map(str::to_owned).collect())
        .unwrap_or_default()
}

fn select_program(
    input: DetectInput<'_>,
    modules: &Modules<'_>,
    programs: &[Program],
    report: &mut Report,
) -> Result<Program, ProjectError> {
    match (&input.steps().command, &input.steps().output) {
        (Some(_), None) => {
            return Err(ProjectError::new("`command` in [build] needs `output` in a Go project")
                .help("set `output` to the program that the command writes, such as \"bin/server\""));
        }
        (Some(_), Some(output)) => {
            let name = compiled::split_path(output).1.to_owned();
            let same = programs.iter().find(|program| program.name == name).or(programs.first());
            let directory = same.map(|program| program.directory.clone()).unwrap_or_default();
            return Ok(Program { name, package: modules::package_path(&directory), directory });
        }
        (None, _) => {}
    }
    let in_root = programs.iter().find(|program| program.directory.is_empty());
    let in_cmd: Vec<&Program> =
        programs.iter().filter(|program| compiled::split_path(&program.directory).0 == "cmd").collect();
    let name = modules.name();
    let by_name = || {
        in_cmd
            .iter()
            .copied()
            .chain(programs)
            .find(|program| program.name == name || program.name == "server")
    };
    let preferred = match (in_root, &in_cmd[..]) {
        (Some(program), _) => Some((program, "the main package in the root directory")),
        (None, [only]) => Some((*only, "the only program in cmd")),
        (None, _) => by_name().map(|program| (program, "its name")),
    };
    if let Some((chosen, _)) = preferred.filter(|_| input.steps().output.is_none())
        && programs.iter().any(|program| program.name.strip_suffix('d') == Some(&chosen.name))
    {
        report.warn(format!(
            "the program {0} runs; if {0}d is the server, set `output = \"{0}d\"` in [build]",
            chosen.name
        ));
    }
    match compiled::select_program(input, programs, preferred, report)? {
        Some(program) => Ok(program.clone()),
        None if programs.is_empty() => {
            Err(ProjectError::new("cannot find the main package of this Go project")
                .help("looked for: a file with `package main`, outside tests and examples")
                .help("set `command` and `output` under [build] in temps.toml, or add a Dockerfile"))
        }
        None => Err(compiled::several_programs_error("Go", programs)),
    }
}

/// Returns a description of the dependency or source files that require cgo, if any.
fn cgo_cause(input: DetectInput<'_>, modules: &Modules<'_>) -> Option<&'static str> {
    let mut names = CGO_MODULES.into_iter().chain(LIBRARIES.map(|(name, ..)| name));
    let module = names.find(|name| modules.requires(name)).map(|name| compiled::split_path(name).1);
    let imports_c = |path: &&str| input.tree.text(path).lines().any(|line| line.trim() == "import \"C\"");
    module.or_else(|| {
        compiled::source_files(input.tree, ".go").iter().any(imports_c).then_some("its own files")
    })
}

fn build_command(runtime: &Runtime<'_>, modules: &Modules<'_>, needs_cgo: bool) -> String {
    let tree = runtime.input.tree;
    let templates = || tree.paths().filter_map(|path| path.strip_suffix(".templ"));
    let is_generated = |stem: &str| tree.has_file(&format!("{stem}_templ.go"));
    let generate = modules
        .required_version(TEMPL_MODULE)
        .filter(|_| templates().next().is_some() && !templates().any(is_generated))
        .map(|version| format!("go run {TEMPL_MODULE}/cmd/templ@v{version} generate"));
    let build = |program: &Program, path: &str| {
        format!(
            "CGO_ENABLED={} go build -trimpath -ldflags=\"-s -w\" -tags timetzdata -o {path} {}",
            u8::from(needs_cgo),
            program.package
        )
    };
    let extras = runtime.extra_programs().into_iter();
    let extras = extras.map(|program| build(program, &format!("/out/bin/{}", program.name)));
    generate
        .into_iter()
        .chain([build(runtime.main, "/out/app")])
        .chain(extras)
        .collect::<Vec<_>>()
        .join(" && ")
}
