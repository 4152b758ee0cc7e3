//! Commands from operators: deploy, scale, set variables and toggle maintenance mode.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::builds;
use crate::apply::projects::previews;
use crate::apply::projects::secrets;
use crate::apply::{ApplyContext, ApplyResult, done, invalid, not_found, unchanged, validate};
use crate::command::{Outcome, Rejection, Resource};
use crate::containers::public_variables;
use crate::derived::{self, Site};
use crate::legacy::defaults::{self, Target};
use crate::model::{
    Deployment, DeploymentId, DeploymentKind, Environment, EnvironmentId, EnvironmentStatus, EventKind,
    Maintenance, Phase, Project, ProjectId, Release, ReleaseId, Source, Spec, Variables,
};
use crate::rollout::{order, schema};
use crate::routing::{address, shared_hosts};

impl ApplyContext<'_> {
    pub(in crate::apply) fn create_project(&mut self, name: &str) -> ApplyResult {
        validate::name("project", name)?;
        if let Some(existing) = self.state.project(name) {
            return Ok(Outcome::NoChange(Resource::Project(existing.id)));
        }
        Ok(Outcome::Done(Resource::Project(self.ensure_project(name))))
    }

    pub(in crate::apply) fn create_environment(&mut self, project: &str, name: &str) -> ApplyResult {
        validate::name("project", project)?;
        validate::name("environment", name)?;
        self.check_not_removing(project, name)?;
        if self.state.environment(project, name).is_some() {
            return unchanged();
        }
        self.ensure_environment(project, name);
        done()
    }

    fn ensure_project(&mut self, name: &str) -> ProjectId {
        if let Some(existing) = self.state.project(name) {
            return existing.id;
        }
        self.state.last_ids.project += 1;
        let id = ProjectId(self.state.last_ids.project);
        let project = Project {
            id,
            name: name.to_owned(),
            created_at: self.state.clock,
            preview_password_epoch: 0,
            pushed_refs: Arc::default(),
            legacy_defaults: None,
            created_in_format: self.format.records_creation_format().then_some(self.format.0),
        };
        self.state.projects.insert(id, project);
        id
    }

    pub(in crate::apply) fn ensure_environment(&mut self, project: &str, name: &str) -> EnvironmentId {
        if let Some(existing) = self.state.environment(project, name) {
            return existing.id;
        }
        let label = if !self.format.has_unique_labels() {
            None
        } else {
            address::fallback_label(self.state, project, name)
        };
        let project = self.ensure_project(project);
        self.state.last_ids.environment += 1;
        let id = EnvironmentId(self.state.last_ids.environment);
        let environment = Environment {
            id,
            project,
            name: name.to_owned(),
            label,
            created_in_format: self.format.records_creation_format().then_some(self.format.0),
            ..Environment::default()
        };
        self.state.environments.insert(id, environment);
        id
    }

    /// Like [`ApplyContext::ensure_environment`], but assigns a unique DNS label if an older environment already
    /// has the same default host name.
    fn ensure_environment_with_label(&mut self, project: &str, name: &str) -> EnvironmentId {
        let id = self.ensure_environment(project, name);
        if self.format.has_unique_labels()
            && let Some(label) = address::fallback_label(self.state, project, name)
            && let Some(environment) = self.state.environments.get_mut(&id)
        {
            environment.label = Some(label);
            environment.former_hosts.clear();
        }
        id
    }

    pub(in crate::apply) fn deploy(
        &mut self,
        (project, environment): (&str, &str),
        (source, build_of): (&Source, Option<DeploymentId>),
        spec: &Spec,
        supersede: bool,
    ) -> ApplyResult {
        validate::name("project", project)?;
        validate::name("environment", environment)?;
        validate::spec(spec, self.format)?;
        self.check_not_removing(project, environment)?;
        self.check_preview(project, environment, spec)?;
        let existing = self.state.environment(project, environment);
        let taken =
            build_of.map(|id| builds::build_to_take(self.state, project, id, source)).transpose()?.cloned();
        // A rebuild makes the source unique, so that it matches no earlier build. So does a taken image that differs
        // from one that the environment has for the same files.
        let is_rebuild = matches!(source, Source::Build { options, .. } if options.rebuild)
            || existing
                .zip(taken.as_ref())
                .is_some_and(|(e, taken)| builds::has_other_image(self.state, e, taken));
        let source = &source.with_last_rebuild(match is_rebuild {
            true => Some(ReleaseId(self.state.last_ids.release + 1)),
            false => existing.and_then(|existing| self.state.last_rebuild(existing.id)),
        });
        let layers = self.config_layers(project, environment, spec);
        let (mut spec, overridden) = self.with_settings(&previews::merge_settings(&layers), spec)?;
        let source = &public_variables::add_to(source, &spec, &layers);
        let target = Target { project, environment, is_preview: spec.preview.is_some() };
        if defaults::fills_route_defaults(self.state, self.format, target) {
            spec.routes.options.fill_defaults();
        }
        let reuses_images = defaults::reuses_images(self.state, self.format, target);
        validate::source(source, &spec)?;
        taken.as_ref().map_or(Ok(()), |taken| builds::check_architecture(self.state, taken, &spec))?;
        self.check_hosts(project, environment, &spec)?;

        let (variables, files) = secrets::resolve_values(&spec, &layers);
        let is_build_variable = |name: &String| {
            self.format.accepts_variables_as_build_secrets()
                && variables.contains_key(name)
                && matches!(source, Source::Build { options, .. } if options.secrets.contains(name))
        };
        secrets::check_required_secrets(&spec, (project, environment), &layers, is_build_variable)?;
        let site = Site { state: self.state, environment: existing, spec: &spec };
        secrets::check_derived_variables(site, (project, environment), [&variables, &files])?;
        validate::check_basic_auth(&spec, (project, environment), &variables, self.format)?;
        let initial_spec = self.with_create_command(existing, &spec);
        let duplicate = existing.and_then(|existing| {
            let inputs = (&variables, &files);
            let find_identical = |spec| self.find_identical_deployment(existing, source, spec, inputs);
            find_identical(&spec)
                .or_else(|| find_identical(&initial_spec))
                .map(|deployment| (existing.id, deployment))
        });
        if let Some((environment, duplicate)) = duplicate {
            self.update_overridden(duplicate, overridden);
            self.record_repetition(duplicate, &spec);
            self.retry_certificates_of(environment);
            self.record_preview_deploy(environment, &spec);
            return Ok(Outcome::NoChange(Resource::Deployment(duplicate)));
        }
        self.check_nodes(existing, source, &spec)?;
        self.check_schema(existing, &spec)?;
        let environment = match spec.preview {
            Some(_) => self.ensure_preview(project, environment),
            None => self.ensure_environment_with_label(project, environment),
        };
        self.record_preview_deploy(environment, &spec);
        let spec = initial_spec;
        let address_digest = self.address_digest(environment, &spec);
        let artifact =
            taken.as_ref().and_then(|r| r.artifact.as_ref()).or(source.runnable_artifact()).cloned();
        let mut release = Release {
            overridden,
            variables,
            files,
            address_digest,
            ..Release::new(environment, source.clone(), artifact, spec)
        };
        if reuses_images && release.artifact.is_none() {
            release.artifact = builds::reusable_image(self.state, &release);
        }
        let release = self.new_release(release);
        let deployment = self.queue_deployment(environment, release, DeploymentKind::Deploy, supersede);
        let keys = taken
            .as_ref()
            .and_then(|r| self.state.environments.get(&r.environment))
            .map(Environment::key_owner);
        if let Some((keys, target)) = keys.zip(self.state.environments.get_mut(&environment)) {
            target.has_keys_of = Some(keys);
        }
        if let Some(first_built_at) = taken.map(|taken| self.state.first_built_at(&taken))
            && let Some(deployment) = self.state.deployments.get_mut(&deployment)
        {
            (deployment.build_of, deployment.first_built_at) = (build_of, first_built_at);
        }
        Ok(Outcome::Done(Resource::Deployment(deployment)))
    }

    /// Notes that a deployment's release was deployed again with `spec`, for example from a commit that has changed
    /// only another service.
    fn record_repetition(&mut self, id: DeploymentId, spec: &Spec) -> Option<()> {
        let release = self.state.deployments.get(&id).filter(|_| self.format.checks_releases())?.to;
        let stored = &self.state.releases.get(&release)?.spec;
        let commits = stored.commit.as_ref().zip(spec.commit.as_ref());
        let commit = commits.map(|(own, other)| own.joined_by(other)).or_else(|| stored.commit.clone());
        let is_late = commits.is_some_and(|(own, other)| other.is_older_than(own));
        let origin =
            spec.origin.clone().filter(|new| !is_late && (new.file.is_some() || stored.origin.is_none()));
        let origin = origin.or_else(|| stored.origin.clone());
        if (&commit, &origin) != (&stored.commit, &stored.origin) {
            let stored = Arc::make_mut(&mut self.state.releases.get_mut(&release)?.spec);
            (stored.commit, stored.origin) = (commit, origin);
        }
        Some(())
    }

    /// Rejects a release whose database schema is incompatible with the running application. The check is
    /// skipped while another deployment is active.
    pub(in crate::apply) fn check_schema(
        &self,
        environment: Option<&Environment>,
        spec: &Spec,
    ) -> Result<(), Rejection> {
        let Some(environment) = environment.filter(|e| self.state.active_deployment(e.id).is_none()) else {
            return Ok(());
        };
        let migration = schema::plan_migration(self.state, environment, None, spec.schema);
        migration.map(|_| ()).map_err(|reason| Rejection::Conflict { reason })
    }

    pub(in crate::apply) fn address_digest(&self, id: EnvironmentId, spec: &Spec) -> Option<String> {
        derived::address_digest(Site {
            state: self.state,
            environment: self.state.environments.get(&id),
            spec,
        })
    }

    /// Stores a release with the next id and the current time.
    pub(in crate::apply) fn new_release(&mut self, release: Release) -> ReleaseId {
        self.state.last_ids.release += 1;
        let id = ReleaseId(self.state.last_ids.release);
        let mut release = Release { id, created_at: self.state.clock, ..release };
        if let Some(previous) = self.state.releases.in_group(release.environment).next_back() {
            release.share_spec(&previous.spec);
        }
        self.state.releases.insert(id, release);
        id
    }

    /// Returns the in-progress or current deployment if its release has the same source, spec and inputs.
    fn find_identical_deployment(
        &self,
        environment: &Environment,
        source: &Source,
        spec: &Spec,
        inputs: (&Variables, &Variables),
    ) -> Option<DeploymentId> {
        let deployment = self
            .state
            .deployments_of(environment.id)
            .find(|d| !d.phase.is_terminal() && d.phase != Phase::Reverting && d.cancelled_by.is_none())
            .or_else(|| {
                let is_idle = self.state.active_deployment(environment.id).is_none();
                let is_current =
                    |d: &&Deployment| d.phase == Phase::Succeeded && Some(d.to) == environment.current;
                // Only a new deployment starts a stopped environment.
                let must_start = self.format.starts_on_unchanged_deploy()
                    && environment.status == EnvironmentStatus::Stopped;
                self.state
                    .deployments_of(environment.id)
                    .find(is_current)
                    .filter(|d| is_idle && !must_start && !self.state.verdict(d.to).is_bad())
                    .filter(|d| {
                        !self.format.redeploys_lost_artifacts() || !self.state.has_lost_artifact(d.to)
                    })
            })
            // Another service can still cancel it, so no other request may rely on it.
            .filter(|d| order::blocker(self.state, d).is_none())?;
        let release = self.state.releases.get(&deployment.to)?;
        // Another environment may take its settings from the release's `temps.toml`.
        let files = release.spec.origin.as_ref().zip(spec.origin.as_ref());
        let files = files.and_then(|(own, other)| own.file.as_ref().zip(other.file.as_ref()));
        (release.has_config(source, spec, inputs)
            && files.is_none_or(|(own, other)| own == other)
            && release.address_digest == self.address_digest(environment.id, spec))
        .then_some(deployment.id)
    }

    /// Checks that no other environment serves the same host and path. If a host is shared with another
    /// project, the caller must also be a deployer of that project.
    pub(in crate::apply) fn check_hosts(
        &self,
        project: &str,
        environment: &str,
        spec: &Spec,
    ) -> Result<(), Rejection> {
        self.check_moving_hosts(project, self.state.environment(project, environment), spec)?;
        if spec.routes.domains.is_empty() && spec.routes.options.redirect_from.is_empty() {
            return Ok(());
        }
        let own = self.state.environment(project, environment).map(|e| e.id);
        let claims = shared_hosts::HostClaims::new(self.state);
        if let Some((other, domain)) = claims.first_conflict(own, &spec.routes) {
            return Err(self.domain_taken_error(domain, other));
        }
        let mut overlapping_hosts = claims.into_overlaps(project, &spec.routes);
        overlapping_hosts.try_for_each(|(host, other)| self.check_may_share_host(host, other))
    }

    /// Queues a deployment behind the active one, superseding any deployment that was already queued.
    pub(in crate::apply) fn queue_deployment(
        &mut self,
        environment: EnvironmentId,
        release: ReleaseId,
        kind: DeploymentKind,
        supersede: bool,
    ) -> DeploymentId {
        self.drop_unclaimed_hosts(environment, release);
        self.share_wildcards_with_release(release);
        if let Some(queued_id) = self.state.queued_deployment(environment).map(|d| d.id) {
            self.end_deployment(queued_id, Phase::Superseded);
        }
        // Never cancel an environment's first deployment once it is live, because there would be no release
        // to fall back to if the new deployment failed.
        let must_stay = |d: &&Deployment| {
            self.format.keeps_first_release() && d.phase == Phase::Watching && d.from.is_none()
        };
        let active_id = self.state.active_deployment(environment).filter(|d| !must_stay(d)).map(|d| d.id);
        if let Some(active) =
            active_id.filter(|_| supersede).and_then(|id| self.state.deployments.get_mut(&id))
        {
            active.cancelled_by.get_or_insert_with(|| self.actor.to_owned());
        }
        self.state.last_ids.deployment += 1;
        let id = DeploymentId(self.state.last_ids.deployment);
        let mut deployment = Deployment::new(id, environment, kind, release);
        deployment.requested_by = self.actor.to_owned();
        deployment.created_at = self.state.clock;
        if self.format.records_image_age() {
            deployment.first_built_at =
                self.state.releases.get(&release).and_then(|r| self.state.first_built_at(r));
        }
        self.state.deployments.insert(id, deployment);
        let event = EventKind::Accepted {
            release,
            bytes: self
                .state
                .releases
                .get(&release)
                .and_then(|r| r.source.uploaded_artifact())
                .map_or(0, |a| a.bytes),
            source: self.state.releases.get(&release).map(|r| r.source.describe().into()).unwrap_or_default(),
            actor: self.actor.into(),
            queued_behind: active_id,
            rollback_target: match kind {
                DeploymentKind::Deploy => None,
                DeploymentKind::Rollback { target } => Some(target),
            },
        };
        self.emit(Some(id), Some(environment), event);
        self.warn_about_unsaved_data(id);
        self.retry_certificates_of(environment);
        id
    }

    pub(in crate::apply) fn scale(
        &mut self,
        project: &str,
        environment: &str,
        counts: &BTreeMap<String, u32>,
    ) -> ApplyResult {
        let env = self.require_environment(project, environment)?;
        let newest_release = self.state.active_deployment(env.id).map(|d| d.to).or(env.current);
        let release = self.state.release(newest_release);
        let release =
            release.ok_or_else(|| invalid(format!("{project} {environment} was never deployed")))?;
        for (process, n) in counts {
            if *n > 0 || !self.format.scales_to_zero() {
                validate::instances(process, *n)?;
            }
            if *n > 1 && release.spec.processes.get(process).is_some_and(|p| p.exclusive) {
                return Err(invalid(format!(
                    "process {process:?} is exclusive, so it can have at most one instance"
                )));
            }
            if !release.spec.processes.contains_key(process) {
                let processes: Vec<_> = release.spec.processes.keys().cloned().collect();
                return Err(invalid(format!(
                    "there is no process {process:?}; the processes are: {}",
                    processes.join(", ")
                )));
            }
        }
        let scale = env.scale.clone().into_iter().chain(counts.clone()).collect();
        self.check_memory(Some(env), release.source.runtime(), (&release.spec, &scale))?;
        let (id, spec) = (env.id, release.spec.clone());
        let mut changed = false;
        for (process, n) in counts {
            if self.state.environments.get(&id).is_none_or(|e| e.instance_count(&spec, process) == *n) {
                continue;
            }
            changed = true;
            if let Some(environment) = self.state.environments.get_mut(&id) {
                environment.scale.insert(process.clone(), *n);
            }
            self.emit(None, Some(id), EventKind::Scaled { process: process.clone(), instances: *n });
            self.rescale_steps(id, process);
        }
        if changed { done() } else { unchanged() }
    }

    pub(in crate::apply) fn set_variables(
        &mut self,
        project: &str,
        environment: &str,
        set: &Variables,
        remove: &[String],
    ) -> ApplyResult {
        validate::name("project", project)?;
        validate::name("environment", environment)?;
        validate::variables(set)?;
        self.check_not_removing(project, environment)?;
        let id = self.ensure_environment(project, environment);
        let Some(environment) = self.state.environments.get_mut(&id) else { return unchanged() };
        secrets::check_no_name_clash(&environment.secrets, set)?;
        let mut variables = environment.variables.clone();
        for name in remove {
            variables.remove(name);
        }
        variables.extend(set.clone());
        validate::variables(&variables)?;
        if environment.variables == variables {
            return unchanged();
        }
        environment.variables = variables;
        done()
    }

    pub(in crate::apply) fn set_maintenance(
        &mut self,
        project: &str,
        environment: &str,
        maintenance: Option<&Maintenance>,
    ) -> ApplyResult {
        maintenance.map_or(Ok(()), validate::maintenance)?;
        let id = self.require_environment(project, environment)?.id;
        let actor = self.actor.to_owned();
        let Some(environment) = self.state.environments.get_mut(&id) else { return unchanged() };
        if environment.maintenance.as_ref() == maintenance {
            return unchanged();
        }
        environment.maintenance = maintenance.cloned();
        let event = match maintenance {
            Some(_) => EventKind::MaintenanceStarted { actor },
            None => EventKind::MaintenanceEnded { actor },
        };
        self.emit(None, Some(id), event);
        done()
    }

    pub(in crate::apply) fn require_environment(
        &self,
        project: &str,
        environment: &str,
    ) -> Result<&Environment, Rejection> {
        self.check_not_removing(project, environment)?;
        if self.state.project(project).is_none() {
            return Err(not_found(format!("project {project:?}")));
        }
        self.state
            .environment(project, environment)
            .ok_or_else(|| not_found(format!("environment {environment:?} of project {project:?}")))
    }
}
