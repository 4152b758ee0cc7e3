//! Enrolls a node in a cluster: bootstraps a new cluster, joins one, or resumes an existing membership.

use std::path::Path;
use std::time::Duration;
use std::{fmt, fs};

use anyhow::{Context, Result, anyhow, bail};
use temps_core::command::{Access, Command, NewCode, NewNode};
use temps_core::model::{Millis, NodeId};
use temps_identity::token::{ApiToken, CodeSecret, JoinToken};
use temps_identity::{NodeIdentity, certificate, pending_csr};
use temps_ledger::{Ledger, Proposal, wall_clock};
use temps_raft::RaftLedger;
use temps_wire::client::{self, ClientError};
use temps_wire::proto::{JoinRequest, JoinResponse};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::recovery;
use crate::config::{ClusterSetup, Config, RawConfig};
use crate::server::files::{admin_token_file, identity_dir};
use crate::server::{Node, RestoreOptions, ServerArguments, StartMode, files};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// ID of the node that bootstraps a cluster.
const FIRST_NODE: NodeId = NodeId(1);
/// Lifetime of the first admin's setup code: one day, because the operator may not read the log right away.
const SETUP_CODE_TTL_MS: u64 = 24 * 60 * 60 * 1_000;
/// Delay between attempts to become a voting Raft member.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Exit code when the node is in no cluster and needs an operator to configure one (`EX_CONFIG` in
/// sysexits.h).
pub(crate) const NO_CLUSTER_EXIT_CODE: u8 = 78;

/// Error for a node that does not belong to a cluster. Restarting will not help.
#[derive(Debug)]
pub(crate) struct NoClusterError(String);

impl fmt::Display for NoClusterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "this node belongs to no cluster: {}", self.0)
    }
}

impl std::error::Error for NoClusterError {}

const NOT_CONFIGURED_HELP: &str = "neither `bootstrap` nor `join` is configured. Edit the configuration file (by default /etc/temps/server.toml) and set `advertise` at the top. To create a cluster, set `bootstrap = true` under [cluster]. To join one, set `join` and `token_file` there instead. Then restart the server. On the command line, use --bootstrap or --join ENDPOINT --token TOKEN (create a token with `temps cluster token`)";

/// Determines the start mode from the flags, falling back to the configuration file.
pub(crate) fn resolve_start_mode(flags: &ServerArguments, raw_config: &RawConfig) -> Result<StartMode> {
    let token = match (&flags.token, &flags.token_file) {
        (Some(token), _) => Some(token.trim().to_owned()),
        (None, Some(path)) => Some(read_token(path)?),
        (None, None) => None,
    };
    let dir = identity_dir(&raw_config.data_dir());
    // Without access to the directory, we cannot determine whether this node is already a member.
    dir.try_exists().with_context(|| format!("cannot access {}", dir.display()))?;
    let is_member = NodeIdentity::exists(&dir);
    if let (Some(backup), Some(key)) = (&flags.restore, &flags.key_file) {
        let backup = backup.clone();
        let key_file = key.clone();
        return Ok(StartMode::Restore(RestoreOptions { backup, key_file, trial: flags.trial }));
    }
    match (flags.bootstrap, &flags.join, raw_config.cluster_setup()?) {
        (true, _, _) | (false, None, ClusterSetup::Bootstrap) => Ok(StartMode::Bootstrap),
        (false, Some(endpoint), _) => match token {
            Some(token) => Ok(StartMode::Join { endpoint: endpoint.clone(), token }),
            None => bail!("--join needs --token or --token-file"),
        },
        (false, None, ClusterSetup::Join { endpoint, token_file }) => {
            let token = match (token, token_file) {
                (Some(token), _) => Ok(token),
                (None, Some(path)) => read_token(&path),
                (None, None) => {
                    Err(anyhow!("cluster.join needs cluster.token_file, the file with the join token"))
                }
            };
            match token {
                Ok(token) => Ok(StartMode::Join { endpoint, token }),
                // The operator may have deleted the join token after the node joined.
                Err(_) if is_member => Ok(StartMode::Existing),
                Err(error) => Err(NoClusterError(format!("{error:#}")).into()),
            }
        }
        (false, None, ClusterSetup::Unspecified) if is_member => Ok(StartMode::Existing),
        (false, None, ClusterSetup::Unspecified) => {
            Err(NoClusterError(NOT_CONFIGURED_HELP.to_owned()).into())
        }
    }
}

fn read_token(path: &Path) -> Result<String> {
    let text = fs::read_to_string(path);
    let text = text.with_context(|| format!("cannot read the join token in {}", path.display()))?;
    Ok(text.trim().to_owned())
}

/// Loads the node's identity, or obtains one by bootstrapping, joining or restoring a cluster.
pub(crate) async fn load_or_create_identity(config: &Config, start_mode: &StartMode) -> Result<NodeIdentity> {
    let dir = identity_dir(&config.data_dir);
    if NodeIdentity::exists(&dir) {
        if matches!(start_mode, StartMode::Restore(_)) {
            info!(
                data_dir = %config.data_dir.display(),
                "skipping restore because this node already belongs to a cluster; to restore here, move the node's data directory away first"
            );
        }
        return renew_if_due(NodeIdentity::load(&dir)?, &dir, wall_clock());
    }
    let identity = match start_mode {
        StartMode::Bootstrap => NodeIdentity::bootstrap(config.initial_domain(), FIRST_NODE)?,
        StartMode::Join { endpoint, token } => join(config, &dir, endpoint, token).await?,
        StartMode::Restore(options) => recovery::restore(config, options)?,
        StartMode::Existing => return Err(NoClusterError(NOT_CONFIGURED_HELP.to_owned()).into()),
    };
    identity.save(&dir)?;
    Ok(identity)
}

/// Renews the node's certificate if at most a third of its lifetime remains. Expired certificates are renewed
/// too, so a long downtime never locks a node out. The key is kept, because other nodes use it to identify
/// this node.
fn renew_if_due(identity: NodeIdentity, dir: &Path, now: Millis) -> Result<NodeIdentity> {
    let cert_info =
        certificate::parse(&identity.cert_pem, &identity.key_pem).map_err(|error| anyhow!(error))?;
    let lifetime = cert_info.not_after.saturating_sub(cert_info.not_before);
    if cert_info.not_after.saturating_sub(now) > lifetime / 3 {
        return Ok(identity);
    }
    let (csr, _) = pending_csr(dir)?;
    let renewed_identity =
        NodeIdentity { cert_pem: identity.ca().sign_node(&csr, identity.node)?, ..identity };
    renewed_identity.save(dir)?;
    info!("renewed this node's certificate");
    Ok(renewed_identity)
}

/// Checks the form of a join token. Only the cluster knows whether the token is still valid.
pub(crate) fn check_join_token(token: &str) -> Result<()> {
    let to_error = |error| NoClusterError(format!("the join token cannot be used: {error}")).into();
    token.parse::<JoinToken>().map(drop).map_err(to_error)
}

async fn join(config: &Config, dir: &Path, endpoint: &str, token: &str) -> Result<NodeIdentity> {
    let (response, key_pem) = send_join_request(config, dir, endpoint, token).await.map_err(|error| {
        // Pass possibly transient errors through unchanged, so that the service manager restarts the server.
        match error.downcast_ref::<ClientError>() {
            Some(
                ClientError::Unreachable { .. }
                | ClientError::NoQuorum { .. }
                | ClientError::Unsupported { .. }
                | ClientError::Other { .. },
            ) => error,
            Some(_) => NoClusterError(format!("{error:#}")).into(),
            None => error,
        }
    })?;
    for problem in &response.problems {
        warn!("{problem}");
    }
    Ok(NodeIdentity::from_join_response(response.certificate, key_pem, response.ca, response.ca_key)?)
}

/// Sends a join request to a cluster node. Idempotent, because it reuses the key stored in `dir`.
async fn send_join_request(
    config: &Config,
    dir: &Path,
    endpoint: &str,
    token: &str,
) -> Result<(JoinResponse, String)> {
    let token: JoinToken = token.parse().context("invalid join token")?;
    let (csr, key_pem) = pending_csr(dir)?;
    let response = client::join(endpoint, &token, join_request(config, csr))
        .await
        .with_context(|| format!("cannot join the cluster at {endpoint}"))?;
    Ok((response, key_pem))
}

fn join_request(config: &Config, csr: Vec<u8>) -> JoinRequest {
    JoinRequest {
        token: String::new(),
        name: config.name.clone(),
        control: config.advertise_addr.clone(),
        edge_peer: config.edge_advertise_addr.clone(),
        edge_http: config.edge_http.to_string(),
        version: VERSION.to_owned(),
        csr: csr.into(),
    }
}

/// Writes the first log entries of a new cluster. An interrupted bootstrap is completed on the next start.
pub(crate) async fn bootstrap_cluster(node: &Node, start_mode: &StartMode) -> Result<()> {
    if !matches!(start_mode, StartMode::Bootstrap) || node.id() != FIRST_NODE {
        return Ok(());
    }
    let state = node.ledger.state();
    if node.ledger.is_bootstrapped().await? && state.nodes.contains_key(&FIRST_NODE) {
        return Ok(());
    }
    let path = admin_token_file(&node.config.data_dir);
    let token: ApiToken = match fs::read_to_string(&path) {
        Ok(text) => text.parse().with_context(|| format!("{} is damaged", path.display()))?,
        Err(_) => {
            let token = ApiToken::random(node.identity.ca_fingerprint()?);
            files::replace(&path, token.reveal().as_bytes())?;
            token
        }
    };
    let init = Command::Init { domain: node.config.initial_domain().to_owned(), token_hash: token.hash() };
    node.ledger.bootstrap("founder", init).await?.result()?;
    let setup_code = create_setup_code(node).await?;
    let add_node_command =
        Command::AddNode(NewNode { fingerprint: node.identity.fingerprint()?, ..new_node(&node.config) });
    let proposal =
        Proposal { key: Some("founder".to_owned()), actor: "founder".to_owned(), command: add_node_command };
    node.ledger.propose(proposal).await?.result()?;
    info!(token_file = %path.display(), "created a cluster and wrote the admin token to a file");
    // The setup code is shown only here. It is single-use and expires.
    info!(
        code = setup_code.reveal(),
        valid_for = temps_core::text::duration(SETUP_CODE_TTL_MS),
        "use this code to become the first admin and set a password; `temps cluster setup-code` creates a new one"
    );
    Ok(())
}

/// Builds the node record for a cluster's first node, leaving the key fingerprint empty.
pub(super) fn new_node(config: &Config) -> NewNode {
    NewNode {
        name: config.name.clone(),
        control_addr: config.advertise_addr.clone(),
        edge_peer: config.edge_advertise_addr.clone(),
        edge_http: config.edge_http.to_string(),
        version: VERSION.to_owned(),
        fingerprint: String::new(),
        token_hash: None,
    }
}

/// Registers the setup code that lets the first admin set a password. The code is derived from the CA key, so
/// an interrupted bootstrap can recompute it.
async fn create_setup_code(node: &Node) -> Result<CodeSecret> {
    let cluster = node.identity.ca_fingerprint()?;
    let code = CodeSecret::derived(cluster, node.identity.ca_key_pem.as_bytes(), "founder");
    let command = Command::Access(Access::SetupCode(NewCode { hash: code.hash(), ttl: SETUP_CODE_TTL_MS }));
    let proposal =
        Proposal { key: Some("founder/setup-code".to_owned()), actor: "founder".to_owned(), command };
    node.ledger.propose(proposal).await?.result()?;
    Ok(code)
}

/// Repeats the join request until this node is a voting member, then publishes this node's addresses and
/// version.
pub(crate) fn ensure_membership(
    node: &Node,
    start_mode: &StartMode,
    shutdown: CancellationToken,
) -> impl Future<Output = Result<()>> + Send + 'static {
    let config = node.config.clone();
    let ledger = node.ledger.clone();
    let id = node.id();
    let join_target = match start_mode {
        StartMode::Join { endpoint, token } => Some((endpoint.clone(), token.clone())),
        StartMode::Bootstrap | StartMode::Restore(_) | StartMode::Existing => None,
    };
    async move {
        let join_future = join_and_publish(&config, &ledger, id, join_target);
        tokio::select! {
            () = join_future => shutdown.cancelled().await,
            () = shutdown.cancelled() => {}
        }
        Ok(())
    }
}

async fn join_and_publish(
    config: &Config,
    ledger: &RaftLedger,
    id: NodeId,
    join_target: Option<(String, String)>,
) {
    let dir = identity_dir(&config.data_dir);
    while !is_voter(ledger, id) {
        if let Some((endpoint, token)) = &join_target
            && let Err(error) = send_join_request(config, &dir, endpoint, token).await
        {
            debug!(error = format!("{error:#}"), "this node is not a voting member yet");
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    let task = "the publishing of the node's addresses and version";
    while ledger.tasks().record(task, publish_node_info(config, ledger, id).await).is_none() {
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

fn is_voter(ledger: &RaftLedger, id: NodeId) -> bool {
    ledger.status().members.get(&id).is_some_and(|member| member.is_voter)
}

async fn publish_node_info(config: &Config, ledger: &RaftLedger, id: NodeId) -> Result<()> {
    let update = Command::UpdateNode {
        node: id,
        control_addr: config.advertise_addr.clone(),
        edge_peer: config.edge_advertise_addr.clone(),
        edge_http: config.edge_http.to_string(),
        version: VERSION.to_owned(),
    };
    let proposal = Proposal { key: None, actor: format!("node {id}"), command: update };
    ledger.propose(proposal).await?.result()?;
    ledger.update_address(id, &config.advertise_addr).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use clap::Parser;
    use temps_core::model::NodeId;
    use temps_identity::NodeIdentity;
    use temps_ledger::wall_clock;

    use super::{NoClusterError, ServerArguments, StartMode, renew_if_due, resolve_start_mode};
    use crate::config::RawConfig;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        flags: ServerArguments,
    }

    /// Returns a description of the start mode that results from `flags` and the `[cluster]` section.
    fn describe_start_mode(flags: &str, cluster: &str, is_member: bool) -> String {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().display();
        fs::write(dir.path().join("token"), " from-file\n").unwrap();
        if is_member {
            fs::create_dir(dir.path().join("identity")).unwrap();
            fs::write(dir.path().join("identity/node.id"), "1").unwrap();
            fs::write(dir.path().join("identity/node.pem"), "").unwrap();
        }
        let cluster = cluster.replace("DIR", &data_dir.to_string());
        let raw: RawConfig =
            toml::from_str(&format!("data_dir = '{data_dir}'\n[cluster]\n{cluster}")).unwrap();
        let cli = TestCli::try_parse_from(std::iter::once("server").chain(flags.split_whitespace())).unwrap();
        match resolve_start_mode(&cli.flags, &raw) {
            Ok(StartMode::Bootstrap) => "bootstraps".to_owned(),
            Ok(StartMode::Join { endpoint, token }) => format!("joins {endpoint} with {token}"),
            Ok(StartMode::Existing) => "resumes".to_owned(),
            Ok(StartMode::Restore(options)) => format!("restores {}", options.backup.display()),
            Err(error) if error.is::<NoClusterError>() => format!("needs an operator: {error:#}"),
            Err(error) => format!("{error:#}"),
        }
    }

    #[test]
    fn flags_override_config_file_and_are_optional_for_members() {
        let join_config = "join = 'n1:7400'\ntoken_file = 'DIR/token'";
        for (flags, cluster, is_member, expected) in [
            ("--bootstrap", "", false, "bootstraps"),
            ("", "bootstrap = true", false, "bootstraps"),
            ("", join_config, false, "joins n1:7400 with from-file"),
            ("--token given", join_config, false, "joins n1:7400 with given"),
            ("--bootstrap", join_config, false, "bootstraps"),
            ("--join n2:7400 --token given", join_config, false, "joins n2:7400 with given"),
            ("--join n2:7400 --token given", "bootstrap = true", false, "joins n2:7400 with given"),
            ("--restore b.age --key-file k", join_config, false, "restores b.age"),
            ("", "", true, "resumes"),
            ("", "join = 'n1:7400'\ntoken_file = 'DIR/gone'", true, "resumes"),
            ("", "join = 'n1:7400'", true, "resumes"),
        ] {
            assert_eq!(describe_start_mode(flags, cluster, is_member), expected, "{flags} {cluster}");
        }
    }

    #[test]
    fn error_names_the_missing_setting() {
        for (cluster, expected) in [
            ("", "`bootstrap = true`"),
            ("join = 'n1:7400'", "cluster.join needs cluster.token_file"),
            ("join = 'n1:7400'\ntoken_file = 'DIR/gone'", "/gone"),
        ] {
            let description = describe_start_mode("", cluster, false);
            assert!(
                description.starts_with("needs an operator: ") && description.contains(expected),
                "{description}"
            );
        }
    }

    #[test]
    fn renews_expiring_certificate_with_same_key() {
        let directory = tempfile::tempdir().unwrap();
        let original_identity = NodeIdentity::bootstrap("test", NodeId(1)).unwrap();
        original_identity.save(directory.path()).unwrap();
        let renew_after_years = |years: u64| {
            renew_if_due(original_identity.clone(), directory.path(), wall_clock() + years * 31_536_000_000)
                .unwrap()
        };
        assert_eq!(renew_after_years(6), original_identity);
        for years in [7, 20] {
            let new_identity = renew_after_years(years);
            assert!(
                new_identity.cert_pem != original_identity.cert_pem
                    && new_identity.fingerprint().unwrap() == original_identity.fingerprint().unwrap()
            );
            assert_eq!(
                NodeIdentity::load(directory.path()).unwrap(),
                new_identity,
                "the renewed identity must be saved"
            );
        }
    }
}
