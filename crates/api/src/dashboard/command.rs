//! Runs a one-off command from an environment's page and shows its output.

use std::time::Duration;

use askama::Template;
use futures_util::stream::{self, StreamExt};
use temps_core::text;
use temps_wire::proto::StartCommand;
use tonic::Status;

use super::form::FormFields;
use super::layout::Layout;
use super::session::Session;
use super::{PageResult, render};
use crate::handlers::deployments::commands;

/// Time limit for a command started from the dashboard. `temps run` has no time limit.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Output is limited to this size. If it is longer, only the end is kept.
const MAX_OUTPUT_BYTES: usize = 256 << 10;

#[derive(Template)]
#[template(path = "command.html")]
struct CommandPage {
    layout: Layout,
    project: String,
    environment: String,
    command: String,
    /// Notes for the user about how the command ran, such as which release it used and whether the volumes
    /// were mounted.
    notes: Vec<String>,
    output: String,
    /// Whether earlier output was dropped.
    is_truncated: bool,
    /// Describes how the command exited.
    outcome: String,
    succeeded: bool,
}

pub(super) async fn run(
    session: &Session,
    project: String,
    environment: String,
    fields: &FormFields,
) -> PageResult {
    let command = fields.get("command").to_owned();
    let deployment =
        Some(fields.get("deployment")).filter(|text| !text.is_empty()).map(str::parse).transpose();
    let deployment =
        deployment.map_err(|_| Status::invalid_argument("expected a deployment number, such as 42"))?;
    let start = StartCommand {
        project: project.clone(),
        environment: environment.clone(),
        words: vec![command.clone()],
        deployment,
        notes: true,
        ..StartCommand::default()
    };
    let mut lines = commands::run(&session.context, &session.caller, start, stream::empty().boxed()).await?;
    let mut notes = Vec::new();
    let mut output = Vec::new();
    let mut is_truncated = false;
    let mut exit_code = None;
    let read_output = async {
        while let Some(line) = lines.next().await.transpose()? {
            if line.stream == "note" {
                notes.push(String::from_utf8_lossy(&line.text).into_owned());
                continue;
            }
            output.extend_from_slice(&line.text);
            let excess_bytes = output.len().saturating_sub(MAX_OUTPUT_BYTES);
            output.drain(..excess_bytes);
            is_truncated |= excess_bytes > 0;
            exit_code = line.exit_code.or(exit_code);
        }
        Ok::<_, Status>(())
    };
    let read_result = tokio::time::timeout(COMMAND_TIMEOUT, read_output).await;
    let outcome = match (read_result, exit_code) {
        (Ok(result), exit_code) => {
            result?;
            exit_code.map_or_else(
                || "The command exited.".to_owned(),
                |exit_code| format!("The command exited with code {exit_code}."),
            )
        }
        (Err(_), _) => {
            let timeout_text = text::duration(u64::try_from(COMMAND_TIMEOUT.as_millis()).unwrap_or(u64::MAX));
            format!("The command was stopped after {timeout_text}. `temps run` has no time limit.")
        }
    };
    let output = String::from_utf8_lossy(&output).into_owned();
    let (layout, succeeded) = (Layout::new(session, "/").await, exit_code == Some(0));
    render(&CommandPage {
        layout,
        project,
        environment,
        command,
        notes,
        output,
        is_truncated,
        outcome,
        succeeded,
    })
}
