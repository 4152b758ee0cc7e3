//! Checks for build problems: a build gets only the variables listed for it, and has no managed database.

use temps_core::containers::public_variables::is_inlined;

use super::migrations::MIGRATES;
use super::{Findings, Store};
use crate::build_plan::BuildPlan;
use crate::needs::project::Project;
use crate::needs::variables::Variable;
use crate::needs::{Need, Remedy};
use crate::pattern::{Pattern, capture, is_match};

const SERVES_FILES: Pattern = r"express\.static|koa-static|serveStatic|fastify[/-]static";
/// Frameworks whose build imports server code, which may fail if its variables are not set.
pub(super) const LOADS_SERVER_CODE: Pattern = r"^(next|@sveltejs/kit|astro)$";

pub(super) fn check(project: &Project<'_>, findings: &mut Findings) {
    check_migration(project, findings);
    check_version(project, findings);
    if project.has_generated_dockerfile() && project.file(r"package\.json$").is_some() {
        check_variables(project, findings);
    }
}

pub(super) fn check_unstarted_server(project: &Project<'_>, findings: &mut Findings) {
    let Some(framework) = project.package(r"^(express|koa|fastify|hono)$") else { return };
    if !project.has_generated_dockerfile() || project.input.file.build.steps.output.is_some() {
        return;
    }
    let script = project.scripts.package.iter().find(|(name, line)| {
        is_match(r"^(start:)?(server?|backend|api)(:start|:prod)?$", name)
            && is_match(r"^(\w+=\S+ )*(node|tsx|bun) ", line)
            && !line.contains("watch")
    });
    let summary = "its server, but only its pages would be served";
    if let Some((name, line)) = script.filter(|_| project.has_code(SERVES_FILES)) {
        let need = Need::new(Need::COMMAND, summary, format!("the `{name}` script"));
        findings.add(need.with([Remedy::set("processes.web", "command", line.as_str())]));
    } else if script.is_some() || project.has_package(r"^(pg|postgres|mysql2|mongoose)$|sqlite") {
        findings.add(
            Need::new(Need::IMAGE, summary, framework)
                .advise("add a `start` script whose server also serves the pages"),
        );
    }
}

/// Checks for a Python package that takes its version from `.git`, which builds do not receive.
fn check_version(project: &Project<'_>, findings: &mut Findings) {
    const NAME: &str = "SETUPTOOLS_SCM_PRETEND_VERSION";
    let (manifest, dockerfile) = (project.tree.text("pyproject.toml"), &project.dockerfile);
    if !is_match(r#"(?m)^\[tool\.setuptools_scm\]|source = "vcs""#, manifest)
        || is_match(r"fallback.version", manifest)
        || !is_match(r"(?m)pip install (-\S+ )*\.(\s|\[|$)|uv sync", &dockerfile.steps)
        || project.input.file.build.options.args.contains_key(NAME)
        || matches!(project.input.plan, BuildPlan::Image { inputs, .. } if inputs.dockerfile.contains(NAME))
    {
        return;
    }
    let need =
        Need::new("build-version", "a version number, because its build has no .git", "pyproject.toml");
    findings.add(match project.own_dockerfile() {
        Some(path) => {
            need.advise(format!("add `ARG {NAME}=0.0.0` to {path}, before the project is installed"))
        }
        None => need.with([Remedy::set("build.args", NAME, "0.0.0")]),
    });
}

fn check_migration(project: &Project<'_>, findings: &mut Findings) {
    let steps = &project.input.file.build.steps;
    let runs_hooks = steps.install.is_none() && !project.dockerfile.steps.contains("--ignore-scripts");
    let hook = if runs_hooks { "npm run postinstall" } else { "" };
    let commands = project.scripts.expand(&format!("{}{hook}", project.dockerfile.steps));
    let migrates = |part: &str| {
        is_match(MIGRATES, part)
            && !is_match(r"\b(chmod|chown|cp|mv|ln|echo|printf|esbuild|build|install|add)\b", part)
    };
    let step = commands.split(['\n', '&', ';']).find(|part| migrates(part));
    let Some(step) = step.filter(|_| findings.store == Some(Store::Postgres)).map(str::trim) else { return };
    let need = Need::new(
        "build-migration",
        "a build that does not migrate, because it cannot reach a managed database",
        format!("`{step}` in the build"),
    );
    let script = project
        .scripts
        .package
        .get("build")
        .filter(|_| project.has_generated_dockerfile() && steps.command.is_none());
    let parts = script.into_iter().flat_map(|line| line.split("&&")).map(str::trim);
    let (moved, kept): (Vec<_>, Vec<_>) = parts.partition(|part| migrates(&project.scripts.expand(part)));
    let need = need.advise("remove that step from the build, and make it the `command` in [release]");
    let does_more = moved.iter().any(|part| project.scripts.expand(part).contains(['&', ';', '|']));
    let has_release = project.spec.release.is_some()
        || findings
            .report
            .needs
            .iter()
            .flat_map(Need::settings)
            .any(|line| line.section == "release" && line.is_certain());
    let hook = |name: &str| project.scripts.package.get(name).map(String::as_str);
    findings.add(if moved.is_empty() || kept.is_empty() || does_more || !has_release {
        need
    } else {
        let kept = Vec::from_iter(hook("prebuild").into_iter().chain(kept).chain(hook("postbuild")));
        let command = format!("export PATH=\"$PWD/node_modules/.bin:$PATH\" && {}", kept.join(" && "));
        Need {
            remedies: vec![
                Remedy::set("build", "command", command).waiting_for(findings.postgres_variable()),
            ],
            ..need
        }
    });
}

fn check_variables(project: &Project<'_>, findings: &mut Findings) {
    let loads_server_code = project.has_package(LOADS_SERVER_CODE);
    let (mut secrets, mut arguments, mut evidence) = (Vec::new(), Vec::new(), None);
    for variable in project.variables.values().filter(|variable| !is_passed(project, variable)) {
        let remedy = findings.remedies().find(|remedy| remedy.variable() == Some(&variable.name));
        let is_compiled_in = variable.is_read_like(r"\$env/static|import\.meta\.env")
            || variable.reads.iter().any(|read| is_match(r"(next|nuxt|astro|svelte)\.config\.", &read.place));
        // Decide whether the build needs this variable. Skip one that is already set and gets inlined into
        // browser code, because the cluster gives it to the build.
        let is_needed = match remedy {
            // Pass this variable to the build only if the application requires it. The user may leave an
            // optional variable unset, and the build must still work.
            Some(Remedy::Value { .. }) => {
                variable.is_required() && (loads_server_code || is_compiled_in || is_inlined(&variable.name))
            }
            Some(_) => {
                is_inlined(&variable.name)
                    || is_compiled_in
                    || (loads_server_code && variable.default_value().is_none())
            }
            None => {
                project.is_set(&variable.name)
                    && !is_inlined(&variable.name)
                    && loads_server_code
                    && variable.is_required()
            }
        };
        if !is_needed || variable.reads.is_empty() {
            continue;
        }
        evidence.get_or_insert_with(|| variable.evidence());
        let value = if let Some(Remedy::Setting(line)) = remedy { line.value.as_str() } else { None };
        // Give the build a temporary SQLite file, because volumes are not mounted during a build.
        match value
            .and_then(|value| capture(r"^(file:|)/.*\.(?:db|sqlite3?)$", value))
            .filter(|_| !is_compiled_in)
        {
            Some(scheme) => arguments.push(Remedy::set(
                "build.args",
                &variable.name,
                format!("{scheme}/tmp/build.sqlite3"),
            )),
            None => secrets.push(variable.name.as_str()),
        }
    }
    if let Some(evidence) = evidence {
        secrets.extend(project.input.file.build.options.secrets.iter().map(String::as_str));
        let secrets =
            (!secrets.is_empty()).then(|| Remedy::set("build", "secrets", secrets).waiting_for(None));
        findings.add(
            Need::new("build-variables", "variables during its build", evidence)
                .with(secrets)
                .with(arguments),
        );
    }
}

pub(super) fn is_passed(project: &Project<'_>, variable: &Variable<'_>) -> bool {
    let options = &project.input.file.build.options;
    options.args.contains_key(&variable.name) || options.secrets.contains(&variable.name)
}
