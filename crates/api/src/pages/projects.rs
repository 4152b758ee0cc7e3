//! What people do with projects and their environments.

use std::collections::BTreeMap;

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Redirect};
use temps_wire::proto::{
    CreateProjectRequest, Maintenance, NewSecret, PurgeAssetsRequest, RemoveEnvironmentRequest,
    ResetScaleRequest, RollbackRequest, ScaleRequest, SetMaintenanceRequest, SetSecretsRequest,
    SetSettingsRequest, SetVariablesRequest, StartEnvironmentRequest, StopEnvironmentRequest,
};
use tonic::Status;

use super::deployments::told;
use super::environment::values;
use super::outcome::{PURGED, UNCHANGED, back};
use super::visitor::{Fields, Posted};
use super::{Page, command};
use crate::caller::Caller;
use crate::context::{Answer, ApiContext};
use crate::operations::Operations;

/// After how many seconds clients are asked to try again in a maintenance, as the command line does.
const RETRY_AFTER: u32 = 60;

pub(super) async fn create(State(context): State<ApiContext>, posted: Posted) -> Page {
    let asked = CreateProjectRequest { name: posted.fields.get("name").to_owned() };
    Operations::create_project(&context, posted.visitor.caller, asked).await?;
    Ok(Redirect::to("/").into_response())
}

/// A form of an environment.
pub(super) async fn act(
    State(context): State<ApiContext>,
    Path((project, environment, action)): Path<(String, String, String)>,
    posted: Posted,
) -> Page {
    let at = format!("/projects/{project}/{environment}");
    let Posted { visitor, fields } = posted;
    if action == "rollback" {
        let asked = RollbackRequest { project, environment, to: None };
        return told(&Operations::rollback(&context, visitor.caller, asked).await?);
    }
    if action == "remove" {
        let asked = RemoveEnvironmentRequest { project, environment };
        Operations::remove_environment(&context, visitor.caller, asked).await?;
        return Ok(Redirect::to("/").into_response());
    }
    if action == "values" {
        return values(&visitor, project, environment).await;
    }
    if action == "run" {
        return command::run(&visitor, project, environment, &fields).await;
    }
    if action == "purge" {
        let release = Some(fields.get("release")).filter(|release| !release.is_empty());
        let release = release.map(str::parse).transpose();
        let release = release.map_err(|_| Status::invalid_argument("the release must be a number"))?;
        let asked = PurgeAssetsRequest { project, environment, release, all: fields.is_set("all") };
        let no_change = Operations::purge_assets(&context, visitor.caller, asked).await?.no_change;
        return back(&at, if no_change { UNCHANGED } else { PURGED }, "");
    }
    let no_change = change(&context, visitor.caller, &action, (project, environment), &fields).await?;
    // To the tab where the form was.
    let tab = match action.as_str() {
        "variables" | "secrets" => "/variables",
        "settings" | "maintenance" => "/settings",
        _ => "",
    };
    back(&format!("{at}{tab}"), if no_change { UNCHANGED } else { "" }, "")
}

/// Whether it was so already.
async fn change(
    context: &ApiContext,
    caller: Caller,
    action: &str,
    (project, environment): (String, String),
    fields: &Fields,
) -> Answer<bool> {
    match action {
        "scale" => {
            let numbers = changed(fields, "instances.").map(|(process, n)| {
                let n = n
                    .parse()
                    .map_err(|_| Status::invalid_argument(format!("{n:?} is no number of instances")))?;
                Ok::<_, Status>((process.to_owned(), n))
            });
            let instances = numbers.collect::<Result<BTreeMap<_, _>, _>>()?;
            if instances.is_empty() {
                return Ok(true);
            }
            let instances = instances.into_iter().collect();
            Operations::scale(context, caller, ScaleRequest { project, environment, instances }).await?;
            Ok(false)
        }
        "variables" => {
            let name = fields.get("name").to_owned();
            let mut asked = SetVariablesRequest { project, environment, ..SetVariablesRequest::default() };
            if fields.is_set("remove") {
                asked.remove.push(name);
            } else {
                // Browsers send every end of a line as two characters.
                asked.set.insert(name, fields.exact("value").replace("\r\n", "\n"));
            }
            Operations::set_variables(context, caller, asked).await?;
            Ok(false)
        }
        "secrets" => {
            let name = fields.get("name").to_owned();
            let mut asked = SetSecretsRequest { project, environment, ..SetSecretsRequest::default() };
            if fields.is_set("remove") {
                asked.remove.push(name);
            } else if fields.is_set("retire") {
                asked.retire.push(name);
            } else {
                let value = fields.exact("value").replace("\r\n", "\n");
                asked.set.push(NewSecret { name, value, file: fields.is_set("file") });
            }
            Ok(Operations::set_secrets(context, caller, asked).await?.no_change)
        }
        "settings" => {
            let mut asked = SetSettingsRequest { project, environment, ..SetSettingsRequest::default() };
            for (key, value) in changed(fields, "settings.") {
                match value {
                    "" => asked.unset.push(key.to_owned()),
                    value => drop(asked.set.insert(key.to_owned(), value.to_owned())),
                }
            }
            if asked.set.is_empty() && asked.unset.is_empty() {
                return Ok(true);
            }
            Ok(Operations::set_settings(context, caller, asked).await?.no_change)
        }
        "unscale" => {
            let asked = ResetScaleRequest { project, environment, processes: Vec::new() };
            Ok(Operations::reset_scale(context, caller, asked).await?.no_change)
        }
        "stop" => {
            let asked = StopEnvironmentRequest { project, environment };
            Ok(Operations::stop_environment(context, caller, asked).await?.no_change)
        }
        "start" => {
            let asked = StartEnvironmentRequest {
                project,
                environment,
                empty_volumes: fields.is_set("empty_volumes"),
            };
            Ok(Operations::start_environment(context, caller, asked).await?.no_change)
        }
        "maintenance" => {
            let maintenance = (!fields.is_set("off")).then(|| Maintenance {
                message: fields.get("message").to_owned(),
                retry_after_s: RETRY_AFTER,
            });
            let asked = SetMaintenanceRequest { project, environment, maintenance };
            Ok(Operations::set_maintenance(context, caller, asked).await?.no_change)
        }
        other => Err(Status::not_found(format!("there is no form {other:?}"))),
    }
}

/// The fields whose names begin so that somebody has changed: beside each stands what the page had shown, and what
/// others have set meanwhile stays.
fn changed<'a>(fields: &'a Fields, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    let all = fields.below(prefix).map(|(key, value)| (key, value.trim()));
    all.filter(|(key, value)| *value != fields.get(&format!("was.{key}")))
}
