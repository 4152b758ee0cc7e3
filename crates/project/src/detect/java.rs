//! Java and Kotlin: builds a self-contained application with Maven or Gradle.

mod frameworks;
mod jdk;
mod project;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use super::compiled::{self, FrontendBuild, join};
use super::layers::{APPLICATION_DIR, Dependencies};
use super::writer::{DockerfileWriter, is_safe_path};
use super::{DetectInput, PORT, ProjectError, Recipe, Report, no_start_command_error, procfile};
use crate::file::Language;
use frameworks::{Framework, Output};
use jdk::Jdk;
use project::{Project, Tool};

/// `grep` arguments that match the non-runnable archives produced by a build.
const EXCLUDED_ARCHIVES: &str = "-e '-sources.jar' -e '-javadoc.jar' -e '-plain.[jw]ar' -e '/original-'";
/// Each framework reads the port from a different variable.
const PORT_VARIABLES: [&str; 3] = ["SERVER_PORT", "QUARKUS_HTTP_PORT", "MICRONAUT_SERVER_PORT"];
/// Maven does not lock its repository, and Gradle's locks do not work across containers.
const CACHES: [&str; 2] = ["/root/.m2,sharing=locked", "/root/.gradle,sharing=locked"];
/// The directories of build output that a command can name.
const OUTPUT_DIRS: [&str; 4] = ["target/", "build/libs/", "build/install/", "build/quarkus-app/"];

pub(super) fn detect(input: DetectInput<'_>, report: &mut Report) -> Result<Recipe, ProjectError> {
    let (tree, steps) = (input.tree, input.steps());
    let project = Project::read(tree)?;
    let named_dirs = named_output_dirs(input);
    let (module, framework) = project.select_module(steps.output.as_ref().or(named_dirs.first()), report)?;
    let web_command = procfile::web_command(tree);
    if framework.is_none() && steps.output.is_none() && !input.has_commands() && named_dirs.is_empty() {
        return Err(no_start_command_error(
            Language::Java,
            "Spring Boot, Quarkus, Micronaut, Ktor, a jar with a main class, or Gradle's `application` plugin",
        ));
    }
    let jdk = Jdk::choose(&project, module, report);
    let summary = format!("{}, Java {}, {}", project.manifest, jdk.version, project.tool.name());

    let mut out = DockerfileWriter::new(&summary, input);
    let program = jdk.add_build_stage(&mut out, &project, report);
    out.line("WORKDIR /src").env(&[("GRADLE_USER_HOME", "/root/.gradle")]).line("COPY . .");
    if let Some(frontend) = FrontendBuild::detect(input, &[], report)? {
        frontend.add_steps(&mut out);
    }
    let arguments = build_arguments(project.tool, module, framework, &named_dirs);
    let detected = (format!("{program} {arguments}"), project.manifest.to_owned());
    let install = report.choose_step("install", steps.install.as_deref(), None);
    for command in
        install.into_iter().chain(report.choose_step("build", steps.command.as_deref(), Some(detected)))
    {
        out.step_with_caches(&CACHES, command);
    }
    let archive = steps.output.as_deref().filter(|path| path.ends_with(".jar") || path.ends_with(".war"));
    let output = framework.filter(|_| archive.is_none()).map_or(Output::Jar, |row| row.output);
    let mut collect = vec![match archive {
        Some(path) => format!("mkdir -p /out && cp {path} /out/app.jar"),
        None => collect_command(project.tool, module, output),
    }];
    collect.extend(named_dirs.iter().map(|path| {
        format!("{{ [ ! -d {path} ] || {{ mkdir -p /out/{path} && cp -r {path}. /out/{path}; }}; }}")
    }));
    out.line(format!("RUN {}", collect.join(" && ")));
    if output == Output::Quarkus {
        Dependencies::QUARKUS.add_separation(&mut out, "/out");
    }

    out.from(&format!("eclipse-temurin:{}-jre", jdk.version), None)
        .install_packages(&[])
        .env(&[("PORT", &PORT.to_string()), ("JAVA_TOOL_OPTIONS", "-XX:MaxRAMPercentage=75")])
        .create_user()
        .line("WORKDIR /app")
        .line("COPY --from=build /out ./");
    if output == Output::Quarkus {
        out.line(format!("COPY --from=build {APPLICATION_DIR} ./"));
    }
    if input.web_command().or(web_command).is_some() {
        out.export_port_as(&PORT_VARIABLES);
    }
    out.line("USER app").expose_port();
    let default = if output == Output::Distribution { "bin/run" } else { "java -jar app.jar" };
    if !input.has_commands() {
        let reason = if web_command.is_some() { "`web` in Procfile" } else { "the build's output" };
        report.decide("start", web_command.unwrap_or(default), reason);
    }
    let variables = PORT_VARIABLES.map(|name| format!("{name}=$PORT")).join(" ");
    out.shell_command(web_command.unwrap_or(&format!("{variables} {default}")));
    Ok(Recipe { dockerfile: out.finish(), summary, excludes: project.excludes() })
}

/// Returns the output directories in which commands name files, such as `api/target/`.
fn named_output_dirs(input: DetectInput<'_>) -> BTreeSet<String> {
    let words = compiled::commands(input).flat_map(|line| line.split([' ', ':', '=', '"', '\'']));
    let directories = words.filter_map(|word| {
        let path = format!("/{}", word.trim_start_matches("./").trim_start_matches("/app/"));
        let end = OUTPUT_DIRS.iter().find_map(|name| Some(path.find(&format!("/{name}"))? + name.len()))?;
        Some(path[1..=end].to_owned())
    });
    directories.filter(|path| is_safe_path(path) && !path.starts_with('/') && !path.contains("..")).collect()
}

fn build_arguments(
    tool: Tool,
    module: &str,
    framework: Option<&Framework>,
    named_dirs: &BTreeSet<String>,
) -> String {
    match tool {
        Tool::Maven if module.is_empty() => "-B -DskipTests package".to_owned(),
        Tool::Maven => format!("-B -DskipTests -pl {module} -am package"),
        Tool::Gradle => {
            let mut tasks = BTreeSet::from([framework.map_or("assemble", |row| row.gradle_task)]);
            let is_named = |name| named_dirs.iter().any(|path| path.ends_with(name));
            tasks.extend(is_named("install/").then_some("installDist"));
            tasks.extend(is_named("libs/").then_some("assemble"));
            // A module's name can differ from its directory.
            let directory = if module.is_empty() { String::new() } else { format!("-p {module} ") };
            format!("--no-daemon {directory}{}", Vec::from_iter(tasks).join(" "))
        }
    }
}

/// Returns the command that puts the runnable output into `/out`.
fn collect_command(tool: Tool, module: &str, output: Output) -> String {
    let directory = join(module, tool.output_dir());
    let archives = if tool == Tool::Maven { directory.clone() } else { format!("{directory}/libs") };
    let jar = format!(
        "mkdir -p /out && cp \"$(ls -S {archives}/*.[jw]ar | grep -v {EXCLUDED_ARCHIVES} | head -n 1)\" /out/app.jar"
    );
    match output {
        Output::Jar => jar,
        Output::Quarkus => format!(
            "if [ -f {directory}/quarkus-app/quarkus-run.jar ]; then cp -r {directory}/quarkus-app /out && \
             mv /out/quarkus-run.jar /out/app.jar; else mkdir -p /out && cp {directory}/*-runner.jar /out/app.jar; fi"
        ),
        Output::Distribution => format!(
            "cp -r {directory}/install/* /out && mv \"$(ls /out/bin/* | grep -v '\\.bat$' | head -n 1)\" /out/bin/run"
        ),
    }
}
