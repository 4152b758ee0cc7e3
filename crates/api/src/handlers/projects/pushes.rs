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
use temps_core::pushed_refs::{self, LISTING_STREAM};
use temps_identity::token::ApiToken;
use temps_wire::proto::{CommandInput, CommandOutput};
use tonic::{Status, Streaming};

use crate::auth::caller::Caller;
use crate::auth::push_tokens::PushTokenGuard;
use crate::auth::scope::Scope;
use crate::backends::{Push, PushStage};
use crate::context::ApiContext;
use crate::handlers::deployments::commands::read_start_message;
use crate::result::{ApiResult, ApiStream};

/// Maximum length of a directory path within a repository.
const MAX_DIRECTORY_BYTES: usize = 1_024;
/// Size of the messages that carry a list of refs.
const LISTING_CHUNK_BYTES: usize = 256 * 1024;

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
        if start.words.get(1).is_some_and(|word| word == LISTING_STREAM) {
            return list_refs(&context, &caller, (&start.project, directory)).await;
        }
        let input = input.map(|message| message.typed).boxed();
        receive(&context, &caller, (&start.project, directory), PushStage::Full, input).await
    };
    Ok(stream::once(output).try_flatten().boxed())
}

/// Returns the remote's refs as JSON, for the remote helper.
async fn list_refs(
    context: &ApiContext,
    caller: &Caller,
    (project, directory): (&str, &str),
) -> ApiResult<ApiStream<CommandOutput>> {
    authorize_remote(context, caller, (project, directory))?;
    let listing = pushed_refs::list(&context.read_best_effort().await.state, project, directory);
    let json = serde_json::to_vec(&listing).map_err(|error| Status::internal(error.to_string()))?;
    let to_message = |chunk: &[u8]| CommandOutput {
        stream: LISTING_STREAM.to_owned(),
        text: Bytes::copy_from_slice(chunk),
        exit_code: None,
    };
    let mut messages: Vec<_> = json.chunks(LISTING_CHUNK_BYTES).map(to_message).collect();
    messages.push(CommandOutput { exit_code: Some(0), ..CommandOutput::default() });
    Ok(stream::iter(messages).map(Ok).boxed())
}

fn authorize_remote(
    context: &ApiContext,
    caller: &Caller,
    (project, directory): (&str, &str),
) -> ApiResult<()> {
    if !is_valid_name(project) {
        return Err(Status::invalid_argument(format!("{project:?} is not a valid project name")));
    }
    check_directory(directory)?;
    context.authorize(caller, Role::Deployer, Scope::Project(project), "deploying")
}

/// Receives a git push to `project`. `directory` is the location of `temps.toml` within the repository.
pub(crate) async fn receive(
    context: &ApiContext,
    caller: &Caller,
    (project, directory): (&str, &str),
    stage: PushStage,
    input: BoxStream<'static, Bytes>,
) -> ApiResult<ApiStream<CommandOutput>> {
    authorize_remote(context, caller, (project, directory))?;
    // Catch up with the log, so that this node knows the refs that were just pushed to another node.
    context.read_best_effort().await;
    let (token, token_guard) = issue_token(context, caller.clone())?;
    let sender = caller.name().to_owned();
    let push = Push { project: project.to_owned(), directory: directory.to_owned(), sender, token, stage };
    let lines = context.repositories.receive(push, input).map_err(Status::failed_precondition);
    // Keep the token valid until the output stream is dropped.
    let lines = lines.inspect(move |_| {
        let _ = &token_guard;
    });
    Ok(context.stream_while_authorized(caller, lines.boxed()))
}

/// Checks that `directory` is a relative path that stays inside a repository, or is empty.
pub(crate) fn check_directory(directory: &str) -> ApiResult<()> {
    let is_valid_segment =
        |segment: &str| !matches!(segment, "" | "." | ".." | ".git") && !segment.contains(char::is_control);
    if directory.is_empty()
        || (directory.len() <= MAX_DIRECTORY_BYTES && directory.split('/').all(is_valid_segment))
    {
        return Ok(());
    }
    Err(Status::invalid_argument(format!("{directory:?} is not a valid directory within a repository")))
}
