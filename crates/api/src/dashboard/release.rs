//! The forms that start a deployment. Each first shows what it would change, and acts once that is confirmed.

use askama::Template;
use temps_wire::proto::{
    Accepted, Comparison, DeployRequest, RedeployRequest, RestartRequest, RollbackRequest,
};
use tonic::Code;

use super::deployments::redirect_to_deployment;
use super::form::FormFields;
use super::{PageResult, render};
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::operations::Operations;
use crate::result::ApiResult;

/// The field by which the confirmation says which state it has shown.
const SEEN_FIELD: &str = "seen";
/// The prefix of the checkboxes that accept a harm.
const ACCEPT_PREFIX: &str = "accept.";

#[derive(Clone)]
pub(super) enum ReleaseForm {
    Deploy(Box<DeployRequest>),
    Rollback(RollbackRequest),
    Redeploy(RedeployRequest),
    Restart(RestartRequest),
}

#[derive(Template)]
#[template(path = "release.html")]
struct ConfirmationPage<'a> {
    question: String,
    /// Why the previous confirmation was refused, if it was.
    problem: Option<String>,
    comparison: Comparison,
    path: &'a str,
    fields: Vec<(&'a str, &'a str)>,
}

pub(super) fn accepted_harms(fields: &FormFields) -> Vec<String> {
    fields.with_prefix(ACCEPT_PREFIX).map(|(name, _)| name.to_owned()).collect()
}

/// Returns the fields that a confirmation passes on.
fn inputs(fields: &FormFields) -> Vec<(&str, &str)> {
    fields
        .with_prefix("")
        .filter(|(name, _)| *name != SEEN_FIELD && !name.starts_with(ACCEPT_PREFIX))
        .collect()
}

impl ReleaseForm {
    /// Handles the form, which was posted to `path`.
    pub(super) async fn handle(
        self,
        context: &ApiContext,
        caller: Caller,
        path: &str,
        fields: &FormFields,
    ) -> PageResult {
        let mut problem = None;
        if let Ok(seen) = fields.get(SEEN_FIELD).parse() {
            match self.clone().submit(context, caller.clone(), accepted_harms(fields), Some(seen)).await {
                Ok(accepted) => return redirect_to_deployment(&accepted),
                Err(status) if status.code() == Code::AlreadyExists => problem = Some(status),
                Err(status) => return Err(status.into()),
            }
        }
        let comparison = self.clone().compare(context, caller).await?;
        // The page has its own words for a harm, beside the box that accepts it.
        let problem = problem.map(|status| match comparison.refusal.is_empty() {
            true => status.message().to_owned(),
            false => "Nothing was changed. Accept each change that is marked below, or go back.".to_owned(),
        });
        let status = if problem.is_some() { http::StatusCode::CONFLICT } else { http::StatusCode::OK };
        let fields = inputs(fields);
        let question = self.question(&comparison);
        let mut page = render(&ConfirmationPage { question, problem, comparison, path, fields })?;
        *page.status_mut() = status;
        Ok(page)
    }

    fn question(&self, Comparison { project, environment, target, .. }: &Comparison) -> String {
        let subject = format!("{project} / {environment}");
        match (self, target) {
            (Self::Deploy(_), _) => format!("Deploy to {subject}"),
            (Self::Rollback(_), Some(target)) => format!("Roll back {subject} to deployment #{target}"),
            (Self::Rollback(_), None) => format!("Roll back {subject}"),
            (Self::Redeploy(RedeployRequest { deployment, rebuild, .. }), _) => {
                let verb = if *rebuild { "Rebuild" } else { "Redeploy" };
                format!("{verb} deployment #{deployment} of {subject}")
            }
            (Self::Restart(_), _) => format!("Restart {subject}"),
        }
    }

    async fn compare(self, context: &ApiContext, caller: Caller) -> ApiResult<Comparison> {
        match self {
            Self::Deploy(request) => Operations::compare_deploy(context, caller, *request).await,
            Self::Rollback(request) => Operations::compare_rollback(context, caller, request).await,
            Self::Redeploy(request) => Operations::compare_redeploy(context, caller, request).await,
            Self::Restart(request) => Operations::compare_restart(context, caller, request).await,
        }
    }

    async fn submit(
        self,
        context: &ApiContext,
        caller: Caller,
        accept: Vec<String>,
        seen: Option<u64>,
    ) -> ApiResult<Accepted> {
        match self {
            Self::Deploy(request) => {
                Operations::deploy(context, caller, DeployRequest { accept, seen, ..*request }).await
            }
            Self::Rollback(request) => {
                Operations::rollback(context, caller, RollbackRequest { accept, seen, ..request }).await
            }
            Self::Redeploy(request) => {
                Operations::redeploy(context, caller, RedeployRequest { accept, seen, ..request }).await
            }
            Self::Restart(request) => {
                Operations::restart(context, caller, RestartRequest { accept, ..request }).await
            }
        }
    }
}
