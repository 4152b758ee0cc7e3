//! `temps login`, `logout` and `whoami`.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use temps_deploy::versions;
use temps_identity::token::{ApiToken, Fingerprint};
use temps_project::text_file;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{LogInRequest, LogOutRequest, LogOutResponse, Node, WhoAmIRequest, WhoAmIResponse};

use super::{grant, password};
use crate::commands::context::first_free;
use crate::commands::nodes::known_nodes;
use crate::commands::{Console, SecretArg, context};
use crate::connection;
use crate::exit::{Code, Failure};
use crate::json::text_or_null;
use crate::screen::escape;
use crate::settings::{Context, Credentials, DEFAULT_CONTEXT, Origin, Setting, Settings};

/// How long `logout` waits for the cluster. The login is removed from this computer in any case.
const LOGOUT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, clap::Args)]
#[command( group = clap::ArgGroup::new("source").required(true).args(["user", "token", "token_stdin", "token_file"]),
    after_help = "You only need to specify one node: the CLI discovers the other nodes and keeps the list up to date.\n\n\
    Examples:\n  temps login a.example.com:7400 --user anna@example.com --fingerprint=FINGERPRINT\n  temps login 10.0.0.1:7400 10.0.0.2:7400 --token-file token.txt\n  pass show temps | temps login node.example.com:7400 --token-stdin --context prod\n\n\
    A token belongs to one cluster: the CLI refuses to connect to nodes of another cluster."
)]
pub struct LoginArgs {
    /// Cluster nodes, tried in order
    #[arg(required = true, value_name = "HOST:PORT")]
    endpoints: Vec<String>,
    /// Log in with this person's password and second factor. The dashboard's Account page shows the whole command
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Identifies the cluster, so that no other server gets the password. Defaults to that of the saved login
    #[arg(long, requires = "user", allow_hyphen_values = true)]
    fingerprint: Option<Fingerprint>,
    /// The API token. Other users of this machine may see it in the process list while the command runs
    #[arg(long, value_name = "TOKEN")]
    token: Option<SecretArg>,
    /// Read the token from stdin
    #[arg(long)]
    token_stdin: bool,
    /// Read the token from a file
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

#[derive(Clone, Debug, clap::Args)]
pub struct LogoutArgs {
    /// Also remove the context and its endpoints
    #[arg(long)]
    forget: bool,
}

pub(in crate::commands) async fn login(console: &mut Console, args: LoginArgs) -> Result<Code, Failure> {
    let context_name =
        console.settings.globals.context.clone().or_else(|| console.settings.env_vars.get("TEMPS_CONTEXT"));
    let context_name = context_name.unwrap_or_else(|| DEFAULT_CONTEXT.to_owned());
    let token = match &args.user {
        Some(name) => log_in_as(console, name, &args, &context_name).await?,
        None => read_token(console, &args)?,
    };
    let client = connection::connect(args.endpoints.clone(), &token, &console.settings);
    // Store the token only after a node has accepted it.
    let identity = client.send(&WhoAmIRequest {}, Api::who_am_i).await?;
    keep_other_cluster(console, &context_name, &token)?;
    let previous = console.settings.user_file.context.replace(context_name.clone());
    if let Some(previous) = previous.filter(|previous| *previous != context_name) {
        let note =
            format!("Commands now use the context {context_name}. To go back:  temps context use {previous}");
        console.screen.note(&escape(&note));
    }
    save(console, &context_name, args.endpoints, &token)?;
    let nodes = known_nodes::refresh(console, &client, &context_name).await;
    note_version_difference(console, &nodes);
    context::warn_if_overridden(console, &context_name);
    print_identity(console, &identity, Some(&context_name))
}

async fn log_in_as(
    console: &mut Console,
    name: &str,
    args: &LoginArgs,
    context: &str,
) -> Result<ApiToken, Failure> {
    let credentials = Credentials::load(&console.settings.paths.credentials)?;
    let saved = credentials.tokens.get(context).and_then(|text| text.parse::<ApiToken>().ok());
    let cluster = args.fingerprint.or(saved.map(|token| token.fingerprint())).ok_or_else(|| {
        Failure::usage("the cluster's fingerprint is needed, so that no other server gets your password")
            .help("copy the whole command from the dashboard's Account page")
    })?;
    let password = password::ask(console, "Password:")?;
    password::log_in(
        console,
        &args.endpoints,
        cluster,
        LogInRequest { name: name.to_owned(), password, ..Default::default() },
    )
    .await
}

/// Copies a context to a free name if it belongs to another cluster than `token`, because its token may be the only
/// one of that cluster.
fn keep_other_cluster(console: &mut Console, context: &str, token: &ApiToken) -> Result<(), Failure> {
    let credentials = Credentials::load(&console.settings.paths.credentials)?;
    let saved = credentials.of_other_cluster(context, token);
    let contexts = &console.settings.user_file.contexts;
    let Some((saved, Context { endpoints })) = saved.zip(contexts.get(context).cloned()) else {
        return Ok(());
    };
    let is_free = |name: &str| credentials.tokens.get(name).is_none_or(|text| *text == saved.reveal());
    let name = first_free(&format!("{context}-previous"), is_free);
    save(console, &name, endpoints, &saved)?;
    console.screen.note(&escape(&format!(
        "The context {context} belonged to another cluster. That login is now the context {name}."
    )));
    Ok(())
}

pub(in crate::commands) fn save(
    console: &mut Console,
    context: &str,
    endpoints: Vec<String>,
    token: &ApiToken,
) -> Result<(), Failure> {
    let Settings { paths, user_file, .. } = &mut console.settings;
    let mut credentials = Credentials::load(&paths.credentials)?;
    credentials.tokens.insert(context.to_owned(), token.reveal());
    credentials.store(&paths.credentials)?;
    user_file.contexts.insert(context.to_owned(), Context { endpoints });
    user_file.store(&paths.config)
}

fn read_token(console: &mut Console, args: &LoginArgs) -> Result<ApiToken, Failure> {
    if let Some(token) = &args.token {
        return connection::parse_token(&token.0, &Origin::Flag("the command line"));
    }
    let (bytes, origin) = match &args.token_file {
        Some(path) => (console.read_file(path)?, Origin::File(path.clone())),
        None => (console.screen.read_input()?, Origin::Flag("stdin")),
    };
    let text = text_file::decode_value(bytes).map_err(|_| Failure::usage("the token is not valid text"))?;
    connection::parse_token(&text, &origin)
}

pub(in crate::commands) async fn logout(console: &mut Console, args: LogoutArgs) -> Result<Code, Failure> {
    let Setting { value: context_name, origin } = console.settings.context();
    if origin != Origin::Default {
        console.settings.require_context(&context_name)?;
    }
    let paths = console.settings.paths.clone();
    let mut credentials = Credentials::load(&paths.credentials)?;
    let token = credentials.tokens.remove(&context_name);
    let endpoints =
        console.settings.user_file.contexts.get(&context_name).map(|context| context.endpoints.clone());
    let had_token = token.is_some();
    let mut has_ended = false;
    if let Some((token, endpoints)) = token.and_then(|text| text.parse::<ApiToken>().ok()).zip(endpoints) {
        let client = Client::new(endpoints, &token);
        let response =
            tokio::time::timeout(LOGOUT_TIMEOUT, client.send(&LogOutRequest {}, Api::log_out)).await;
        has_ended = matches!(
            response,
            Ok(Ok(LogOutResponse { ended: true }) | Err(ClientError::Unauthenticated { .. }))
        );
    }
    if had_token {
        credentials.store(&paths.credentials)?;
    }
    let user_config = &mut console.settings.user_file;
    let context_removed = args.forget && user_config.contexts.remove(&context_name).is_some();
    if context_removed {
        user_config.context = user_config.context.take().filter(|current| *current != context_name);
        user_config.store(&paths.config)?;
        console.settings.node_cache.store(&context_name, Vec::new(), &paths.nodes);
    }
    let value = json!({ "context": context_name, "logged_out": had_token, "forgotten": context_removed });
    let text = if has_ended {
        format!("Logged out of {context_name}.")
    } else if had_token {
        format!(
            "Logged out of {context_name}. The token itself stays valid; revoke it with `temps tokens revoke`, or end a personal login by changing your password."
        )
    } else {
        format!("Not logged in to {context_name}; nothing was changed.")
    };
    console.print_result(&value, &text)
}

pub(in crate::commands) async fn whoami(console: &mut Console) -> Result<Code, Failure> {
    let client = console.client()?;
    let identity = client.send(&WhoAmIRequest {}, Api::who_am_i).await?;
    let is_saved = matches!(console.settings.endpoints().origin, Origin::File(_));
    let context = is_saved.then(|| console.settings.context().value);
    note_version_difference(console, &known_nodes::try_fetch_nodes(&client).await);
    print_identity(console, &identity, context.as_deref())
}

fn note_version_difference(console: &mut Console, nodes: &[Node]) {
    if let Some(advice) = versions::advice(nodes) {
        console.screen.note(&format!("note: {advice}"));
    }
}

fn print_identity(
    console: &mut Console,
    identity: &WhoAmIResponse,
    context: Option<&str>,
) -> Result<Code, Failure> {
    let value = json!({
        "name": identity.name, "kind": text_or_null(&identity.kind), "role": text_or_null(&identity.role), "projects": identity.projects,
        "node": identity.node, "context": context,
    });
    let (name, node) = (escape(&identity.name), escape(&identity.node));
    let roles = grant::describe_roles(&identity.role, &identity.projects);
    let cluster = context.map_or_else(|| console.settings.cluster_name(), |name| format!("context {name}"));
    console.print_result(&value, &format!("{name} ({roles}) at node {node}, {cluster}"))
}
