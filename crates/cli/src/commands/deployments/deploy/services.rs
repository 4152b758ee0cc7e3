//! `temps deploy` for several directories, or with `--from`.

use serde_json::json;

use temps_deploy::services::{self, Checked, Input, Service};
use temps_project::{Directory, file};
use temps_wire::client::new_idempotency_key;
use temps_wire::proto::DeployRequest;

use super::super::report_or_wait;
use super::target::{PositionalArgs, is_path};
use super::{Console, DeployArgs, job_from_args, submit_options};
use crate::commands::target::check_services;
use crate::exit::{Code, Failure};
use crate::output_file::directory_of;
use crate::screen::escape;
use crate::settings::Targets;

/// Returns `None` if the command deploys one directory or image.
pub(super) fn inputs(console: &Console, args: &DeployArgs) -> Result<Option<Vec<Input>>, Failure> {
    if let Some(from) = &args.from {
        return builds(console, args, from).map(Some);
    }
    if args.target.project.len() > 1 {
        return Err(Failure::usage(
            "several projects need --from, because each is built from its own directory",
        )
        .help("name the directories, as in  temps deploy apps/api apps/web"));
    }
    let is_several = match args.arguments.as_slice() {
        [] | [_] => false,
        // Two names can also be a project and its directory.
        [first, second] => {
            is_path(first)
                || project_in(console, first).is_ok()
                    && project_in(console, second).is_ok_and(|name| name != *first)
                    && first != second
        }
        _ => true,
    };
    if !is_several {
        return Ok(None);
    }
    if !args.target.project.is_empty() || args.image.is_some() || args.preview || args.all_settings {
        return Err(Failure::usage("-p, --image, --preview and --all-settings are for one directory")
            .help("each of several directories is deployed to the project that its temps.toml names"));
    }
    let projects =
        args.arguments.iter().map(|path| project_in(console, path)).collect::<Result<Vec<_>, _>>()?;
    check_services(&projects)?;
    let to_input = |(path, project): (&String, String)| {
        let job = job_from_args(console, args, PositionalArgs { project: Some(project), path: path.into() })?;
        Ok(Input::Directory(Box::new(job)))
    };
    args.arguments.iter().zip(projects).map(to_input).collect::<Result<_, _>>().map(Some)
}

fn builds(console: &Console, args: &DeployArgs, from: &str) -> Result<Vec<Input>, Failure> {
    // An empty value is usually a variable that CI has not set, and the cluster would take it for none.
    if from.is_empty() {
        return Err(Failure::usage("--from is empty").help("name an environment, a deployment or a commit"));
    }
    if !args.arguments.is_empty() && !args.target.project.is_empty() {
        return Err(
            Failure::usage("both the arguments and -p name projects").help("name all of them in one way")
        );
    }
    let to_project = |argument: &String| match project_in(console, argument) {
        Err(_) if !is_path(argument) => Ok(argument.clone()),
        result => result,
    };
    let mut project = args.arguments.iter().map(to_project).collect::<Result<Vec<_>, _>>()?;
    project.extend(args.target.project.iter().cloned());
    let (projects, environment) = console.targets(&Targets { project, ..args.target.clone() })?;
    let to_input = |project| {
        let (environment, from, accept) = (environment.clone(), from.to_owned(), args.accept.accept.clone());
        Input::Build(Box::new(DeployRequest {
            project,
            environment,
            from,
            accept,
            ..DeployRequest::default()
        }))
    };
    Ok(projects.into_iter().map(to_input).collect())
}

/// Returns the project that a directory's `temps.toml` names.
fn project_in(console: &Console, path: &str) -> Result<String, Failure> {
    let config = file::config_path(&console.cwd.join(path));
    let directory = Directory::local(directory_of(&config));
    if !directory.is_dir() {
        return Err(Failure::usage(escape(&format!("there is no directory `{path}`"))));
    }
    file::load(&directory, file::PRODUCTION).map_err(Failure::usage)?.project.ok_or_else(|| {
        Failure::usage(escape(&format!("{} names no project", config.display())))
            .help("set `name` under [project]")
    })
}

pub(super) async fn run(
    console: &mut Console,
    inputs: Vec<Input>,
    args: &DeployArgs,
) -> Result<Code, Failure> {
    let (client, key) = (console.client()?, new_idempotency_key());
    let options = submit_options(console, args, &key);
    let checked =
        services::check(&mut console.screen, &client, inputs, options, args.waiting.until_live).await?;
    if args.dry_run {
        return report_dry_run(console, &checked);
    }
    match services::submit(&mut console.screen, &client, checked, options).await?.as_slice() {
        [Service { project, environment, accepted: Some(accepted) }] => {
            report_or_wait(console, accepted, (project, environment), args.waiting).await
        }
        all => services::follow_all(&mut console.screen, &client, all, args.waiting.into()).await,
    }
}

fn report_dry_run(console: &mut Console, checked: &[Checked]) -> Result<Code, Failure> {
    let comparisons: Vec<_> = checked.iter().filter_map(Checked::comparison).collect();
    let lines = comparisons.iter().map(|comparison| {
        let outcome = if comparison.no_change { "is unchanged" } else { "would be deployed" };
        escape(&format!("{} ({}) {outcome}.", comparison.project, comparison.environment))
    });
    let text = lines.collect::<Vec<_>>().join("\n");
    console.print_with_hint(
        &json!({ "comparisons": comparisons }),
        &text,
        "This was a dry run; nothing was changed.",
    )
}
