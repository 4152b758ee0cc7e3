//! What the compiled languages share: choosing a program, and the image that runs it beside the project's files.

mod frontend;
mod listen;

use std::collections::BTreeSet;

use super::writer::{DockerfileWriter, is_safe_path, split_args};
use super::{DetectInput, PORT, ProjectError, Report, Tree, procfile};

pub(super) use frontend::{FrontendBuild, output_user};

/// The Debian release that builds and runs programs which link to C libraries.
pub(super) const DEBIAN_RELEASE: &str = "bookworm";
/// Names that projects with several programs give to their server, in order of preference.
const SERVER_NAMES: [&str; 5] = ["server", "web", "api", "app", "backend"];
/// Maximum number of source files that are read.
const MAX_SOURCES: usize = 2000;
/// Maximum number of programs that are examined, both in a project and in its commands.
pub(super) const MAX_PROGRAMS: usize = 1000;
/// Maximum number of string literals that are examined.
const MAX_LITERALS: usize = 50_000;
/// Names of the files that only a build reads, in any language. Most of them can hold credentials.
const BUILD_FILES: [&str; 5] = ["node_modules", ".npmrc", ".yarnrc.yml", ".netrc", ".cargo"];
const NON_PRODUCTION_DIRS: [&str; 9] =
    ["vendor", "testdata", "test", "tests", "example", "examples", "_examples", "benches", "buildSrc"];

/// A dependency that links to a system library, and the Debian packages for building and for running.
pub(super) type Library = (&'static str, &'static [&'static str], &'static [&'static str]);

/// Returns the Debian packages that the project's dependencies need for building and for running.
pub(super) fn system_packages(
    libraries: &[Library],
    is_used: impl Fn(&str) -> bool,
    report: &mut Report,
) -> (Vec<&'static str>, Vec<&'static str>) {
    let (mut for_build, mut for_run) = (Vec::new(), Vec::new());
    for (name, build, run) in libraries.iter().filter(|(name, ..)| is_used(name)) {
        report.decide("libraries", [*build, *run].concat().join(", "), format!("package {name}"));
        for_build.extend(*build);
        for_run.extend(*run);
    }
    (for_build, for_run)
}

/// Fails if the build would not get the project's manifest.
pub(super) fn require_uploaded(tree: &Tree, manifest: &str) -> Result<(), ProjectError> {
    if tree.is_uploaded(manifest) {
        return Ok(());
    }
    Err(ProjectError::new(format!("{manifest} is excluded from the upload, so the project cannot be built"))
        .help("remove the pattern that matches it, such as `*`, from .dockerignore or .tempsignore")
        .help("Temps builds from the sources; a .dockerignore that includes only build output, as Quarkus's does, can be deleted"))
}

/// Splits a path into its directory, which is empty for the root, and its last component.
pub(crate) fn split_path(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

pub(super) fn join(directory: &str, name: &str) -> String {
    if directory.is_empty() { name.to_owned() } else { format!("{directory}/{name}") }
}

/// Returns whether a path is outside the directories of tests, examples and vendored code. A directory in
/// `cmd` is a program, whatever its name.
pub(super) fn is_production(path: &str) -> bool {
    let mut parts = path.split('/').skip(if path.starts_with("cmd/") { 2 } else { 0 });
    !parts.any(|part| NON_PRODUCTION_DIRS.contains(&part))
}

/// Returns the source files with this extension that can be part of the deployed program.
pub(super) fn source_files<'a>(tree: &'a Tree, extension: &str) -> Vec<&'a str> {
    let is_source = |path: &&str| path.ends_with(extension) && !path.ends_with("_test.go");
    let mut paths: Vec<&str> = tree.paths().filter(is_source).filter(|path| is_production(path)).collect();
    paths.sort_by_key(|path| path.matches('/').count());
    paths.truncate(MAX_SOURCES);
    paths
}

/// Returns the Procfile's web command and the commands in `temps.toml`.
pub(super) fn commands(input: DetectInput<'_>) -> impl Iterator<Item = &str> {
    procfile::web_command(input.tree).into_iter().chain(input.commands())
}

/// Returns the programs that a command line starts, as it spells them.
fn started_programs(line: &str) -> impl Iterator<Item = &str> {
    let is_program = |word: &&str| !word.contains('=') && !matches!(*word, "exec" | "env");
    line.split([';', '&', '|']).filter_map(move |command| command.split_whitespace().find(is_program))
}

/// A program that the project can build.
#[derive(Clone, Debug)]
pub(super) struct Program {
    pub(super) name: String,
    /// The package that the compiler is asked to build.
    pub(super) package: String,
    /// The package's directory. Empty for the root.
    pub(super) directory: String,
}

/// Chooses the program that serves HTTP. `preferred` is the language's own default, with its reason. Returns
/// `None` if there are several and nothing tells them apart.
pub(super) fn select_program<'a>(
    input: DetectInput<'_>,
    programs: &'a [Program],
    preferred: Option<(&'a Program, &str)>,
    report: &mut Report,
) -> Result<Option<&'a Program>, ProjectError> {
    let named = |path: &str| {
        let name = split_path(path).1;
        let by_name = || programs.iter().find(|program| program.name == name);
        programs.iter().find(|program| program.directory == path).or_else(by_name)
    };
    let by_output = input.steps().output.as_deref().map(|output| named(output).ok_or(output));
    if let (Some(Err(output)), None) = (by_output, &input.steps().command) {
        return Err(ProjectError::new(format!(
            "`output` in [build] names no program of this project: {output}"
        ))
        .help(format!("its programs are: {}", program_names(programs)))
        .help("or set `command` in [build] to a command that writes this file"));
    }
    let web = input.file.spec.processes.values().filter(|process| process.http);
    let web_commands = web.map(|process| process.command.as_str()).chain(procfile::web_command(input.tree));
    // `app` is the chosen program itself.
    let started = web_commands.flat_map(started_programs).filter(|word| !matches!(*word, "app" | "/app"));
    let choice = (by_output.and_then(Result::ok).map(|program| (program, "[build] in temps.toml")))
        .or(preferred)
        .or_else(|| programs.first().filter(|_| programs.len() == 1).map(|only| (only, "the only program")))
        .or_else(|| Some((started.take(MAX_PROGRAMS).filter_map(named).last()?, "the web command")))
        .or_else(|| Some((SERVER_NAMES.into_iter().find_map(named)?, "its name")));
    if let Some((program, reason)) = choice {
        report.decide("program", &program.name, reason);
    }
    Ok(choice.map(|(program, _)| program))
}

pub(super) fn program_names(programs: &[Program]) -> String {
    programs.iter().map(|program| program.name.as_str()).collect::<Vec<_>>().join(", ")
}

pub(super) fn several_programs_error(language: &str, programs: &[Program]) -> ProjectError {
    let example = programs.first().map_or("NAME", |program| &program.name);
    ProjectError::new(format!("this {language} project has several programs: {}", program_names(programs)))
        .help(format!("choose one with `output = \"{example}\"` under [build] in temps.toml"))
}

/// The last stage of a Go or Rust image. The build stage puts the main program at `/out/app`, the
/// [`extra_programs`](Self::extra_programs) into `/out/bin`, and leaves the project's files in `/src`.
pub(super) struct Runtime<'a> {
    pub(super) input: DetectInput<'a>,
    pub(super) programs: &'a [Program],
    pub(super) main: &'a Program,
    pub(super) sources: &'a [&'a str],
    /// The main program's path in the image.
    pub(super) path: &'static str,
    /// The default start command.
    pub(super) start: &'a str,
    pub(super) user: u32,
    pub(super) variables: Vec<(&'static str, &'static str)>,
    /// The environment variable from which the framework reads its port. `None` if it reads `PORT`.
    pub(super) port_variable: Option<&'static str>,
    /// The Debian packages that the program needs at run time. `None` if it can run in a `scratch` image.
    pub(super) packages: Option<Vec<&'static str>>,
}

impl Runtime<'_> {
    /// Returns the project's programs that commands start, with the word that names each.
    fn named_programs(&self) -> impl Iterator<Item = (&str, &Program)> {
        let words: BTreeSet<&str> =
            commands(self.input).flat_map(started_programs).take(MAX_PROGRAMS).collect();
        let is_usable = |word: &&str| {
            let is_directory =
                word.contains('/') && self.input.tree.has_directory(word.trim_start_matches("./"));
            word.len() < 200
                && is_safe_path(word)
                && !word.starts_with('/')
                && !word.contains("..")
                && *word != "app"
                && !is_directory
        };
        words.into_iter().filter(is_usable).take(100).filter_map(|word| {
            let mut programs = std::iter::once(self.main).chain(self.programs);
            let name = split_path(word).1;
            Some((word, programs.find(|program| program.name == name)?))
        })
    }

    /// Returns the other programs that commands start, such as a worker.
    pub(super) fn extra_programs(&self) -> Vec<&Program> {
        let mut programs: Vec<&Program> = self.named_programs().map(|(_, program)| program).collect();
        let is_built = self.input.steps().command.is_none();
        programs.retain(|program| is_built && program.name != self.main.name && program.name != "app");
        programs.sort_by_key(|program| &program.name);
        programs.dedup_by_key(|program| &program.name);
        programs
    }

    /// Ends the build stage and adds the last one. `unneeded` are the names of files that only the build reads.
    pub(super) fn write(
        &self,
        out: &mut DockerfileWriter,
        unneeded: &[&str],
        report: &mut Report,
    ) -> Result<(), ProjectError> {
        let start = self.start_command(report);
        let directory = self.working_directory(report);
        let reads_dotenv = self.sources.iter().any(|path| self.input.tree.text(path).contains("\".env."));
        let dotenv = (!reads_dotenv).then_some(".env.*");
        let names: Vec<String> =
            BUILD_FILES.iter().chain(unneeded).chain(&dotenv).map(|name| format!("-name '{name}'")).collect();
        let mut script = vec![
            format!("find . \\( {} \\) -prune -exec rm -rf {{}} +", names.join(" -o ")),
            format!("mkdir -p /out/empty /out/bin {directory} && cd {directory}"),
        ];
        script.extend(self.link_commands());
        out.line(format!("RUN {}", script.join(" && ")));

        let (user, words) = (self.user, split_args(start));
        let needs_shell = words.is_none() || self.input.commands().any(|line| split_args(line).is_none());
        let is_bare = self.packages.is_none() && self.input.steps().packages.is_empty() && !needs_shell;
        if is_bare {
            out.from("scratch", None)
                .line("# There is no shell here: a command of a process can only name a program.");
        } else {
            out.from(&format!("debian:{DEBIAN_RELEASE}-slim"), None)
                .install_packages(self.packages.as_deref().unwrap_or_default());
        }
        out.line("COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt")
            .line(format!("COPY --from=build --chown={user}:{user} /src /src"));
        if is_bare {
            out.create_dirs_by_copy(user);
        } else {
            out.create_dirs(&user.to_string(), "");
        }
        if self.named_programs().next().is_some() {
            out.line("COPY --from=build /out/bin /usr/local/bin");
        }
        let has_own_command = start != self.start || self.input.web_command().is_some();
        if let Some(name) = self.port_variable.filter(|_| has_own_command) {
            out.export_port_as(&[name]);
        }
        let has_arguments = start.contains(' ') || self.input.has_commands();
        let port = listen::port(self.input, self.sources, has_arguments, report)?;
        out.line(format!("COPY --from=build /out/app {}", self.path))
            .line(format!("WORKDIR {directory}"))
            .env(&[&[("PORT", PORT.to_string().as_str()), ("HOME", "/tmp")], &self.variables[..]].concat())
            .line(format!("USER {user}:{user}"))
            .line(format!("EXPOSE {port}"));
        match words {
            Some(words) => out.command(&words),
            None => out.shell_command(start),
        };
        Ok(())
    }

    fn start_command(&self, report: &mut Report) -> &str {
        if self.input.has_commands() {
            return self.start;
        }
        let (extra_programs, named_programs) = (self.extra_programs(), Vec::from_iter(self.named_programs()));
        let is_in_image = |word: &str| {
            let is_built = |program: &Program| {
                program.name == self.main.name
                    || extra_programs.iter().any(|extra| extra.name == program.name)
            };
            word == self.path
                || named_programs.iter().any(|(name, program)| *name == word && is_built(program))
        };
        let line = procfile::web_command(self.input.tree);
        if let Some(line) = line.filter(|line| started_programs(line).take(20).all(is_in_image)) {
            report.decide("start", line, "`web` in Procfile");
            return line;
        }
        if line.is_some() {
            report.warn(format!(
                "the Procfile's `web` entry is not used, because it starts something other than this project's \
                 programs; starting `{}` instead",
                self.start
            ));
        }
        report.decide("start", self.start, format!("the program {}", self.main.name));
        self.start
    }

    /// Returns the directory from which most of the relative paths in the source lead to files.
    fn working_directory(&self, report: &mut Report) -> String {
        let tree = self.input.tree;
        let literals = self.sources.iter().flat_map(|path| tree.text(path).split('"').skip(1).step_by(2));
        let paths: BTreeSet<&str> = literals
            .take(MAX_LITERALS)
            .filter_map(|text| Some(text.trim_start_matches("./").split('*').next()?.trim_end_matches('/')))
            .filter(|path| path.len() < 200 && is_safe_path(path))
            .collect();
        let count_files = |directory: &&str| {
            let paths = paths.iter().map(|path| join(directory, path));
            let paths = paths.filter(|path| *path != self.main.directory);
            paths.filter(|path| tree.has_file(path) || tree.has_directory(path)).count()
        };
        let own = self.main.directory.as_str();
        // The last of equal candidates wins.
        let candidates = std::iter::once(own).chain(own.rmatch_indices('/').map(|(index, _)| &own[..index]));
        match candidates.chain([""]).max_by_key(count_files).unwrap_or_default() {
            "" => "/src".to_owned(),
            directory => {
                report.decide("working directory", directory, "the source names files relative to it");
                format!("/src/{directory}")
            }
        }
    }

    /// Returns commands that link relative paths to the programs, and to the volumes, so that `data/x` is in
    /// the volume `/data`.
    fn link_commands(&self) -> BTreeSet<String> {
        let replace = |target: &str, path: &str| format!("rm -rf {path} && ln -s {target} {path}");
        let mut links = BTreeSet::from(["{ [ -e tmp ] || ln -sf /tmp tmp; }".to_owned()]);
        for volume in self.input.file.spec.volumes.values().filter(|path| is_safe_path(path)) {
            let top = volume.split('/').find(|part| !part.is_empty());
            let top = top.filter(|name| *name != "src" && !name.starts_with(['.', '-']));
            links.extend(top.map(|name| replace(&format!("/{name}"), name)));
        }
        if commands(self.input).flat_map(started_programs).any(|word| word == "./app") {
            links.insert(replace(self.path, "app"));
        }
        for (word, program) in self.named_programs() {
            let installed = format!("/usr/local/bin/{}", program.name);
            let target = if program.name == self.main.name { self.path } else { &installed };
            links.insert(match split_path(word) {
                ("", name) if program.name == self.main.name => replace(target, &format!("/out/bin/{name}")),
                ("", _) => continue,
                (parent, _) => format!("mkdir -p {parent} && {}", replace(target, word)),
            });
        }
        links
    }
}
