//! Runs one-off user commands in an environment, on a node that has the release.
//!
//! A command starts only when the stream's first message arrives, so a client whose stream breaks before then
//! can retry without running the command twice. The command is written to the replicated log before it runs,
//! so the audit trail survives a failure of this node.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use temps_core::command::{Command, Lifecycle};
use temps_core::model::{
    ClusterState, Deployment, DeploymentId, DesiredState, Instance, InstanceId, Node, ObservedState, Release,
    Role,
};
use temps_wire::proto::{CommandInput, CommandOutput, StartCommand};
use tonic::{Status, Streaming};

use crate::auth::caller::Caller;
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::handlers::databases::relay;
use crate::handlers::projects::environments::find;
use crate::limits;
use crate::result::{ApiResult, ApiStream};

/// How long to wait for the stream's first message, which starts the command.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of command arguments, and maximum size of each argument.
const MAX_ARGS: usize = 1_000;
const MAX_ARG_BYTES: usize = 100_000;
/// The process type to use if the request does not name one. Applies only if the release defines this
/// process.
const DEFAULT_PROCESS: &str = "web";

pub(crate) async fn run_command(
    context: &ApiContext,
    caller: Caller,
    input: Streaming<CommandInput>,
) -> ApiResult<ApiStream<CommandOutput>> {
    let context = context.clone();
    let output = async move {
        let (start, input) = read_start_message(input).await?;
        run(&context, &caller, start, input).await
    };
    Ok(stream::once(output).try_flatten().boxed())
}

/// Runs a command on this node on behalf of a peer. The peer has already authorized the command.
pub(crate) fn run_locally(context: &ApiContext, input: Streaming<CommandInput>) -> ApiStream<CommandOutput> {
    let context = context.clone();
    let output = async move {
        let (start, input) = read_start_message(input).await?;
        Ok::<_, Status>(start_locally(&context, start, input))
    };
    stream::once(output).try_flatten().boxed()
}

/// Reads the start message and returns it with the remaining input. A broken connection closes the input.
pub(crate) async fn read_start_message(
    mut input: Streaming<CommandInput>,
) -> ApiResult<(StartCommand, BoxStream<'static, CommandInput>)> {
    let first_message = tokio::time::timeout(START_TIMEOUT, input.message()).await;
    let first_message = first_message
        .map_err(|_| Status::deadline_exceeded("timed out waiting for the client to send the command"))??;
    let start = first_message.and_then(|first_message| first_message.start);
    let start =
        start.ok_or_else(|| Status::invalid_argument("the first message must specify the command to run"))?;
    let input = input.take_while(|message| std::future::ready(message.is_ok()));
    Ok((start, input.filter_map(|message| std::future::ready(message.ok())).boxed()))
}

/// Runs a command on a suitable node on behalf of the caller, until the command exits or the response stream
/// is dropped.
pub(crate) async fn run(
    context: &ApiContext,
    caller: &Caller,
    mut start: StartCommand,
    input: BoxStream<'static, CommandInput>,
) -> ApiResult<ApiStream<CommandOutput>> {
    let is_database_operation = !start.database_operation.is_empty();
    if is_database_operation {
        context.authorize(
            caller,
            Role::Deployer,
            Scope::Project(&start.project),
            "connecting to a database",
        )?;
        start = crate::handlers::databases::operation_command(&*context.read_fresh().await?, &start)?;
    }
    let scope = match start.instance {
        Some(number) => Scope::Instance(number),
        None => Scope::Project(&start.project),
    };
    context.authorize(caller, Role::Deployer, scope, "running commands")?;
    limits::check_text_length("the terminal type", &start.terminal_kind)?;
    if start.words.iter().all(|arg| arg.trim().is_empty()) {
        return Err(Status::invalid_argument("there is no command to run"));
    }
    if start.words.len() > MAX_ARGS || start.words.iter().any(|arg| arg.len() > MAX_ARG_BYTES) {
        return Err(Status::invalid_argument(format!(
            "a command may have at most {MAX_ARGS} arguments, each up to {MAX_ARG_BYTES} bytes long; send larger data on standard input"
        )));
    }
    if start.deployment.is_some() && (start.instance.is_some() || start.beside) {
        return Err(Status::invalid_argument(
            "a command runs either in an instance or with the release of a deployment; specify only one",
        ));
    }
    let state = context.read_fresh().await?;
    let node = select_node(context, &state, &mut start)?;
    if !is_database_operation && temps_core::databases::find(&state, &start.project).is_some() {
        // Such a container can read the key of a bucket that the whole cluster shares.
        context.authorize(
            caller,
            Role::Admin,
            Scope::Cluster,
            "running commands in a database's container",
        )?;
        if start.instance.is_none() {
            return Err(Status::failed_precondition(
                "a database runs no standalone commands; use `temps exec`",
            ));
        }
    }
    let deployment_suffix = start.deployment.map(|id| format!(" (deployment #{id})")).unwrap_or_default();
    let command = Command::Lifecycle(Lifecycle::RunCommand {
        project: start.project.clone(),
        environment: start.environment.clone(),
        instance: start.instance.map(InstanceId),
        command: audit_summary(&start.words) + &deployment_suffix,
    });
    context.propose_change(&caller.clone().without_deduplication(), command).await?;
    Ok(context.stream_while_authorized(caller, start_on(context, node, start, input).await?))
}

/// Starts a one-off command on `node`, which may be this node or another. The caller must already have
/// authorized the command.
pub(in crate::handlers) async fn start_on(
    context: &ApiContext,
    node: &Node,
    start: StartCommand,
    input: BoxStream<'static, CommandInput>,
) -> ApiResult<ApiStream<CommandOutput>> {
    if node.id == context.ledger.node() {
        return Ok(start_locally(context, start, input));
    }
    let start_message = CommandInput { start: Some(start), ..CommandInput::default() };
    let input = stream::iter([start_message]).chain(input).boxed();
    let mut peer = context.peers.follow_client(node.id, &node.control_addr);
    let response = peer.run_command(input).boxed().await.map_err(|status| {
        Status::unavailable(format!("node {} cannot run the command: {}", node.name, status.message()))
    })?;
    Ok(response.into_inner().boxed())
}

fn start_locally(
    context: &ApiContext,
    start: StartCommand,
    input: BoxStream<'static, CommandInput>,
) -> ApiStream<CommandOutput> {
    match relay::find_target(context, &start) {
        Some(address) => relay::open(address, input),
        None => context.commands.run(start, input).map_err(Status::failed_precondition).boxed(),
    }
}

/// Returns the program and its subcommand, if any, such as `./manage.py migrate`. Omits options and values,
/// which may contain secrets.
fn audit_summary(args: &[String]) -> String {
    let tokens = args.iter().flat_map(|arg| arg.split_whitespace());
    let is_positional = |arg: &&str| !arg.starts_with('-') && !arg.contains('=');
    tokens.take_while(is_positional).take(2).collect::<Vec<_>>().join(" ")
}

/// Selects the node to run the command on, and fills in the project, environment, deployment, process and
/// instance in `start` as needed.
fn select_node<'a>(
    context: &ApiContext,
    state: &'a ClusterState,
    start: &mut StartCommand,
) -> ApiResult<&'a Node> {
    if let Some(id) = start.instance.map(InstanceId) {
        let not_found_error = || Status::not_found(format!("there is no instance {id}"));
        let instance = state.instances.get(&id).ok_or_else(not_found_error)?;
        let environment = state.environments.get(&instance.environment).ok_or_else(not_found_error)?;
        start.project = state.project_of_environment(environment.id).ok_or_else(not_found_error)?.to_owned();
        start.environment.clone_from(&environment.name);
        return instance_node(state, instance);
    }
    limits::check_environment(&start.project, &start.environment)?;
    let environment = find(state, &start.project, &start.environment)?;
    let target = format!("{} ({})", start.project, start.environment);
    // If the environment has no live release, use the newest release that can start, or else the newest of
    // all. Do this only if the client can display notes, because the user must be told which release the
    // command runs in and whether the volumes are mounted.
    if start.notes && start.deployment.is_none() && !start.beside && state.live_release(environment).is_none()
    {
        let deployments = || state.deployments_of(environment.id);
        start.deployment =
            deployments().find(|d| state.can_start(d.to)).or(deployments().next()).map(|d| d.id.0);
    }
    let release = match start.deployment.map(DeploymentId) {
        Some(id) => {
            // Treat another environment's deployment as missing, so that the error does not reveal that it
            // exists.
            let deployment = state.deployments.get(&id).filter(|d| d.environment == environment.id);
            let deployment = deployment.ok_or_else(|| {
                Status::not_found(format!("{target} has no deployment {id}; see `temps deployments list`"))
            })?;
            stored_release(state, deployment)?
        }
        None => state
            .live_release(environment)
            .ok_or_else(|| Status::failed_precondition(format!("{target} has no release yet")))?,
    };
    if temps_core::volumes::is_held(state, environment.id) {
        return Err(Status::failed_precondition(format!(
            "the volumes of {target} are being replaced; try again in a moment"
        )));
    }
    let processes = &release.spec.processes;
    if start.process.is_empty() {
        let default_process =
            processes.keys().find(|name| *name == DEFAULT_PROCESS).or_else(|| processes.keys().next());
        start.process = default_process.cloned().unwrap_or_default();
    }
    if !processes.contains_key(&start.process) {
        let names: Vec<_> = processes.keys().map(String::as_str).collect();
        return Err(Status::not_found(format!(
            "{target} has no process {:?}; available processes: {}",
            start.process,
            names.join(", ")
        )));
    }
    let ready_instances = || {
        let instances = state.instances_in(environment.id).filter(|i| i.desired == DesiredState::Run);
        instances.filter(|i| i.process == start.process && i.observed == ObservedState::Ready && !i.lost)
    };
    if start.beside {
        let instance = ready_instances().max_by_key(|i| (i.release == release.id, i.id));
        let instance = instance.ok_or_else(|| {
            Status::failed_precondition(format!(
                "process `{}` of {target} has no ready instance",
                start.process
            ))
        })?;
        start.instance = Some(instance.id.0);
        return instance_node(state, instance);
    }
    let local_id = context.ledger.node();
    let digest = release.artifact.as_ref().map(|artifact| artifact.digest.as_str()).unwrap_or_default();
    let has_release =
        |node: &&Node| node.can_run(release.source.runtime()) && node.artifacts.contains(digest);
    let node_priority = |node: &&Node| {
        let runs_release = ready_instances().any(|i| i.node == node.id && i.release == release.id);
        (environment.volume_node == Some(node.id), !node.cordoned, runs_release, node.id == local_id)
    };
    state.up_nodes().filter(has_release).max_by_key(node_priority).ok_or_else(|| {
        Status::unavailable(format!("no live node has the release of {target}; try again in a moment"))
    })
}

/// Returns a deployment's release. Fails if no node has the release's image or bundle.
fn stored_release<'a>(state: &'a ClusterState, deployment: &Deployment) -> ApiResult<&'a Release> {
    let (id, release) = (deployment.id, state.releases.get(&deployment.to));
    let problem = match release.and_then(|release| Some((release, release.artifact.as_ref()?))) {
        Some((release, artifact)) if state.nodes.values().any(|n| n.artifacts.contains(&artifact.digest)) => {
            return Ok(release);
        }
        Some(_) => format!("the release of deployment {id} has been removed from the nodes; deploy it again"),
        None if deployment.phase.is_terminal() => format!(
            "deployment {id} has no image, because its build did not finish; see `temps deployments logs {}`",
            id.0
        ),
        None => format!("the image of deployment {id} is not built yet; try again when it is"),
    };
    Err(Status::failed_precondition(problem))
}

fn instance_node<'a>(state: &'a ClusterState, instance: &Instance) -> ApiResult<&'a Node> {
    if !instance.occupies_node() {
        return Err(Status::failed_precondition(format!("{} is no longer running", instance.id)));
    }
    state.up_nodes().find(|node| node.id == instance.node).ok_or_else(|| {
        let name = state.node_name(instance.node);
        Status::unavailable(format!("{} is on node {name}, which is unreachable", instance.id))
    })
}

#[cfg(test)]
mod tests {
    use super::audit_summary;

    #[test]
    fn audit_summary_omits_options_and_values() {
        for (args, expected) in [
            (&["./manage.py", "shell"][..], "./manage.py shell"),
            (&["psql", "--password=x"], "psql"),
            (&["env", "KEY=x", "sh"], "env"),
            (&["rake db:migrate && echo done"], "rake db:migrate"),
            (&["sh", "-c", "echo secret"], "sh"),
        ] {
            let args: Vec<_> = args.iter().map(|arg| (*arg).to_owned()).collect();
            assert_eq!(audit_summary(&args), expected);
        }
    }
}
