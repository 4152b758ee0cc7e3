//! The lifecycle of an asset archive: pending, stored, expiring, deleted.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::apply::{ApplyContext, ApplyResult, done, not_found, unchanged};
use crate::assets::{MAX_ARCHIVES, MAX_ENVIRONMENT_BYTES};
use crate::command::ArchiveResult;
use crate::model::{
    Archive, ArchiveContent, Environment, EnvironmentId, EventKind, InstanceId, NodeId, ReleaseId,
};
use crate::routing::routes::{effective_release, guard};

impl ApplyContext<'_> {
    /// Requests an asset archive as soon as a release's first instance is ready. At that point the instance
    /// has had no traffic, so it holds no files uploaded by visitors.
    pub(in crate::apply) fn request_archive(&mut self, instance: InstanceId) {
        let Some(instance) = self.state.instances.get(&instance).filter(|_| self.format.archives_assets())
        else {
            return;
        };
        let Some(release) = self.state.releases.get(&instance.release) else { return };
        let Some(environment) = self.state.environments.get(&instance.environment) else { return };
        let is_http = release.spec.processes.get(&instance.process).is_some_and(|process| process.http);
        if !is_http || !release.spec.assets.archive {
            return;
        }
        // A stored archive can be lost: its only copy may have been on a failed node, and backups exclude
        // archives.
        let is_available = |archive: &&Archive| {
            archive
                .stored()
                .is_none_or(|s| self.state.up_nodes().any(|n| n.artifacts.contains(&s.artifact.digest)))
        };
        let archive = match environment.archives.get(&release.id).filter(is_available) {
            Some(archive) if archive.expires_at.is_none() => return,
            // A rollback reactivates the release's expiring archive.
            Some(archive) => Archive { expires_at: None, ..archive.clone() },
            None => {
                let deployment = self.state.active_deployment(environment.id);
                let deployment = deployment.filter(|d| d.to == release.id && !d.is_rollback());
                let previous = deployment.and_then(|d| environment.archives.get(&d.from?));
                let access_rules = guard(environment, release);
                let (allow, login) = (access_rules.allow, access_rules.login.is_some());
                Archive {
                    content: ArchiveContent::Pending,
                    source: instance.id,
                    expires_at: None,
                    allow,
                    login,
                    home_status: None,
                    previous_home_status: previous.and_then(|previous| previous.home_status),
                }
            }
        };
        let (environment, release) = (environment.id, release.id);
        if let Some(environment) = self.state.environments.get_mut(&environment) {
            environment.archives.insert(release, archive);
        }
    }

    pub(in crate::apply) fn record_archive(
        &mut self,
        node: NodeId,
        instance: InstanceId,
        result: &ArchiveResult,
    ) -> bool {
        let Some(instance) = self.state.instances.get(&instance).filter(|i| i.node == node) else {
            return false;
        };
        let id = instance.environment;
        let release = instance.release;
        let source = instance.id;
        let Some(environment) = self.state.environments.get_mut(&id) else { return false };
        let pending_archive =
            environment.archives.get_mut(&release).filter(|a| a.content == ArchiveContent::Pending);
        let Some(archive) = pending_archive.filter(|archive| archive.source <= source) else { return false };
        let ArchiveResult { stored, problem, failed, home_status } = result.clone();
        archive.home_status = home_status;
        let (files, bytes) = stored.as_ref().map_or((0, 0), |stored| (stored.files, stored.artifact.bytes));
        if let (Some(stored), Some(node)) = (&stored, self.state.nodes.get_mut(&node)) {
            Arc::make_mut(&mut node.artifacts).insert(stored.artifact.digest.clone());
        }
        if failed {
            archive.source = InstanceId(source.0.saturating_add(1));
        } else {
            archive.content = stored.map_or(ArchiveContent::Empty, ArchiveContent::Stored);
        }
        if files > 0 || problem.is_some() {
            self.emit_to_deployment(id, EventKind::AssetsArchived { release, files, bytes, problem });
        }
        self.retire_archives(id);
        true
    }

    /// Stops an error on this release's home page from causing a rollback. It does so by clearing the
    /// previous release's home page status, which the check needs for comparison.
    pub(in crate::apply) fn accept_home_page(&mut self, release: ReleaseId) -> Option<()> {
        let id = self.state.releases.get(&release)?.environment;
        self.state.environments.get(&id)?.archives.get(&release)?.previous_home_status?;
        self.state.environments.get_mut(&id)?.archives.get_mut(&release)?.previous_home_status = None;
        Some(())
    }

    /// Starts the retention period for archives of unused releases, and enforces the archive count and size
    /// limits.
    pub(in crate::apply) fn retire_archives(&mut self, id: EnvironmentId) {
        let Some(environment) = self.state.environments.get(&id).filter(|e| !e.archives.is_empty()) else {
            return;
        };
        let rules =
            effective_release(self.state, environment).map(|r| r.spec.assets.clone()).unwrap_or_default();
        let releases_in_use: BTreeSet<_> = self
            .state
            .active_deployment(id)
            .map(|deployment| deployment.to)
            .into_iter()
            .chain(environment.current)
            .collect();
        let running_releases: BTreeSet<_> =
            self.state.instances_in(id).filter(|i| i.occupies_node()).map(|i| i.release).collect();
        let retained_releases: BTreeSet<_> = self.state.releases.ids_in_group(id).collect();
        let expires_at = self.state.clock.saturating_add(rules.keep);
        let Some(environment) = self.state.environments.get_mut(&id) else { return };
        environment.archives.retain(|release, archive| {
            if releases_in_use.contains(release) {
                return true;
            }
            // Keep the `Purged` marker while the release is retained, so that a rollback does not archive its
            // assets again.
            if archive.content == ArchiveContent::Purged {
                archive.expires_at = None;
                return retained_releases.contains(release);
            }
            archive.expires_at = Some(archive.expires_at.map_or(expires_at, |at| at.min(expires_at)));
            let is_collecting =
                archive.content == ArchiveContent::Pending && running_releases.contains(release);
            // Keep an archive that records a broken home page. The home page is checked only once, so the
            // stored result is needed if the environment returns to this release.
            let is_evidence = archive.broken_home_page().is_some();
            rules.archive && (archive.stored().is_some() || is_collecting || is_evidence)
        });
        while exceeds_limits(environment) {
            let expiry_times = environment.archives.iter().filter_map(|(id, a)| Some((a.expires_at?, *id)));
            let Some((_, oldest)) = expiry_times.min() else { break };
            environment.archives.remove(&oldest);
        }
    }

    pub(in crate::apply) fn expire_archive(&mut self, environment: EnvironmentId, release: ReleaseId) {
        if let Some(environment) = self.state.environments.get_mut(&environment) {
            environment.archives.remove(&release);
        }
    }

    pub(in crate::apply) fn purge_assets(
        &mut self,
        project: &str,
        name: &str,
        release: Option<ReleaseId>,
    ) -> ApplyResult {
        let environment = self.require_environment(project, name)?;
        let id = environment.id;
        if let Some(release) = release
            && !environment.archives.contains_key(&release)
            && self.state.releases.get(&release).is_none_or(|r| r.environment != id)
        {
            return Err(not_found(format!("release {release} of {project} {name}")));
        }
        let Some(environment) = self.state.environments.get_mut(&id) else { return unchanged() };
        let mut releases = Vec::new();
        for (release_id, archive) in &mut environment.archives {
            let has_files = archive.stored().is_some() || archive.content == ArchiveContent::Pending;
            if has_files && release.is_none_or(|release| release == *release_id) {
                archive.content = ArchiveContent::Purged;
                releases.push(*release_id);
            }
        }
        if releases.is_empty() {
            return unchanged();
        }
        self.retire_archives(id);
        self.emit(None, Some(id), EventKind::AssetsPurged { releases, actor: self.actor.to_owned() });
        done()
    }
}

fn exceeds_limits(environment: &Environment) -> bool {
    let files: BTreeSet<_> =
        environment.archives.values().filter_map(|a| Some(&a.stored()?.artifact)).collect();
    let bytes = files.iter().fold(0, |sum: u64, file| sum.saturating_add(file.bytes));
    let archives = environment.archives.values().filter(|a| a.content != ArchiveContent::Purged);
    archives.count() > MAX_ARCHIVES || bytes > MAX_ENVIRONMENT_BYTES
}
