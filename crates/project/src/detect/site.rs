//! Serves static sites with nginx, with or without a build step.

mod generators;
#[cfg(test)]
mod tests;

use super::nginx::{self, DOCUMENT_ROOT, Fallback, HashDetection, Server};
use super::writer::DockerfileWriter;
use super::{DetectInput, PORT, ProjectError, Recipe, Report};

pub(super) use generators::{has_generator, is_generated_site};

/// An nginx image that runs unprivileged and finishes in-flight requests on shutdown.
const NGINX_IMAGE: &str = "nginxinc/nginx-unprivileged:stable-alpine";
const CONFIG_DIR: &str = "/etc/nginx/conf.d";
/// The image in which `[build] command` builds a site that uses no known tool.
const TOOLS_IMAGE: &str = "debian:trixie-slim";
/// Lists the directories that contain a start page, shallowest first.
const LIST_PAGES: &str =
    "find . -name node_modules -prune -o -name index.html -printf '%d %h\\n' | sort -n | cut -d ' ' -f 2-";

pub(super) fn detect(input: DetectInput<'_>, report: &mut Report) -> Result<Recipe, ProjectError> {
    let steps = input.steps();
    // A start page at the top is the output of a generator that ran elsewhere.
    if let Some(generator) = generators::find(input.tree).filter(|_| !input.tree.has_file("index.html")) {
        return generators::detect(generator, input, report);
    }
    if steps.install.is_some() || steps.command.is_some() {
        return Ok(custom_site(input, report));
    }
    if !steps.packages.is_empty() {
        return Err(ProjectError::new(
            "`packages` in [build] has no effect, because this site has no build step",
        )
        .help("remove `packages`, or add the `command` that uses them"));
    }
    let directories = steps.output.as_deref().map_or(vec![".", "public"], |directory| vec![directory]);
    let has_page =
        |directory: &&str| input.tree.has_file(format!("{directory}/index.html").trim_start_matches("./"));
    // The tree omits directories such as `dist`, so a configured one is not checked here.
    let Some(directory) = directories.iter().copied().find(has_page).or(steps.output.as_deref()) else {
        return Err(ProjectError::new("a static site needs an index.html in its root directory").help(
            "deploy the directory that contains index.html, or name it with `output = \"…\"` in [build]",
        ));
    };
    report.decide("start", format!("nginx serves {directory}"), "index.html");
    let summary = "index.html, static site".to_owned();
    let mut out = DockerfileWriter::new(&summary, input);
    let port = input.port().unwrap_or(PORT);
    let server =
        Server { port, hash_detection: HashDetection::ByName, fallback: Fallback::NotFound, base_path: None };
    let config_command = nginx::print_config_command(server, &[]);
    add_server_stage(&mut out)
        .line(format!("RUN mkdir -p {CONFIG_DIR} && {config_command} > {CONFIG_DIR}/default.conf"))
        .line(format!("COPY {directory} {DOCUMENT_ROOT}"))
        .line(format!("EXPOSE {port}"));
    // Every uploaded file is served publicly, so exclude dotfiles and `temps.toml`.
    let mut excludes = vec!["**/.*".to_owned()];
    if directory != "." && directory.split('/').any(|name| name.starts_with('.')) {
        excludes.extend([format!("!{directory}"), format!("{directory}/**/.*")]);
    }
    excludes.extend([
        "!.well-known".to_owned(),
        format!("!{directory}/.well-known"),
        "temps.toml".to_owned(),
    ]);
    Ok(Recipe { summary, dockerfile: out.finish(), excludes })
}

/// Starts the nginx stage without the image's welcome page, which would make a site without a start page look healthy.
fn add_server_stage(out: &mut DockerfileWriter) -> &mut DockerfileWriter {
    out.from(NGINX_IMAGE, None)
        .line("USER root")
        .line(format!("RUN rm -f {DOCUMENT_ROOT}/*.html"))
        .line("USER 101")
}

/// Builds a site with the commands in `[build]`.
fn custom_site(input: DetectInput<'_>, report: &mut Report) -> Recipe {
    let (steps, summary) = (input.steps(), "temps.toml, static site".to_owned());
    let mut out = DockerfileWriter::new(&summary, input);
    out.from(TOOLS_IMAGE, Some("build")).install_packages(&[]).line("WORKDIR /app").line("COPY . .");
    let install = report.choose_step("install", steps.install.as_deref(), None);
    let build = report.choose_step("build", steps.command.as_deref(), None);
    let site = BuiltSite::new(".", input);
    report.decide("start", format!("nginx serves {}", site.directory), "[build] in temps.toml");
    site.add_build_and_serve(&mut out, "", input, report, |out| {
        for command in install.iter().chain(&build) {
            out.step(command);
        }
    });
    Recipe { summary, dockerfile: out.finish(), excludes: Vec::new() }
}

/// The static files that a build stage produces in `/app`.
pub(super) struct BuiltSite<'a> {
    /// Where the files are expected. Needs no quotes.
    pub(super) directory: &'a str,
    /// If not, and the build writes its start page elsewhere, that directory is served.
    pub(super) is_certain: bool,
    /// A path such as `/docs` that the site's links start with.
    pub(super) base_path: Option<String>,
    pub(super) hash_detection: HashDetection,
}

impl<'a> BuiltSite<'a> {
    /// Describes a site in `[build] output`, or else in a tool's `default` directory.
    pub(super) fn new(default: &'a str, input: DetectInput<'a>) -> Self {
        let configured = input.steps().output.as_deref();
        Self {
            directory: configured.unwrap_or(default),
            is_certain: configured.is_some(),
            base_path: None,
            hash_detection: HashDetection::ByName,
        }
    }

    /// Adds the steps of `add_build` to the current stage, which must be named `build`, and then the stage that
    /// serves the result. `project` is the subdirectory of `/app` that holds the site's source, or empty.
    pub(super) fn add_build_and_serve(
        &self,
        out: &mut DockerfileWriter,
        project: &str,
        input: DetectInput<'_>,
        report: &mut Report,
        add_build: impl FnOnce(&mut DockerfileWriter),
    ) {
        if let Some(base) = &self.base_path {
            report.warn(format!(
                "this site is built for the path {base}/, so it is served there as well as at /; if its pages are empty at /, \
                 remove the base path from its configuration"
            ));
        }
        let enter = if project.is_empty() { String::new() } else { format!("cd {project} && ") };
        if !self.is_certain {
            out.line(format!("RUN {enter}{LIST_PAGES} > /pages"));
        }
        add_build(out);
        let port = input.port().unwrap_or(PORT);
        let server = Server {
            port,
            hash_detection: self.hash_detection,
            fallback: Fallback::Index,
            base_path: self.base_path.as_deref(),
        };
        let copied_dirs: Vec<&str> =
            ["public", "static"].into_iter().filter(|name| *name != self.directory).collect();
        out.line(format!("RUN {enter}{}", self.collect_command()))
            .line(format!("RUN {enter}{} > /site.conf", nginx::print_config_command(server, &copied_dirs)))
            // Fall back to `index.html` for unknown paths, unless the build produced a `404.html`.
            .line("RUN [ ! -f /site/404.html ] || sed -i 's, @route;, =404;,' /site.conf");
        add_server_stage(out)
            .line(format!("COPY --from=build /site.conf {CONFIG_DIR}/default.conf"))
            .line(format!("COPY --from=build /site {DOCUMENT_ROOT}"))
            .line(format!("EXPOSE {port}"));
    }

    /// Returns the command that moves the site to `/site`.
    fn collect_command(&self) -> String {
        let directory = self.directory;
        let mut steps = vec![format!("site={directory}")];
        if !self.is_certain {
            let is_missing = if directory == "." { "" } else { "[ -d $site ] || " };
            steps.push(format!(
                "{is_missing}{{ built=$({LIST_PAGES} | grep -vxF -e . -f /pages | head -n 1); site=${{built:-$site}}; }}"
            ));
        }
        steps.push(
            "[ -d \"$site\" ] || { echo \"The build wrote no directory $site. Set output under [build] in temps.toml.\"; exit 1; }"
                .to_owned(),
        );
        // These are the names that Angular and SvelteKit give to the page for all routes.
        steps.push("for page in index.csr.html 200.html; do [ -f \"$site/index.html\" ] || [ ! -f \"$site/$page\" ] || cp \"$site/$page\" \"$site/index.html\"; done".to_owned());
        if directory == "." {
            // A project that is served as a whole keeps its settings private, and its packages unless its pages
            // load them.
            steps.push(
                "[ \"$site\" != . ] || { grep -qs node_modules/ *.html || rm -rf node_modules; \
                 rm -f package.json package-lock.json *.lock pnpm-*.yaml temps.toml .npmrc .yarnrc* .env*; }"
                    .to_owned(),
            );
        }
        steps.push("echo \"Serving $site\" && mkdir /site && cp -R \"$site/.\" /site".to_owned());
        steps.join("; ")
    }
}
