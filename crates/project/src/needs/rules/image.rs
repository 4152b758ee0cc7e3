//! Finds the reasons why a project's own Dockerfile works only on a developer's machine or under Compose.

use super::Findings;
use super::build::{LOADS_SERVER_CODE, is_passed};
use crate::build_plan::BuildPlan;
use crate::bundle::PathKind;
use crate::needs::Need;
use crate::needs::project::Project;
use crate::pattern::{capture, capture_all, is_match};

pub(super) fn check(project: &Project<'_>, findings: &mut Findings) {
    let Some(path) = project.own_dockerfile() else { return };
    if let Some(output) = missing_inputs(project).find(|path| is_build_output(project, path)) {
        let need = Need::new("build-files", format!("{output}, which its build copies"), path);
        findings.add(
            need.advise("build that before `temps deploy`, or name the language as `builder` in [build]"),
        );
    }
    let flaws = [missing_input, fixed_service, local_listener, missing_variable];
    if let Some(summary) = flaws.iter().find_map(|find| find(project)) {
        let advice =
            "change that, or get a generated Dockerfile by naming the language as `builder` in [build]";
        findings.add(Need::new(Need::IMAGE, summary, path).advise(advice));
    }
}

fn missing_inputs<'a>(project: &'a Project<'_>) -> impl Iterator<Item = &'a str> {
    let dockerfile = &project.dockerfile;
    // Check only the files that the final stage copies, because the build may skip other stages. The
    // exception is `.env`, which is checked no matter which stage copies it.
    let copied = dockerfile.image.copies.iter().filter(|copy| !copy.is_from_stage).map(|copy| &copy.source);
    let paths =
        copied.chain(dockerfile.inputs.get("/.env")).filter_map(|path| capture(r"^/([\w./-]+)$", path));
    paths.filter(|path| project.input.context.metadata(path).is_err())
}

/// Returns whether a path is probably built outside the image, so that a clean checkout lacks it.
fn is_build_output(project: &Project<'_>, path: &str) -> bool {
    let is_ignored = || project.tree.matches_gitignore(path, PathKind::Directory);
    is_match(r"(^|/)(dist|build|target|out)(/|$)", path) || (!is_match(r"\.env|lock", path) && is_ignored())
}

fn missing_input(project: &Project<'_>) -> Option<String> {
    let path = missing_inputs(project).find(|path| !is_build_output(project, path))?;
    Some(format!("a build that does not copy {path}, which does not exist"))
}

fn fixed_service(project: &Project<'_>) -> Option<String> {
    let waits = r"(?:\bnc(?: -\w+)+|pg_isready.* -h|wait-for[\w.-]*) '?(db|database|postgres\w*|redis)[ :]";
    let host = capture(waits, &project.startup).filter(|_| project.spec.network.links.is_empty())?;
    Some(format!("a start command that does not wait for the Compose service `{host}`"))
}

fn local_listener(project: &Project<'_>) -> Option<String> {
    let path = capture(r"^\s*python3? (?:-u )?([\w/]+\.py)\s*$", &project.startup)?;
    is_match(r"\bapp\.run\(((debug|port)=\w+,? ?)*\)", project.tree.text(path))
        .then(|| format!("a server that other containers reach, but {path} listens on localhost"))
}

fn missing_variable(project: &Project<'_>) -> Option<String> {
    let BuildPlan::Image { inputs, .. } = project.input.plan else { return None };
    let text = &inputs.dockerfile;
    if !project.has_package(LOADS_SERVER_CODE)
        || is_match(r"\.env|SKIP_ENV", text)
        || (project.tree.has_file(".env") && !project.tree.is_left_out_by_git(".env"))
    {
        return None;
    }
    let without_default = capture_all(r"(?m)^ARG (\w*(?:DATABASE|POSTGRES|SECRET)\w*)\s*$", text);
    let variable =
        project.variables.values().filter(|variable| !is_passed(project, variable)).find(|variable| {
            let is_empty =
                without_default.contains(&&*variable.name) && !text.contains(&format!("{}:-", variable.name));
            (is_empty && variable.is_required())
                || (variable.is_read_like(r"\$env/static") && !text.contains(&variable.name))
        })?;
    Some(format!("a build that gets {}", variable.name))
}
