//! Form handlers for projects and environments.

use std::collections::BTreeMap;

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Redirect};
use temps_core::releasing::Scaling;
use temps_wire::proto::{
    CreateEnvironmentRequest, Maintenance, NewSecret, PurgeAssetsRequest, RemoveEnvironmentRequest,
    ResetScaleRequest, RestartRequest, RollbackRequest, ScaleRequest, SetMaintenanceRequest,
    SetSecretsRequest, SetSettingsRequest, SetVariablesRequest, StartEnvironmentRequest,
    StopEnvironmentRequest,
};
use tonic::Status;

use super::environment::reveal_values;
use super::form::FormFields;
use super::outcome::{OUTCOME_PURGED, OUTCOME_UNCHANGED, redirect_with_outcome};
use super::release::{ReleaseForm, accepted_harms, confirm_scaling};
use super::session::PostedForm;
use super::{PageResult, command};
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::operations::Operations;
use crate::result::ApiResult;

pub(super) async fn create(State(context): State<ApiContext>, form: PostedForm) -> PageResult {
    let [project, environment] = ["name", "environment"].map(|field| form.fields.get(field).to_owned());
    let request = CreateEnvironmentRequest { project, environment, declared: None };
    Operations::create_environment(&context, form.session.caller, request).await?;
    Ok(Redirect::to("/").into_response())
}

/// Handles the forms on an environment's pages.
pub(super) async fn handle_action(
    State(context): State<ApiContext>,
    Path((project, environment, action)): Path<(String, String, String)>,
    form: PostedForm,
) -> PageResult {
    let path = format!("/projects/{project}/{environment}");
    let PostedForm { session, fields } = form;
    if action == "rollback" || action == "restart" {
        let form = match action.as_str() {
            "rollback" => {
                ReleaseForm::Rollback(RollbackRequest { project, environment, ..RollbackRequest::default() })
            }
            _ => ReleaseForm::Restart(RestartRequest { project, environment, ..RestartRequest::default() }),
        };
        return form.handle(&context, session.caller, &format!("{path}/{action}"), &fields).await;
    }
    let counts = edited_counts(&fields)?;
    let scaling = match action.as_str() {
        "stop" => Some(Scaling::Stop),
        "scale" => Some(Scaling::To(&counts)),
        "unscale" => Some(Scaling::Reset(&[])),
        _ => None,
    };
    let target = (project.as_str(), environment.as_str(), action.as_str());
    if let Some(page) = scaling.and_then(|s| confirm_scaling(&context, &session.caller, target, s, &fields)) {
        return page;
    }
    if action == "remove" {
        let request = RemoveEnvironmentRequest { project, environment };
        Operations::remove_environment(&context, session.caller, request).await?;
        return Ok(Redirect::to("/").into_response());
    }
    if action == "values" {
        return reveal_values(&session, project, environment).await;
    }
    if action == "run" {
        return command::run(&session, project, environment, &fields).await;
    }
    if action == "purge" {
        let release = Some(fields.get("release")).filter(|release| !release.is_empty());
        let release = release.map(str::parse).transpose();
        let release =
            release.map_err(|_| Status::invalid_argument("the release must be specified by its number"))?;
        let request = PurgeAssetsRequest { project, environment, release, all: fields.is_set("all") };
        let no_change = Operations::purge_assets(&context, session.caller, request).await?.no_change;
        return redirect_with_outcome(&path, if no_change { OUTCOME_UNCHANGED } else { OUTCOME_PURGED }, "");
    }
    let no_change = apply_change(&context, session.caller, &action, (project, environment), &fields).await?;
    // Return to the tab that contains the form.
    let tab = match action.as_str() {
        "variables" | "secrets" => "/variables",
        "settings" | "maintenance" => "/settings",
        _ => "",
    };
    redirect_with_outcome(&format!("{path}{tab}"), if no_change { OUTCOME_UNCHANGED } else { "" }, "")
}

fn edited_counts(fields: &FormFields) -> ApiResult<BTreeMap<String, u32>> {
    let counts = edited_fields(fields, "instances.").map(|(process, n)| {
        let invalid = |_| Status::invalid_argument(format!("{n:?} is not a valid number of instances"));
        Ok((process.to_owned(), n.parse().map_err(invalid)?))
    });
    counts.collect()
}

/// Applies a change to an environment. Returns `true` if there was nothing to change.
async fn apply_change(
    context: &ApiContext,
    caller: Caller,
    action: &str,
    (project, environment): (String, String),
    fields: &FormFields,
) -> ApiResult<bool> {
    match action {
        "scale" => {
            let instances = edited_counts(fields)?;
            if instances.is_empty() {
                return Ok(true);
            }
            let request = ScaleRequest { project, environment, instances, accept: accepted_harms(fields) };
            Ok(Operations::scale(context, caller, request).await?.no_change)
        }
        "variables" => {
            let name = fields.get("name").to_owned();
            let mut request = SetVariablesRequest { project, environment, ..SetVariablesRequest::default() };
            if fields.is_set("remove") {
                request.remove.push(name);
            } else {
                // Browsers submit line endings as CRLF.
                request.set.insert(name, fields.raw("value").replace("\r\n", "\n"));
            }
            Ok(Operations::set_variables(context, caller, request).await?.no_change)
        }
        "secrets" => {
            let name = fields.get("name").to_owned();
            let mut request = SetSecretsRequest { project, environment, ..SetSecretsRequest::default() };
            if fields.is_set("remove") {
                request.remove.push(name);
            } else if fields.is_set("retire") {
                request.retire.push(name);
            } else if fields.is_set("withdraw") {
                request.withdraw.push(name);
            } else {
                let value = fields.raw("value").replace("\r\n", "\n");
                request.set.push(NewSecret {
                    name,
                    value,
                    file: fields.is_set("file"),
                    base64: fields.is_set("base64"),
                });
            }
            Ok(Operations::set_secrets(context, caller, request).await?.no_change)
        }
        "settings" => {
            let mut request = SetSettingsRequest { project, environment, ..SetSettingsRequest::default() };
            for (key, value) in edited_fields(fields, "settings.") {
                match value {
                    "" => request.unset.push(key.to_owned()),
                    value => drop(request.set.insert(key.to_owned(), value.to_owned())),
                }
            }
            if request.set.is_empty() && request.unset.is_empty() {
                return Ok(true);
            }
            Ok(Operations::set_settings(context, caller, request).await?.no_change)
        }
        "unscale" => {
            let request = ResetScaleRequest {
                project,
                environment,
                processes: Vec::new(),
                accept: accepted_harms(fields),
            };
            Ok(Operations::reset_scale(context, caller, request).await?.no_change)
        }
        "stop" => {
            let request = StopEnvironmentRequest { project, environment, accept: accepted_harms(fields) };
            Ok(Operations::stop_environment(context, caller, request).await?.no_change)
        }
        "start" => {
            let request = StartEnvironmentRequest {
                project,
                environment,
                empty_volumes: fields.is_set("empty_volumes"),
            };
            Ok(Operations::start_environment(context, caller, request).await?.no_change)
        }
        "maintenance" => {
            let maintenance = (!fields.is_set("off"))
                .then(|| Maintenance { message: fields.get("message").to_owned(), ..Maintenance::default() });
            let request = SetMaintenanceRequest { project, environment, maintenance, unset: Vec::new() };
            Ok(Operations::set_maintenance(context, caller, request).await?.no_change)
        }
        other => Err(Status::not_found(format!("unknown action {other:?}"))),
    }
}

/// Returns the edited fields whose names start with `prefix`. A field counts as edited if it differs from its
/// `was.` field, which contains the value that the page showed. Skipping unedited fields avoids overwriting
/// concurrent changes.
fn edited_fields<'a>(fields: &'a FormFields, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    let trimmed_fields = fields.with_prefix(prefix).map(|(key, value)| (key, value.trim()));
    trimmed_fields.filter(|(key, value)| *value != fields.get(&format!("was.{key}")))
}
