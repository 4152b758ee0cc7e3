//! `temps cluster`: status, join tokens, upgrades, the setup code and certificates.

mod acme;
mod domain;

use serde_json::json;
use temps_core::text::parse::duration;
use temps_wire::client::Api;
use temps_wire::proto::{
    ClusterStatusRequest, ClusterStatusResponse, CreateJoinTokenRequest, UpgradeClusterRequest,
};
use temps_wire::wording::machine;

use super::servers::create;
use super::{addresses, authority, render_table};
use crate::commands::Console;
use crate::commands::access::people;
use crate::commands::backups::recovery_key;
use crate::exit::{Code, Failure};
use crate::json;
use crate::screen::escape;
use crate::settings::ConfirmArgs;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum ClusterCommand {
    /// Create a cluster on fresh machines through SSH, or recover a lost cluster onto them
    Create(Box<create::CreateArgs>),
    /// Show the leader, log index and nodes, as seen by the connected node
    Status,
    /// Create a join token for new machines
    #[command(after_help = "Example, on the new machine:\n  temps server --join HOST:PORT --token TOKEN")]
    Token {
        /// How long the token is valid
        #[arg(long, default_value = "1h", value_name = "DURATION", value_parser = duration::parse)]
        ttl: u64,
        /// How many machines can join with the token
        #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        uses: u32,
    },
    /// Manage public addresses, which fail over when a machine goes down
    #[command(subcommand, visible_alias = "addresses")]
    Address(addresses::AddressCommand),
    /// Show or change the domain under which applications get their default host names
    Domain(domain::DomainArgs),
    /// Create a setup code that lets the first admin set a password
    #[command(
        after_help = "A new setup code replaces the previous one. A cluster also prints a code when it first starts."
    )]
    SetupCode {
        /// How long the code is valid
        #[arg(long, default_value = "1h", value_name = "DURATION", value_parser = duration::parse)]
        ttl: u64,
    },
    /// Generate the key needed to decrypt and restore backups
    RecoveryKey(recovery_key::RecoveryKeyArgs),
    /// Enable this version's new features once all nodes run it
    #[command(
        after_help = "New features are enabled automatically three days after the last node is upgraded. From then on, an older\n\
        version of temps can no longer start on the cluster's nodes."
    )]
    Upgrade(ConfirmArgs),
    /// Print the cluster's CA certificate, for clients such as curl
    #[command(after_help = "Example:\n  temps cluster ca > ca.pem")]
    Ca,
    /// Rotate the certificate authority that clients use to verify the cluster
    RotateCa(authority::RotateCaArgs),
    /// Order certificates for all domains from Let's Encrypt or another ACME server
    Acme(acme::AcmeArgs),
}

pub(in crate::commands) async fn run(
    console: &mut Console,
    command: ClusterCommand,
) -> Result<Code, Failure> {
    match command {
        ClusterCommand::Create(args) => create::run(console, *args).await,
        ClusterCommand::Status => show_status(console).await,
        ClusterCommand::Token { ttl, uses } => create_join_token(console, ttl, uses).await,
        ClusterCommand::Address(args) => addresses::run(console, args).await,
        ClusterCommand::Domain(args) => domain::run(console, args).await,
        ClusterCommand::SetupCode { ttl } => people::create_setup_code(console, ttl).await,
        ClusterCommand::RecoveryKey(args) => recovery_key::run(console, args).await,
        ClusterCommand::Upgrade(consent) => upgrade(console, consent).await,
        ClusterCommand::Ca => authority::print_certificates(console).await,
        ClusterCommand::RotateCa(args) => authority::rotate(console, args).await,
        ClusterCommand::Acme(args) => acme::run(console, args).await,
    }
}

async fn show_status(console: &mut Console) -> Result<Code, Failure> {
    let status = console.client()?.send(&ClusterStatusRequest {}, Api::cluster_status).await?;
    let value = json!({
        "node": status.node,
        "leader": status.leader,
        "term": status.term,
        "index": status.index,
        "state_hash": status.state_hash,
        "quorum": status.quorum,
        "version": status.version,
        "known_version": status.known_version,
        "nodes": status.nodes.iter().map(json::node).collect::<Vec<_>>(),
        "recovery_key": status.recovery_key.as_ref().map(|key| json!({
            "recipient": key.recipient, "set_ms": key.set_ms, "by": key.by,
        })),
    });
    console.print_result(&value, &render_status(&status))
}

fn render_status(status: &ClusterStatusResponse) -> String {
    let leader = status.leader.map_or("none".to_owned(), |id| {
        status.nodes.iter().find(|n| n.id == id).map_or(format!("n{id}"), |n| escape(&n.name))
    });
    let quorum_text =
        if status.quorum { "yes" } else { "no: changes are refused, applications keep serving" };
    let key = match &status.recovery_key {
        Some(key) => format!("created by {}", escape(&key.by)),
        None => {
            "none; a key is needed to restore the cluster, so create one with  temps cluster recovery-key"
                .to_owned()
        }
    };
    let version = match (status.version, status.known_version) {
        (current, supported) if current < supported => {
            format!(
                "log format {current}; the upgrade to format {supported} happens automatically within three days. Upgrade now with  temps cluster upgrade"
            )
        }
        (current, _) => format!("log format {current}"),
    };
    let hash = escape(status.state_hash.get(..16).unwrap_or(&status.state_hash));
    format!(
        "answered by  {}\nleader       {leader} (term {})\nquorum       {quorum_text}\nlog index    {}\nstate hash   {hash}\nversion      {version}\nrecovery key {key}\n\n{}",
        escape(&status.node),
        status.term,
        status.index,
        render_table(&status.nodes),
    )
}

async fn upgrade(console: &mut Console, consent: ConfirmArgs) -> Result<Code, Failure> {
    let question = "Older versions of temps will no longer start on these nodes. Upgrade the cluster now?";
    console.confirm(question, consent)?;
    let no_change = console.client()?.send(&UpgradeClusterRequest {}, Api::upgrade_cluster).await?.no_change;
    let text = match no_change {
        true => "The cluster already uses the newest log format that all nodes support.",
        false => "The cluster was upgraded; new features are enabled.",
    };
    console.print_result(&json!({ "no_change": no_change }), text)
}

async fn create_join_token(console: &mut Console, ttl_ms: u64, uses: u32) -> Result<Code, Failure> {
    if ttl_ms == 0 {
        return Err(Failure::usage("--ttl must be greater than 0").help("for example: --ttl 1h"));
    }
    let request = CreateJoinTokenRequest { ttl_ms, uses };
    let token = console.client()?.send(&request, Api::create_join_token).await?.token;
    if console.screen.is_json() {
        console.screen.print_json(&json!({ "token": token, "ttl_ms": ttl_ms, "uses": uses }))?;
    } else {
        console
            .screen
            .note(&format!("{}; the token is shown only once.", machine::join_token_summary(ttl_ms, uses)));
        console.screen.print(&escape(&token))?;
    }
    Ok(Code::Success)
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::{ClusterStatusResponse, Node};

    use super::render_status;

    #[test]
    fn status_explains_missing_quorum() {
        let node = Node { id: 1, name: "n1".to_owned(), status: "up".to_owned(), ..Node::default() };
        let status = ClusterStatusResponse {
            node: "n1".to_owned(),
            term: 4,
            index: 99,
            nodes: vec![node],
            state_hash: "ab".repeat(32),
            ..ClusterStatusResponse::default()
        };
        let output = render_status(&status);
        assert!(output.contains("leader       none (term 4)"), "{output}");
        assert!(
            output.contains("quorum       no: changes are refused, applications keep serving"),
            "{output}"
        );
        assert!(output.contains("state hash   abababababababab\n"), "{output}");
        let status_with_leader = ClusterStatusResponse { leader: Some(1), quorum: true, ..status };
        assert!(render_status(&status_with_leader).contains("leader       n1 (term 4)\nquorum       yes\n"));
    }
}
