//! The local part of `temps recover`: restores a lost cluster with this machine as its first node. The
//! running cluster then completes the recovery.
//!
//! The node's identity is saved last. If the command is interrupted before that, the next run starts over,
//! but reuses the downloaded images.

mod launch;
mod source;
pub(crate) mod unused;

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use temps_cli::{Failure, RecoveryRequest};
use temps_core::apply::{DataRecovery, Recovery};
use temps_core::backups::images;
use temps_core::model::{ArtifactKind, ClusterState, RuntimeKind};
use temps_identity::NodeIdentity;
use temps_wire::client::Client;

use self::launch::Launcher;
use self::source::Source;
use super::membership::recovery;
use super::{StartMode, files, preflight, runtime};
use crate::config::{self, Config};

/// A callback that prints one line of progress output.
type Report<'a> = &'a mut dyn FnMut(&str);

/// Restores the node from a backup, and starts its server. Skips the restore if an earlier run completed it.
/// Returns an API client with admin rights.
pub(crate) async fn start_node(request: RecoveryRequest, report: Report<'_>) -> Result<Client, Failure> {
    let source = Source::new(&request.source).map_err(Failure::usage)?;
    restore_and_launch(&request, &source, report).await.map_err(|error| Failure::other(format!("{error:#}")))
}

async fn restore_and_launch(
    request: &RecoveryRequest,
    source: &Source,
    report: Report<'_>,
) -> Result<Client> {
    let launcher = Launcher::choose(request.config.as_deref())?;
    let config = config::resolve(config::read(request.config.as_deref())?)?;
    if NodeIdentity::exists(&files::identity_dir(&config.data_dir)) {
        check_is_repetition(&config, request, source)?;
        report(&format!("Continuing the {}", describe(request, source)));
    } else {
        restore(&config, request, source, &launcher, report).await?;
    }
    let token_file = files::admin_token_file(&config.data_dir);
    let token =
        fs::read_to_string(&token_file).with_context(|| format!("cannot read {}", token_file.display()))?;
    let client = Client::new(vec![launch::local_address(&config).to_string()], &token.trim().parse()?);
    launcher.start(&config, report).await?;
    report(&format!(
        "To log in:  sudo cat {} | temps login {} --token-stdin{}",
        token_file.display(),
        config.advertise_addr,
        if request.is_rehearsal { " --context rehearsal" } else { "" }
    ));
    Ok(client)
}

async fn restore(
    config: &Config,
    request: &RecoveryRequest,
    source: &Source,
    launcher: &Launcher,
    report: Report<'_>,
) -> Result<()> {
    preflight::check(config, &StartMode::Existing, &[])?;
    let (name, header, mut backup) = source.read_backup(request, report).await?;
    let identity = recovery::new_identity(&backup)?;
    check_engine(config, &identity, &backup.state).await?;
    check_is_lost(&identity, &backup.state, request).await?;
    source.update_destination(&mut backup.state, request, report).await;
    let targets = source.with_other_destinations(&backup.state, report).await;
    for target in &targets {
        let Some((later_name, later)) = source::later_backup(target, &header, &request.key).await? else {
            continue;
        };
        check_is_lost(&recovery::new_identity(&later)?, &later.state, request).await?;
        if let Some(database) =
            temps_core::recovery::database_with_newer_repository(&backup.state, &later.state)
        {
            bail!(
                "{name} would lose the newer data of the database {database}, whose backups have moved since. Use a later backup, such as {later_name}. To accept the loss, move the later files elsewhere"
            );
        }
    }

    let _user = launcher.act_as_server()?;
    let _lock = files::lock_data_dir(&config.data_dir)?;
    let images = source::download_images(&targets, config, &identity, &backup.state, report).await?;
    files::replace(&marker_file(config), format!("{}\n{name}", describe(request, source)).as_bytes())?;
    let data = DataRecovery {
        backup: name,
        taken_at: backup.created_at,
        images,
        is_rehearsal: request.is_rehearsal,
    };
    recovery::install_backup(
        config,
        &identity,
        (backup, &request.key),
        Recovery { data: Some(data), ..Recovery::default() },
    )?;
    Ok(identity.save(&files::identity_dir(&config.data_dir))?)
}

async fn check_is_lost(
    identity: &NodeIdentity,
    state: &ClusterState,
    request: &RecoveryRequest,
) -> Result<()> {
    if !request.is_rehearsal
        && let Some(node) = recovery::find_responding(identity, state).await
    {
        bail!(
            "the cluster is not lost: {} responds at {}, and has newer data than any backup. To practise, add --rehearse. To continue with that machine, use `temps server --without` there. To replace it anyway, shut it down first",
            node.name,
            node.control_addr
        );
    }
    Ok(())
}

/// Checks that this machine would use the runtime that the cluster needs (Docker or local processes), and
/// that it has none of the cluster's containers.
///
/// This must run before the node starts. A node chooses its runtime only once, and it adopts or removes every
/// container that has its cluster's label.
async fn check_engine(config: &Config, identity: &NodeIdentity, state: &ClusterState) -> Result<()> {
    let selected = runtime::select(config).await?;
    let images = images::for_recovery(state);
    let bundle_count = images.iter().filter(|image| image.kind == ArtifactKind::Bundle).count();
    if selected.kind != RuntimeKind::Docker {
        ensure!(
            bundle_count == images.len(),
            "the cluster runs containers, and this machine would not; install and start Docker, and check `runtime` in server.toml"
        );
        return Ok(());
    }
    ensure!(
        images.is_empty() || bundle_count < images.len(),
        "the cluster runs only local processes, and this machine would run containers; set `runtime = \"process\"` in server.toml"
    );
    if let Some(label) = selected.engine.find_cluster_label(&runtime::cluster_id(identity)?).await? {
        bail!(
            "this machine has containers of the cluster, from a rehearsal or because it is or was a node. Use another machine, or remove them with `docker rm -f $(docker ps -aq --filter label={label})`"
        );
    }
    Ok(())
}

fn check_is_repetition(config: &Config, request: &RecoveryRequest, source: &Source) -> Result<()> {
    let advice = format!(
        "use a new machine, or stop this one's server and edge and move {} away",
        config.data_dir.display()
    );
    let marker = fs::read_to_string(marker_file(config)).unwrap_or_default();
    let Some((description, backup)) = marker.rsplit_once('\n') else {
        bail!("this machine already belongs to a cluster, and a recovery overwrites nothing; {advice}");
    };
    ensure!(
        description == describe(request, source) && request.backup.as_ref().is_none_or(|name| name == backup),
        "this machine already has a {description} ({backup}). To continue that, repeat its command. For another, {advice}"
    );
    Ok(())
}

fn describe(request: &RecoveryRequest, source: &Source) -> String {
    format!("{} from {}", if request.is_rehearsal { "rehearsal" } else { "recovery" }, source.target())
}

/// Returns the path of the file that records which recovery command created this node.
fn marker_file(config: &Config) -> PathBuf {
    config.data_dir.join("recovered-from")
}
