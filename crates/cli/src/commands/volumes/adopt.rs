//! `temps volumes adopt`: gives an application the data of a volume that is not in use.

use temps_deploy::versions;
use temps_wire::client::Api;
use temps_wire::proto::{AdoptVolumeRequest, EnvironmentVolumes, ListVolumesResponse};
use temps_wire::wording::volumes as wording;

use super::{Console, fetch, parse_id, task, view};
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::{ConfirmArgs, Owner};

#[derive(Clone, Debug, clap::Args)]
pub struct AdoptArgs {
    /// The ID of a volume that is not in use, such as v3; see `temps volumes list`
    #[arg(value_name = "ID", value_parser = parse_id)]
    volume: u64,
    /// The volume in temps.toml that receives the data [default: the volume with the same name or path]
    #[arg(long = "as", value_name = "NAME")]
    name: Option<String>,
    /// The application that receives the data; required if the one that wrote it was removed. The environment
    /// defaults to the name of the one that wrote it
    #[arg(long, value_name = "PROJECT[/ENVIRONMENT]", conflicts_with_all = ["project", "environment"])]
    into: Option<String>,
    /// Return as soon as the operation has started
    #[arg(long)]
    detach: bool,
    #[command(flatten)]
    owner: Owner,
    #[command(flatten)]
    consent: ConfirmArgs,
}

/// The volume whose data is adopted.
struct Source<'a> {
    description: String,
    project: &'a str,
    environment: &'a str,
    /// `None` for the data of a removed container.
    set: Option<&'a EnvironmentVolumes>,
}

pub(super) async fn run(console: &mut Console, args: AdoptArgs) -> Result<Code, Failure> {
    let (client, id) = (console.client()?, args.volume);
    let list = fetch(&client, "", "").await?;
    let source = find(&list, id).ok_or_else(|| {
        Failure::other(format!("there is no kept volume v{id}")).help("see  temps volumes list --all")
    })?;
    if source.set.is_some() || args.into.is_some() {
        versions::require(&console.client()?, "adopting this volume").await?;
    }
    let (project, environment) = match args.into.as_deref() {
        Some(into) => into.split_once('/').unwrap_or((into, source.environment)),
        None if source.set.is_some_and(|set| set.removed) => {
            let (project, environment) = (escape(source.project), escape(source.environment));
            let message = format!("v{id} belonged to {project} ({environment}), which was removed");
            return Err(Failure::new(Code::Conflict, message).help(format!(
                "deploy an application with a volume, and name it:  temps volumes adopt v{id} --into {project}/{environment}"
            )));
        }
        None => {
            console.check_owner(&format!("v{id}"), (source.project, source.environment), &args.owner)?;
            (source.project, source.environment)
        }
    };
    let is_target =
        |set: &&EnvironmentVolumes| !set.removed && set.project == project && set.environment == environment;
    let effect = wording::adoption_loss(list.environments.iter().find(is_target));
    let target = EnvironmentVolumes {
        project: project.to_owned(),
        environment: environment.to_owned(),
        ..Default::default()
    };
    let question =
        format!("Restart {} with {}? {effect}", view::subject(&target), escape(&source.description));
    console.confirm(&question, args.consent)?;
    let request = AdoptVolumeRequest {
        project: project.to_owned(),
        environment: args.into.as_ref().map(|_| environment.to_owned()).unwrap_or_default(),
        volume: id,
        name: args.name.unwrap_or_default(),
    };
    let started = client.send(&request, Api::adopt_volume).await?;
    task::follow(console, &target, started.task, args.detach).await
}

fn find(list: &ListVolumesResponse, id: u64) -> Option<Source<'_>> {
    if let Some(kept) = list.kept.iter().find(|kept| kept.id == id) {
        let (project, environment) = (kept.project.as_str(), kept.environment.as_str());
        return Some(Source { description: wording::describe_kept(kept), project, environment, set: None });
    }
    list.environments.iter().find_map(|set| {
        let description = wording::describe(set, set.volumes.iter().find(|volume| volume.id == id)?);
        Some(Source { description, project: &set.project, environment: &set.environment, set: Some(set) })
    })
}
