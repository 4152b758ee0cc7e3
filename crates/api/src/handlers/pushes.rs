//! The receiving side of `git push`: authorizes the push and attributes the deployment to the user who
//! pushed.
//!
//! A helper process deploys the pushed commit by sending the same requests as the CLI. The helper gets a
//! temporary token that carries the user's permissions. The token is valid only on this node and only during
//! the push.

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use temps_core::model::{Redacted, Role};
use temps_core::names::is_valid_name;
use temps_identity::token::ApiToken;
use temps_wire::proto::{CommandInput, CommandOutput};
use tonic::{Status, Streaming};

use super::commands::read_start_message;
use crate::auth::caller::Caller;
use crate::auth::push_tokens::PushTokenGuard;
use crate::auth::scope::Scope;
use crate::backends::{Push, PushStage};
use crate::context::ApiContext;
use crate::result::{ApiResult, ApiStream};

/// Maximum length of a directory path within a repository.
const MAX_DIRECTORY_BYTES: usize = 1_024;

fn issue_token(context: &ApiContext, caller: Caller) -> ApiResult<(Redacted, PushTokenGuard)> {
    let token = ApiToken::random(context.newest_ca()?);
    let guard = context.push_tokens.insert(token.hash(), caller);
    Ok((Redacted(token.reveal()), guard))
}

impl ApiContext {
    /// Issues a temporary token that this node uses to deploy commits from a project's connected repository.
    ///
    /// # Errors
    /// Returns a user-facing message if no token can be issued.
    pub fn issue_repository_token(&self, project: &str) -> Result<(Redacted, PushTokenGuard), String> {
        let id = self.ledger.state().project(project).map(|project| project.id);
        let id = id.ok_or_else(|| format!("there is no project {project:?}"))?;
        issue_token(self, Caller::for_repository(id, project)).map_err(|status| status.message().to_owned())
    }
}

pub(crate) async fn push(
    context: &ApiContext,
    caller: Caller,
    input: Streaming<CommandInput>,
) -> ApiResult<ApiStream<CommandOutput>> {
    let context = context.clone();
    let output = async move {
        let (start, input) = read_start_message(input).await?;
        let directory = start.words.first().map(String::as_str).unwrap_or_default();
        let input = input.map(|message| message.typed).boxed();
        receive(&context, &caller, (&start.project, directory), PushStage::Full, input)
    };
    Ok(stream::once(output).try_flatten().boxed())
}

/// Receives a git push to `project`. `directory` is the location of `temps.toml` within the repository.
pub(crate) fn receive(
    context: &ApiContext,
    caller: &Caller,
    (project, directory): (&str, &str),
    stage: PushStage,
    input: BoxStream<'static, Bytes>,
) -> ApiResult<ApiStream<CommandOutput>> {
    if !is_valid_name(project) {
        return Err(Status::invalid_argument(format!("{project:?} is not a valid project name")));
    }
    if directory.len() > MAX_DIRECTORY_BYTES || !is_inside_repository(directory) {
        return Err(Status::invalid_argument(format!(
            "{directory:?} is not a valid directory within a repository"
        )));
    }
    context.authorize(caller, Role::Deployer, Scope::Project(project), "deploying")?;
    let (token, token_guard) = issue_token(context, caller.clone())?;
    let push = Push { project: project.to_owned(), directory: directory.to_owned(), token, stage };
    let lines = context.repositories.receive(push, input).map_err(Status::failed_precondition);
    // Keep the token valid until the output stream is dropped.
    let lines = lines.inspect(move |_| {
        let _ = &token_guard;
    });
    Ok(context.stream_while_authorized(caller, lines.boxed()))
}

/// Returns whether `directory` is the repository root (empty) or a directory below it.
pub(crate) fn is_inside_repository(directory: &str) -> bool {
    let is_valid_segment =
        |segment: &str| !matches!(segment, "" | "." | ".." | ".git") && !segment.contains(char::is_control);
    directory.is_empty() || directory.split('/').all(is_valid_segment)
}
