//! Warns before a deployment about unmet requirements and about settings that have no effect.

use std::collections::BTreeSet;

use temps_core::containers::public_variables::is_inlined;
use temps_core::model::{PREVIEW_ENVIRONMENT, Spec};
use temps_project::build_plan::BuildPlan;
use temps_project::dockerfile::Dockerfile;
use temps_project::frameworks;
use temps_project::needs::{self, NOT_EXAMINED, NeedsInput, Report};
use temps_wire::client::Client;

use crate::job::DeployJob;
use crate::needs::{Application, CAUTION, to_warning};
use crate::port;
use crate::screen::{Screen, escape};

/// Warns if a preview has settings that raise its scheduling priority, because nodes ignore them in previews.
pub(crate) fn warn_about_preview_priority(screen: &mut Screen, spec: &Spec) {
    for (name, process) in spec.processes.iter().filter(|_| spec.preview.is_some()) {
        let options = &process.container;
        if options.cap_add.contains("SYS_NICE")
            || ["nice", "rtprio"].iter().any(|name| options.ulimits.contains_key(*name))
        {
            screen.warn(&format!(
                "SYS_NICE and the ulimits `nice` and `rtprio` in [processes.{name}] have no effect in a preview, which must not run ahead of production"
            ));
        }
    }
}

/// Prints all warnings about the job's directory. Returns the application's unmet requirements as JSON.
pub async fn warn_before_build(
    screen: &mut Screen,
    client: Option<&Client>,
    job: &mut DeployJob,
    plan: &BuildPlan,
) -> serde_json::Value {
    let own = Application { project: &job.project, environment: &job.environment };
    // A preview gets the variables of the environment `preview` in addition to its own.
    let shared =
        job.file.spec.preview.as_ref().map(|_| Application { environment: PREVIEW_ENVIRONMENT, ..own });
    let names = fetch_variable_names(client, [own].into_iter().chain(shared)).await;
    let caveat = if names.is_some() { "" } else { ", unless the cluster already has it" };
    let [variables, secrets] = names.unwrap_or_default();
    let cluster_variables = &(&variables | &secrets);
    // Pass only plain variables, not secrets. The warnings suggest turning a variable into a build argument,
    // which would expose a secret to anyone who has the image.
    warn_about_unused_settings(screen, variables, job, plan);
    warn_about_public_secrets(screen, &secrets, job);
    let input = NeedsInput { file: &job.file, plan, context: &job.directory, cluster_variables };
    let Report { needs, is_abandoned, .. } = needs::find(&job.application_directory, input);
    if is_abandoned {
        screen.warn(&format!(
            "{NOT_EXAMINED}; to skip the attempt, add `ignore = [\"*\"]` under [needs] in temps.toml"
        ));
    }
    let application = shared.unwrap_or(own);
    if let Some(first) = needs.first() {
        screen.warn(&format!(
            "{} seems to need the following{caveat}:\n{}\n  \
             `temps init` sets up a new application. For one that is in use, {CAUTION}.\n  \
             To dismiss a need, add a line such as `ignore = [\"{}\"]` under [needs] in temps.toml.",
            job.project,
            application.describe(&needs),
            first.name
        ));
    }
    job.stored_warnings.extend(to_warning(&needs));
    application.to_json(&needs)
}

/// Returns the names of the variables and those of the secrets, if the cluster responds.
async fn fetch_variable_names(
    client: Option<&Client>,
    applications: impl Iterator<Item = Application<'_>>,
) -> Option<[BTreeSet<String>; 2]> {
    let mut names = [BTreeSet::new(), BTreeSet::new()];
    for application in applications {
        for (all, own) in names.iter_mut().zip(application.names_by_kind(client?).await.ok()?) {
            all.extend(own);
        }
    }
    Some(names)
}

/// Warns about secrets that are named like public variables. A build does not get them, because pages are public.
fn warn_about_public_secrets(screen: &mut Screen, secrets: &BTreeSet<String>, job: &DeployJob) {
    let options = &job.file.build.options;
    let is_read = job.file.spec.origin.as_ref().is_some_and(|origin| origin.reads_public_variables);
    let is_passed = |name: &String| options.secrets.contains(name) || options.args.contains_key(name);
    for name in secrets.iter().filter(|name| is_read && is_inlined(name) && !is_passed(name)) {
        screen.warn(&format!(
            "{name} is a secret, so it is left out of the built pages. If every visitor may read it, remove the secret and use `temps env set`"
        ));
    }
}

/// Warns about settings that have no effect, and suggests alternatives.
fn warn_about_unused_settings(
    screen: &mut Screen,
    mut names: BTreeSet<String>,
    job: &DeployJob,
    build_plan: &BuildPlan,
) {
    names.extend(job.file.spec.variables.keys().cloned());
    let http_process = job.file.spec.processes.iter().find(|(_, process)| process.http);
    if let Some((name, process)) = http_process.filter(|_| names.contains(port::ENV_VAR)) {
        let value = job.file.spec.variables.get(port::ENV_VAR).map(|value| value.0.as_str());
        if process.port.is_none() || value.and_then(|value| value.parse().ok()) != process.port {
            screen.warn(&port::port_ignored_warning(value, name));
        }
    }
    if job.file.spec.backup.is_some() && job.file.spec.volumes.is_empty() {
        screen.warn(
            "[backup] has no effect: it applies only to the directories in [volumes], and there are none",
        );
    }
    if let Some(package) = job.affinity_package {
        screen.note(&format!(
            "Affinity is on, because {package} needs each client to stay on one instance; \
             to turn affinity off, set `affinity = false` under [routes] in temps.toml"
        ));
    }
    let options = &job.file.build.options;
    names.retain(|name| !options.args.contains_key(name));
    match build_plan {
        BuildPlan::Bundle => {
            if let Some((name, port)) = http_process.and_then(|(name, process)| Some((name, process.port?))) {
                screen.warn(&format!(
                    "`port = {port}` in [processes.{name}] is for containers only: a local process gets a free \
                     port as $PORT, and must listen on that port"
                ));
            }
        }
        BuildPlan::Image { dockerfile, generated: None, optional_secrets, inputs, .. } => {
            if let Some(warning_lines) =
                frameworks::nextjs_warning(&job.directory, dockerfile, &inputs.dockerfile)
            {
                let warning_lines: Vec<String> = warning_lines.iter().map(|line| escape(line)).collect();
                screen.warn(&warning_lines.join("\n"));
            }
            let arguments = Dockerfile::parse(&inputs.dockerfile, None).arguments;
            let mut unset_args: Vec<&str> =
                arguments.iter().map(String::as_str).filter(|name| names.contains(*name)).collect();
            unset_args.retain(|name| !optional_secrets.contains(*name) && !is_inlined(name));
            if !unset_args.is_empty() {
                let (first_name, name_list) = (unset_args[0], unset_args.join(", "));
                screen.warn(&format!(
                    "{} uses {name_list}, but variables are only set at run time, not during builds. Set the value in \
                     the [build] section of temps.toml: `args = {{ {first_name} = \"…\" }}`",
                    escape(dockerfile)
                ));
            }
        }
        BuildPlan::Image { .. } => {}
    }
}
