//! Disaster recovery: restarts a cluster on this machine, either from a backup or by abandoning permanently
//! lost nodes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use temps_core::apply::{Recovery, next_node_id, recover};
use temps_core::command::NewNode;
use temps_core::model::{ClusterState, Era, Node, NodeId};
use temps_identity::recovery::RecoverySecret;
use temps_identity::token::ApiToken;
use temps_identity::{NodeIdentity, authority, generate_csr};
use temps_ledger::wall_clock;
use temps_project::text_file;
use temps_raft::StoreKey;
use temps_wire::backup::Backup;
use temps_wire::peers::Peers;
use temps_wire::proto::ReadIndexRequest;
use tonic::Code;
use tracing::{info, warn};

use super::enrollment::new_node;
use crate::config::Config;
use crate::server::{RestoreOptions, admin_token_file, files};

/// How long to wait for a response from a node that the operator declared lost.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Restores a backup with this machine as the first node, and returns the node's identity. The identity is
/// saved only later, by the caller, so an interrupted restore starts over.
pub(crate) fn restore(config: &Config, options: &RestoreOptions) -> Result<NodeIdentity> {
    let (backup, key) = read_backup(options)?;
    let identity = new_identity(&backup)?;
    let recovery = Recovery { is_trial: options.trial, ..Recovery::default() };
    let state = install_backup(config, &identity, (backup, &key), recovery)?;
    let token_file = admin_token_file(&config.data_dir);
    info!(node = %identity.node, backup = %options.backup.display(), projects = state.projects.len(), admin_token = %token_file.display(), "restored a cluster from a backup");
    warn_missing_artifacts(&state);
    Ok(identity)
}

/// Creates the identity of a restored cluster's first node.
pub(crate) fn new_identity(Backup { ca, state, .. }: &Backup) -> Result<NodeIdentity> {
    let (csr, key_pem) = generate_csr()?;
    let certificate = ca.sign_node(&csr, next_node_id(state))?;
    Ok(NodeIdentity::from_join_response(certificate, key_pem, ca.cert_pem.clone(), ca.key_pem.clone())?)
}

/// Writes the Raft log and the admin token of a cluster that is restored from a backup, with this node as its
/// only member. The caller sets only `is_trial` or `data` in `recovery`; this function fills in the rest.
pub(crate) fn install_backup(
    config: &Config,
    identity: &NodeIdentity,
    (Backup { created_at, mut state, .. }, key): (Backup, &RecoverySecret),
    recovery: Recovery,
) -> Result<ClusterState> {
    let now = wall_clock();
    let token = ApiToken::random(authority::newest_fingerprint(identity, &state.authorities)?);
    let recovery = Recovery {
        abandoned_nodes: state.nodes.keys().copied().collect(),
        new_node: Some(NewNode { fingerprint: identity.fingerprint()?, ..new_node(config) }),
        elapsed: now.saturating_sub(created_at),
        wall_time: now,
        signature: key.sign(&Era::message_to_sign(state.era.number + 1, now)),
        token_hash: Some(token.hash()),
        ..recovery
    };
    recover(&mut state, &recovery);
    rename_old_log(&config.data_dir)?;
    if recovery.is_trial {
        files::replace(&trial_file(&config.data_dir), b"")?;
    }
    files::replace(&admin_token_file(&config.data_dir), token.reveal().as_bytes())?;
    temps_raft::force_new_cluster(
        &config.data_dir,
        (identity.node, &StoreKey::derive(&identity.key_pem)),
        &config.advertise_addr,
        &state,
    )?;
    Ok(state)
}

/// Returns the decrypted backup and its key.
pub(crate) fn read_backup(
    RestoreOptions { backup, key_file, .. }: &RestoreOptions,
) -> Result<(Backup, RecoverySecret)> {
    let key_text =
        text_file::read(key_file).with_context(|| format!("cannot read {}", key_file.display()))?;
    let key: RecoverySecret = key_text.parse().with_context(|| key_file.display().to_string())?;
    let file = fs::read(backup).with_context(|| format!("cannot read {}", backup.display()))?;
    Ok((Backup::read(&file, &key).with_context(|| backup.display().to_string())?, key))
}

/// Returns whether the data directory holds a trial restore (`--trial`). Such a node starts no applications,
/// sends no notifications and orders no certificates.
pub(crate) fn is_trial(data_dir: &Path) -> bool {
    trial_file(data_dir).exists()
}

fn trial_file(data_dir: &Path) -> PathBuf {
    data_dir.join("trial")
}

/// Renames a Raft log left by a previous installation. The log is kept, although it is unusable without that
/// installation's node identity.
fn rename_old_log(data_dir: &Path) -> Result<()> {
    // The restored cluster gives out the IDs of later environments and instances again, and must not show them their logs.
    for dir in [data_dir.join("raft"), data_dir.join("logs")] {
        if dir.exists() {
            let new_path = dir.with_extension(format!("before-{}", wall_clock()));
            fs::rename(&dir, &new_path).with_context(|| format!("cannot rename {}", dir.display()))?;
            warn!(new_path = %new_path.display(), "renamed a leftover log");
        }
    }
    Ok(())
}

/// Makes this machine the cluster's only node, abandoning the nodes in `names`. Idempotent.
pub(crate) async fn recover_without_nodes(
    config: &Config,
    identity: &NodeIdentity,
    names: &[String],
) -> Result<()> {
    if names.is_empty() {
        return Ok(());
    }
    let local_id = identity.node;
    let key = StoreKey::derive(&identity.key_pem);
    let Some(mut state) = temps_raft::read_state(&config.data_dir, local_id, &key)? else {
        bail!("this machine has no cluster state to recover from");
    };
    let lost_nodes = resolve_lost_nodes(&state, local_id, names)?;
    if lost_nodes.is_empty() {
        info!("the nodes listed in --without were already removed");
        return Ok(());
    }
    if let Some(node) = find_responding(identity, &state).await {
        bail!(
            "node {} is still responding at {}, so it is not lost; to recover without that node anyway, stop its server first",
            node.name,
            node.control_addr
        );
    }
    let last_event_ms = state.events.last().map(|event| event.wall_time).unwrap_or_default();
    recover(
        &mut state,
        &Recovery { abandoned_nodes: lost_nodes, wall_time: wall_clock(), ..Recovery::default() },
    );
    temps_raft::force_new_cluster(&config.data_dir, (local_id, &key), &config.advertise_addr, &state)?;
    warn!(
        last_event_ms,
        "continuing as the only node; any changes committed after this node's last event are discarded"
    );
    warn_missing_artifacts(&state);
    Ok(())
}

/// Returns another node of the cluster whose server still responds.
pub(crate) async fn find_responding<'a>(
    identity: &NodeIdentity,
    state: &'a ClusterState,
) -> Option<&'a Node> {
    let peers = Peers::new(identity);
    peers.update_keys(state);
    let probe = async |node: &'a Node| {
        let mut peer = peers.consensus_client(node.id, &node.control_addr, false);
        let response =
            tokio::time::timeout(PROBE_TIMEOUT, peer.read_index(ReadIndexRequest {})).await.ok()?;
        let is_silent = response.is_err_and(|status| {
            matches!(status.code(), Code::Unavailable | Code::Unknown | Code::DeadlineExceeded)
        });
        (!is_silent).then_some(node)
    };
    let others = state.nodes.values().filter(|node| node.id != identity.node);
    futures_util::future::join_all(others.map(probe)).await.into_iter().flatten().next()
}

/// Resolves `names` to node IDs, skipping nodes that are already removed. `names` must list every node except
/// this one, because an unlisted node would still belong to the old cluster.
fn resolve_lost_nodes(state: &ClusterState, local_id: NodeId, names: &[String]) -> Result<Vec<NodeId>> {
    let mut lost_nodes = Vec::new();
    for name in names {
        match state.nodes.values().find(|node| node.name == *name) {
            Some(node) if node.id == local_id => bail!("{name} is this machine; list only the lost machines"),
            Some(node) => lost_nodes.push(node.id),
            None if state.removed_nodes.values().any(|removed| removed == name) => {}
            None => bail!("there is no machine named {name} in the cluster"),
        }
    }
    let unlisted_node =
        state.nodes.values().find(|node| node.id != local_id && !lost_nodes.contains(&node.id));
    if let Some(unlisted_node) = unlisted_node.filter(|_| !lost_nodes.is_empty()) {
        bail!(
            "{0} is also in the cluster but is not listed in `--without`. If a majority of nodes is reachable, remove the failed nodes with `temps nodes rm`. Otherwise add {0} to `--without`, and later rejoin that node with an empty data directory",
            unlisted_node.name
        );
    }
    Ok(lost_nodes)
}

/// Warns about environments that must be redeployed because no remaining node stores their artifact.
fn warn_missing_artifacts(state: &ClusterState) {
    for environment in state.environments.values().filter(|e| !state.databases.contains_key(&e.project)) {
        if environment.current.is_some_and(|release| state.has_lost_artifact(release)) {
            let project = state.project_of_environment(environment.id).unwrap_or_default();
            warn!(
                project,
                environment = environment.name,
                "no remaining node stores this environment's artifact; redeploy the environment"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use temps_core::model::{ClusterState, Node, NodeId};

    use super::resolve_lost_nodes;

    #[test]
    fn requires_all_other_nodes_to_be_listed() {
        let mut state = ClusterState::default();
        for (id, name) in [(1, "n1"), (2, "n2"), (3, "n3")] {
            let text = format!(
                r#"{{"id":{id},"name":"{name}","control":"","edge_peer":"","edge_http":"","version":"","status":"up","cordoned":false,"applied":0,"boot":0,"seq":0,"artifacts":[],"fingerprint":""}}"#
            );
            state.nodes.insert(NodeId(id), serde_json::from_str::<Node>(&text).unwrap());
        }
        state.removed_nodes.insert(NodeId(9), "n9".to_owned());
        let resolve = |names: &[&str]| {
            let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
            resolve_lost_nodes(&state, NodeId(1), &names).map_err(|error| error.to_string())
        };
        assert_eq!(resolve(&["n2", "n3"]), Ok(vec![NodeId(2), NodeId(3)]));
        assert_eq!(resolve(&["n9"]), Ok(vec![]), "n9 is already removed");
        for (names, expected) in [
            (&["n2"][..], "n3 is also in the cluster"),
            (&["n1", "n2", "n3"], "n1 is this machine"),
            (&["n4"], "there is no machine named n4"),
        ] {
            assert!(resolve(names).unwrap_err().starts_with(expected), "{names:?}");
        }
    }
}
