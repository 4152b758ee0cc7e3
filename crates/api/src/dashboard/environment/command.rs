//! Runs a one-off command from an environment's page and shows its output.

use std::time::Duration;

use askama::Template;
use futures_util::stream::{self, StreamExt};
use temps_core::text;
use temps_wire::proto::{Deployment, EnvironmentStatus, StartCommand};
use tonic::Status;

use crate::dashboard::choices::Target;
use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Refusal, form};
use crate::dashboard::layout::Layout;
use crate::dashboard::session::Session;
use crate::dashboard::{PageResult, format, render};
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

form! {
    pub(super) struct RunCommand(env: &EnvironmentStatus, deployments: &[Deployment]) {
        target: Target = Field::hidden(Target::new(&env.project, &env.environment)),
        command: String = Field::text("Command")
            .example("./manage.py migrate")
            .hint(format!(
                "It is stopped after {}. For an interactive shell, run: temps run -p {} -e {} -- sh",
                timeout_text(),
                env.project,
                env.environment
            )),
        deployment: Option<u64> = Field::choice("With the release and variables of", releases(env, deployments))
            .value(deployments.first().filter(|_| env.release.is_none()).map(|newest| newest.number))
            .about(&["deployment", "release"]),
    } => Button::new("Run").folded("Run a command").styled("stacked")
}

fn releases(env: &EnvironmentStatus, deployments: &[Deployment]) -> Vec<(String, String)> {
    let live = env.release.map(|_| (String::new(), "the live release".to_owned()));
    let others = deployments.iter().map(|deployment| {
        let (number, status) = (deployment.number, format::deployment_status(deployment));
        (number.to_string(), format!("#{number}: {}", status.text))
    });
    live.into_iter().chain(others).collect()
}

fn timeout_text() -> String {
    text::duration(u64::try_from(COMMAND_TIMEOUT.as_millis()).unwrap_or(u64::MAX))
}

impl Action for RunCommand {
    async fn run(self, session: &Session, answer: Answer) -> Result<Done, Refusal> {
        if answer.is_repeated {
            let message = "This page has already started the command, so it was not started again. To run it \
                           once more, submit this form.";
            return Err(Status::already_exists(message).into());
        }
        Ok(Done::Page(run(session, self).await?))
    }
}

async fn run(session: &Session, form: RunCommand) -> PageResult {
    let RunCommand { target: Target { project, environment }, command, deployment } = form;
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
    let outcome = match (tokio::time::timeout(COMMAND_TIMEOUT, read_output).await, exit_code) {
        (Ok(Err(status)), _) => return Err(status.into()),
        (Ok(Ok(())), None) => "The command exited.".to_owned(),
        (Ok(Ok(())), Some(code)) => format!("The command exited with code {code}."),
        (Err(_), _) => {
            format!("The command was stopped after {}. `temps run` has no time limit.", timeout_text())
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
