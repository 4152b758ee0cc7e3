//! Reads the cluster's backup and its images from a backup destination. This module never writes to a
//! destination.

use std::collections::BTreeSet;
use std::mem::discriminant;

use anyhow::{Result, anyhow, bail, ensure};
use temps_agent::store::{Store, StoreError};
use temps_bucket::{Location, ObjectStore, backup_names};
use temps_cli::{BackupSearch, FoundBackup, RecoveryRequest};
use temps_core::apply::MAX_CLOCK_SKEW;
use temps_core::backups::{self, images};
use temps_core::model::{Artifact, BackupDestination, BackupTarget, ClusterState};
use temps_core::nodes::drain::display_name;
use temps_core::{recovery, text};
use temps_identity::NodeIdentity;
use temps_identity::recovery::RecoverySecret;
use temps_identity::seal::Seal;
use temps_ledger::wall_clock;
use temps_offsite::{EncryptedFiles, is_lost};
use temps_wire::backup::{Backup, BackupHeader};
use temps_wire::proto::AddBackupPlaceRequest;

use super::Report;
use crate::config::Config;

pub(super) struct Source(ObjectStore);

impl Source {
    pub(super) fn new(location: &AddBackupPlaceRequest) -> Result<Self> {
        let AddBackupPlaceRequest { to, endpoint, region, access_key, secret_key, .. } = location;
        let mut target = Location { to, endpoint, region, access_key, secret_key }
            .parse()
            .map_err(|error| anyhow!("{error}; see --s3-endpoint, --access-key and --secret-key-file"))?;
        if let BackupTarget::Directory { path } = &mut target {
            ensure!(
                !path.contains("://"),
                "--from takes s3://BUCKET/PREFIX or a directory; a URL belongs in --s3-endpoint"
            );
            ensure!(
                location.access_key.is_empty(),
                "--access-key is for a bucket; did you mean --from s3://{path}?"
            );
            ensure!(
                !std::path::Path::new(path).is_file(),
                "{path} is a file; give its directory with --from, and its name with --backup"
            );
            let absolute: std::path::PathBuf = std::path::absolute(&*path)?.components().collect();
            *path = absolute.to_string_lossy().into_owned();
        }
        Ok(Self(ObjectStore::new(target)))
    }

    pub(super) fn target(&self) -> &BackupTarget {
        self.0.target()
    }

    /// Reads the requested backup. By default, reads the newest backup that passes verification with the
    /// recovery key.
    pub(super) async fn read_backup(
        &self,
        request: &RecoveryRequest,
        report: Report<'_>,
    ) -> Result<(String, BackupHeader, Backup)> {
        let mut search = BackupSearch { destination: &self.0, key: &request.key, report: &mut *report };
        let FoundBackup { name, header, file } =
            search.find(request.backup.as_deref()).await.map_err(anyhow::Error::msg)?;
        let advice = ". To use another backup, name it with --backup";
        let backup = Backup::read(&file, &request.key).map_err(|error| anyhow!("{name}: {error}{advice}"))?;
        ensure!(
            !recovery::is_rehearsal(&backup.state),
            "{name} is the backup of a rehearsal, and not of the real cluster{advice}"
        );
        ensure!(
            request.backup.is_some() || backup.created_at <= wall_clock() + MAX_CLOCK_SKEW,
            "{name} is from the future, so it may not be the newest. Check this machine's clock, or accept the file with --backup {name}{advice}"
        );
        let age = wall_clock().saturating_sub(backup.created_at);
        let unit = if age < 60 * 60_000 { 1_000 } else { 60_000 };
        report(&format!(
            "Found {name}, a backup of the cluster for {} that is {} old",
            backup.state.domain,
            text::duration(age.div_ceil(unit).max(1) * unit)
        ));
        Ok((name, header, backup))
    }

    /// Replaces a destination's stored location and credentials with those from the command line if the
    /// stored ones no longer work, for example because the credentials were revoked.
    pub(super) async fn update_destination(
        &self,
        state: &mut ClusterState,
        request: &RecoveryRequest,
        report: Report<'_>,
    ) {
        let given = self.target();
        let destinations =
            state.backup_destinations.iter().map(|(name, destination)| (name, &destination.target));
        let mut candidates: Vec<_> =
            destinations.filter(|(_, target)| discriminant(*target) == discriminant(given)).collect();
        let is_known = candidates.iter().any(|(_, target)| target.has_same_location(given));
        candidates.retain(|(name, target)| {
            backups::has_data(state, name) && (!is_known || target.has_same_location(given))
        });
        let [(name, stored)] = candidates[..] else { return };
        // In a rehearsal, prefer the credentials from the command line even if the stored ones work. This
        // lets the operator rehearse with read-only credentials.
        if stored == given || !(is_known && request.is_rehearsal) && check_has_backups(stored).await.is_ok() {
            return;
        }
        report(&format!("The destination {name} now uses the location and the keys of this command"));
        let name = name.clone();
        state.backup_destinations.entry(name).and_modify(|destination| destination.target = given.clone());
    }

    /// Returns the location given on the command line, followed by the cluster's other backup destinations
    /// that have data and can be read.
    pub(super) async fn with_other_destinations(
        &self,
        state: &ClusterState,
        report: Report<'_>,
    ) -> Vec<BackupTarget> {
        let mut targets = vec![self.target().clone()];
        for (name, BackupDestination { target, .. }) in &state.backup_destinations {
            if backups::has_data(state, name) && !target.has_same_location(self.target()) {
                match check_has_backups(target).await {
                    Ok(()) => targets.push(target.clone()),
                    Err(error) => {
                        report(&format!("The destination {name} has data too, but cannot be read: {error}"))
                    }
                }
            }
        }
        targets
    }
}

/// Returns the newest readable backup of the same cluster in `target`, if it is newer than `chosen`.
pub(super) async fn later_backup(
    target: &BackupTarget,
    chosen: &BackupHeader,
    key: &RecoverySecret,
) -> Result<Option<(String, Backup)>> {
    let destination = &ObjectStore::new(target.clone());
    let later = BackupSearch { destination, key, report: &mut |_| {} }.find_later(chosen).await;
    let later = later.map_err(|error| anyhow!("cannot check {target} for later backups: {error}"))?;
    let later = later.filter(|later| later.header.files.dir() == chosen.files.dir());
    Ok(later
        .and_then(|later| Some((format!("{target}/{}", later.name), Backup::read(&later.file, key).ok()?))))
}

/// Downloads images into the node's store, and returns the digests that the store has. Skips missing and
/// damaged images.
pub(super) async fn download_images(
    targets: &[BackupTarget],
    config: &Config,
    identity: &NodeIdentity,
    state: &ClusterState,
    report: Report<'_>,
) -> Result<BTreeSet<String>> {
    let store = Store::open(temps_edge::EdgeConfig::artifacts_dir(&config.data_dir))?;
    let seal = Seal::from_identity(identity);
    let artifacts = images::for_recovery(state);
    for (position, artifact) in artifacts.iter().enumerate() {
        let owner = owner(state, artifact);
        let size = text::bytes(artifact.size());
        report(&format!("Downloading image {} of {}: {owner}, {size}", position + 1, artifacts.len()));
        let mut losses = Vec::new();
        for target in targets {
            match store.fetch(artifact, &[identity.node], &EncryptedFiles::images(target, &seal)).await {
                Ok(()) => break,
                Err(StoreError::Io(error)) if is_lost(&error) => losses.push(error),
                Err(StoreError::DigestMismatch(_)) => losses.push(std::io::Error::other("it is damaged")),
                Err(error) => bail!(
                    "cannot download the image from {target}: {error}. To continue, repeat this command"
                ),
            }
        }
        if let Some(reason) = losses.first().filter(|_| !store.has(&artifact.digest)) {
            report(&format!("  The backups do not have this image ({reason})"));
            if reason.kind() == std::io::ErrorKind::InvalidData {
                report(
                    "  Delete that object, so that a cluster with the image sends it again after `temps backups run`",
                );
            }
        }
    }
    Ok(store.list())
}

async fn check_has_backups(target: &BackupTarget) -> Result<(), String> {
    let mut names = backup_names::list(&ObjectStore::new(target.clone())).await?;
    names.pop().map(drop).ok_or_else(|| format!("{target} has no backup"))
}

fn owner(state: &ClusterState, artifact: &Artifact) -> String {
    let releases = state.releases.values().filter(|release| release.artifact.as_ref() == Some(artifact));
    let owners =
        releases.filter_map(|release| Some((release.id, state.environments.get(&release.environment)?)));
    let Some((release, environment)) = owners.filter(|(_, e)| e.preview.is_none()).max_by_key(|(id, _)| *id)
    else {
        return artifact.digest.clone();
    };
    match state.databases.get(&environment.project) {
        Some(database) => format!("the database {}", database.name),
        None => format!("{} {release}", display_name(state, Some(environment))),
    }
}
