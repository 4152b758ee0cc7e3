//! The deterministic state machine that applies log entries to the cluster state.
//!
//! [`apply`] never panics and never fails. A rejected command is a normal outcome: it adds an audit entry and
//! changes nothing else.

mod access;
mod backups;
mod databases;
mod deployments;
mod monitoring;
mod nodes;
mod projects;
mod prune;
mod routing;
mod validate;
mod volumes;

use crate::audit::parse_actor;
use crate::command::{Command, Entry, LOG_FORMAT, Outcome, PendingPlan, Rejection, Reply, Resource};
use crate::model::{ClusterState, DeploymentId, EnvironmentId, Event, EventId, EventKind, Index, Millis};
use crate::version::{self, LogFormat};

pub use backups::recovery::{DataRecovery, Recovery, next_node_id, recover};
pub(crate) use deployments::failures::{MAX_BACKOFF, delay_after};
pub use projects::jobs::MAX_CLOCK_SKEW;
pub(crate) use projects::pushed_refs::has_pending_config;
pub use projects::secrets::check_registry_login;
pub(crate) use projects::secrets::next_values;

/// Maximum number of idempotency keys whose results are cached.
pub const MAX_IDEMPOTENCY_KEYS: usize = 4_096;

/// The outcome of a log entry, or the reason it was rejected.
type ApplyResult = Result<Outcome, Rejection>;

/// Applies one log entry at the given index.
pub fn apply(state: &mut ClusterState, index: Index, entry: &Entry) -> Reply {
    state.index = index;
    if entry.version > LOG_FORMAT {
        let reason = format!(
            "log format {} is newer than this node supports (up to format {LOG_FORMAT})",
            entry.version
        );
        return Reply { index, outcome: Outcome::Rejected(Rejection::Invalid { reason }) };
    }
    state.clock = state.clock.max(entry.clock);
    if let Some(reply) = entry.key.as_ref().and_then(|key| state.replies.get(key)) {
        return reply.clone();
    }
    // This result is neither cached nor audited, because the request is proposed again with the same key.
    if entry.command.has_stale_basis(state) {
        let stale = Rejection::Stale { planned: 0, current: state.revision };
        return Reply { index, outcome: Outcome::Rejected(stale) };
    }
    let draft = access::audit::draft_entry(state, entry);
    let actor = parse_actor(&entry.actor).0;
    let (format, previous_format) = (LogFormat(entry.version), state.format());
    crate::legacy::defaults::mark_existing(state, format);
    if format.is_stored_in_state() {
        state.version = state.version.max(entry.version);
    }
    let mut change = ApplyContext { state, format, index, wall_time: entry.wall_time, actor, event_seq: 0 };
    if entry.version > previous_format.0 {
        // Older log formats kept repositories connected after their project was removed.
        change.prune_repositories();
        change.migrate_from(previous_format);
    }
    let outcome =
        change.run(&entry.command).unwrap_or_else(|rejection| Outcome::Rejected(rejection.shortened()));
    if matches!(outcome, Outcome::Done(_)) {
        change.update_volumes();
        change.advance_recovery();
        change.update_jobs();
        change.update_drained_flags();
        change.track_outages();
    }
    if matches!(outcome, Outcome::Done(_)) && entry.command.properties().pending_plan == PendingPlan::Stale {
        state.revision += 1;
    }
    if let Some(draft) = draft {
        access::audit::record(state, index, entry, draft, &outcome);
    }
    let reply = Reply { index, outcome };
    if let Some(key) = &entry.key {
        state.replies.insert(key.clone(), reply.clone());
        state.reply_order.insert(index, key.clone());
    }
    prune::prune(state);
    reply
}

/// Context for applying one log entry.
pub(crate) struct ApplyContext<'a> {
    pub(crate) state: &'a mut ClusterState,
    /// Log format of the entry being applied. An entry in an older format must always replay with that
    /// format's behavior.
    pub(crate) format: LogFormat,
    index: Index,
    pub(crate) wall_time: Millis,
    actor: &'a str,
    event_seq: u32,
}

impl ApplyContext<'_> {
    fn run(&mut self, command: &Command) -> ApplyResult {
        self.check_database_guard(command)?;
        if self.format.requires_existing_names() {
            crate::names::check_existing(self.state, self.actor, command)?;
        }
        // Check the size limits again, because the API's check cannot see requests that other nodes accepted
        // at the same time.
        if self.format.limits_growth() {
            crate::limits::check_growth(self.state, command).map_err(invalid)?;
        }
        match command {
            Command::Init { domain, token_hash } => self.init_cluster(domain, token_hash),
            Command::AddNode(node) => self.add_node(node),
            Command::UpdateNode { node, control_addr, edge_peer, edge_http, version } => {
                self.update_node(*node, [control_addr, edge_peer, edge_http, version])
            }
            Command::SetRecoveryKey { recipient, verifier } => self.set_recovery_key(recipient, verifier),
            // Nothing left to do: `apply` has already stored this log entry's format version in the state.
            Command::Upgrade => done(),
            Command::RotateCa(step) => self.rotate_ca(step),
            Command::DownloadBackup => done(),
            Command::Backups(request) => self.apply_backups(request),
            Command::SetRegistry(change) => self.set_registry(change),
            Command::Repositories(request) => self.apply_repositories(request),
            Command::RecordRefs(changes) => self.record_refs(changes),
            Command::CreateJoinToken { hash, ttl, uses } => self.create_join_token(hash, *ttl, *uses),
            Command::CreateToken(token) => self.create_token(token),
            Command::Access(access) => self.apply_access(access),
            Command::CreateProject { name } => self.create_project(name),
            Command::CreateEnvironment { project, environment } => {
                self.create_environment(project, environment)
            }
            Command::Deploy {
                project,
                environment,
                source,
                spec,
                supersede,
                upload_time,
                build_of,
                turn,
                no_rollback,
                ..
            } => {
                let earlier = turn
                    .as_ref()
                    .map(|turn| self.earlier_members((project, environment), turn))
                    .transpose()?;
                let outcome = self.deploy((project, environment), (source, *build_of), spec, *supersede)?;
                if let Some((turn, earlier)) = turn.as_ref().zip(earlier) {
                    self.join_order(turn, earlier, &outcome);
                }
                if let Outcome::Done(Resource::Deployment(id)) = outcome {
                    self.record_timing(id, |timings, _| timings.upload_time = *upload_time);
                }
                Ok(if *no_rollback { self.turn_off_rollback(outcome) } else { outcome })
            }
            Command::Rollback { project, environment, to, secrets, .. } => {
                self.rollback(project, environment, *to, *secrets)
            }
            Command::Restart { project, environment, no_rollback, .. } => {
                let outcome = self.restart(project, environment)?;
                Ok(if *no_rollback { self.turn_off_rollback(outcome) } else { outcome })
            }
            Command::Redeploy { deployment, no_rollback, .. } => {
                let outcome = self.redeploy(*deployment)?;
                Ok(if *no_rollback { self.turn_off_rollback(outcome) } else { outcome })
            }
            Command::Cancel { deployment, .. } => self.cancel(*deployment),
            Command::Pause { deployment, .. } => self.pause(*deployment),
            Command::Resume { deployment, .. } => self.resume(*deployment),
            Command::Promote { deployment, all, .. } => self.promote(*deployment, *all),
            Command::Scale { project, environment, instances } => self.scale(project, environment, instances),
            Command::Lifecycle(request) => self.apply_lifecycle(request),
            Command::Problems(command) => self.apply_problems(command),
            Command::Jobs(request) => self.apply_jobs(request),
            Command::Volumes(request) => self.apply_volumes(request),
            Command::Database { name, request } => self.apply_database_request(name, request),
            Command::DatabaseStore { instance, write } => self.apply_store_write(*instance, write),
            Command::SetVariables { project, environment, set, remove } => {
                self.set_variables(project, environment, set, remove)
            }
            Command::SetSecrets(change) => self.set_secrets(change),
            Command::SetSettings(change) => self.set_settings(change),
            Command::AddDomain { project, environment, name } => self.add_domain(project, environment, name),
            Command::RemoveDomain { name } => self.remove_domain(name),
            Command::SetClusterDomain { name } => self.set_cluster_domain(name),
            Command::ForgetClusterDomain { name } => self.forget_cluster_domain(name),
            Command::PutCertificate(certificate) => self.put_certificate(certificate),
            Command::RemoveCertificate { certificate } => self.remove_certificate(*certificate),
            Command::SetAcme { acme, .. } => self.set_acme(acme.as_ref()),
            Command::RetryCertificate { name } => self.retry_certificate(name),
            Command::Certify(update) => self.acme_update(update),
            Command::SetMaintenance { project, environment, on, .. } => {
                self.set_maintenance(project, environment, on.as_ref())
            }
            Command::AddChannel(channel) => self.add_channel(channel),
            Command::RemoveChannel { name } => self.remove_channel(name),
            Command::ChangeChannel(channel) => self.change_channel(channel),
            Command::TestChannel { name } => self.test_channel(name),
            Command::CordonNode { node } => self.cordon(*node),
            Command::UncordonNode { node } => self.uncordon(*node),
            Command::DrainNode { node } => self.drain_node(*node),
            Command::RemoveNode { node, force } => self.remove_node(*node, *force),
            Command::Reboot(step) => self.apply_reboot(*step),
            Command::Addresses(change) => self.apply_addresses(change),
            Command::Plan { revision, actions } => self.apply_plan(*revision, actions),
            Command::Report { node, boot, seq, observations } => {
                self.apply_report(*node, *boot, *seq, observations)
            }
            Command::Liveness { lost, returned } => Ok(self.update_liveness(lost, returned)),
            Command::Notify(notify) => self.apply_notify(notify),
        }
    }

    fn emit(
        &mut self,
        deployment: Option<DeploymentId>,
        environment: Option<EnvironmentId>,
        kind: EventKind,
    ) {
        // Skip events that are newer than the cluster's log format. Older nodes do not record them, and could not
        // decode them in a snapshot.
        if kind.properties().format > version::current(self.state) {
            return;
        }
        let id = EventId { index: self.index, position: self.event_seq };
        self.event_seq += 1;
        let event = Event { id, wall_time: self.wall_time, deployment, environment, kind };
        self.enqueue_notification(&event);
        self.state.events.insert(id, event);
    }

    /// Adds an event to the timeline of the environment's active deployment, if any.
    fn emit_to_deployment(&mut self, environment: EnvironmentId, kind: EventKind) {
        let deployment_id = self.state.active_deployment(environment).map(|d| d.id);
        self.emit(deployment_id, Some(environment), kind);
    }
}

fn done() -> ApplyResult {
    Ok(Outcome::Done(Resource::Nothing))
}

fn unchanged() -> ApplyResult {
    Ok(Outcome::NoChange(Resource::Nothing))
}

fn not_found(subject: impl Into<String>) -> Rejection {
    Rejection::NotFound { subject: subject.into() }
}

fn invalid(reason: impl Into<String>) -> Rejection {
    Rejection::Invalid { reason: reason.into() }
}

#[cfg(test)]
mod tests;
