//! Converts the state when the cluster switches to a newer log format.

use std::collections::BTreeSet;

use crate::apply::ApplyContext;
use crate::model::{BackupTarget, DeploymentGroup, MILLION, Millis, Phase, TargetChange, Verdict};
use crate::routing::address;
use crate::routing::domains::DomainOwners;
use crate::version::LogFormat;

impl ApplyContext<'_> {
    /// Migrates the state from the log format `previous` to the format of the current log entry. Runs one
    /// migration for each feature that was introduced in between.
    pub(crate) fn migrate_from(&mut self, previous: LogFormat) {
        let format = self.format;
        let is_new = |question: fn(LogFormat) -> bool| question(format) && !question(previous);
        if is_new(LogFormat::has_volume_records) {
            self.adopt_volumes();
        }
        if is_new(LogFormat::has_verdicts) {
            self.adopt_verdicts();
        }
        if is_new(LogFormat::hides_database_hosts) {
            self.release_database_certificates();
        }
        if is_new(LogFormat::has_wall_clock_expiry) {
            self.adopt_wall_expiry();
        }
        if is_new(LogFormat::shares_certificates) {
            let ids: Vec<_> = self.state.tls.certificates.keys().copied().collect();
            self.share_with_covered_environments(&ids);
        }
        if is_new(LogFormat::protects_by_default) {
            self.protect_existing_data();
        }
    }

    /// Backs up the data of a cluster from before log format 23 like that of a new one.
    fn protect_existing_data(&mut self) {
        self.hold_possibly_chosen_backups();
        // A bucket that took only the cluster's backups needed no permission to delete. Its next backup tests that.
        for destination in self.state.backup_destinations.values_mut() {
            let is_bucket = matches!(destination.target, BackupTarget::Bucket { .. });
            if let Some(last) = destination.last.as_mut().filter(|_| is_bucket && !destination.is_default) {
                last.cannot_delete = true;
                destination.due_at = destination.due_at.min(self.state.clock);
            }
        }
        self.choose_default_destination();
        let now = self.wall_time;
        self.state.volumes.update_where(
            |set| set.is_adopted,
            |set| (set.is_adopted, set.handled_until) = (false, set.handled_until.max(now)),
        );
    }

    /// Creates the records of volumes that were created before the log had such records.
    fn adopt_volumes(&mut self) {
        for id in self.state.environments.keys().copied().collect::<Vec<_>>() {
            self.ensure_volume_set(id, true);
        }
    }

    /// Gives the releases in a state from before log format 21 a [`Verdict`]. Releases that went live
    /// are marked as good. For a rollback in progress, records the verdict and the rollback target that
    /// format 21 would have recorded.
    fn adopt_verdicts(&mut self) {
        let ids: BTreeSet<_> =
            self.state.deployments.values().filter(|d| d.took_effect()).map(|d| d.to).collect();
        self.state.releases.update_where(|r| ids.contains(&r.id), |r| r.verdict = Verdict::Good);
        let unfinished: Vec<_> = self.state.deployments.in_group(DeploymentGroup::Open).cloned().collect();
        for deployment in unfinished.iter().filter(|d| d.phase == Phase::Reverting && !d.progress.is_empty())
        {
            let Some((from, cause)) = deployment.from.zip(deployment.cause.as_deref()) else { continue };
            let rejection = deployment.cancelled_by.as_ref().map(|_| Verdict::Rejected);
            self.set_verdict(deployment.to, rejection.unwrap_or(Verdict::Failing { severity: MILLION }));
            self.retarget(deployment.to, from, TargetChange::Rollback, cause);
        }
        for rollback in unfinished.iter().filter(|d| d.is_rollback() && !d.is_being_undone()) {
            self.reject_others(rollback.environment, rollback.to, rollback.id);
        }
    }

    /// Removes the certificates for the public host names that databases had before log format 21. These
    /// certificates are no longer renewed, so they would expire and trigger alerts.
    fn release_database_certificates(&mut self) {
        let state = &*self.state;
        let projects = state.databases.keys().filter_map(|id| state.projects.get(id));
        let hosts = projects.flat_map(|project| {
            state
                .environments_of(project.id)
                .map(move |part| address::default_host(project, part, &state.domain))
        });
        let names: DomainOwners = hosts.map(|host| (host, [].into())).collect();
        if !names.is_empty() {
            self.release_certificates(names, None);
        }
    }

    /// Gives existing tokens, sessions and one-time codes an expiry time on the wall clock. Older log formats
    /// recorded expiry only on the cluster clock.
    fn adopt_wall_expiry(&mut self) {
        // Take the current time from the newest event if that is later than the leader's clock. A leader
        // whose clock is behind would store expiry times that are too early, and could permanently expire the
        // credentials.
        let wall_time =
            self.state.events.values().map(|event| event.wall_time).fold(self.wall_time, Millis::max);
        let clock = self.state.clock;
        let to_wall_time = |at: Millis| wall_time.saturating_add(at).saturating_sub(clock);
        for token in self.state.tokens.values_mut() {
            token.wall_expires_at = token.expires_at.map(to_wall_time);
        }
        for token in self.state.join_tokens.values_mut() {
            token.wall_expires_at = Some(to_wall_time(token.expires_at));
        }
        let people = &mut self.state.people;
        for session in people.sessions.values_mut() {
            session.wall_expires_at = Some(to_wall_time(session.expires_at));
        }
        for code in people.by_id.values_mut().flat_map(|user| &mut user.code).chain(&mut people.setup_code) {
            code.wall_expires_at = Some(to_wall_time(code.expires_at));
        }
    }
}
