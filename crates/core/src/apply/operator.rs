//! What people and programs ask for.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Answer, Change, done, invalid, not_found, previews, secrets, unchanged, validate};
use crate::command::{Made, Outcome, Rejection};
use crate::model::{
    Deployment, DeploymentId, Environment, EnvironmentId, Kind, Maintenance, Phase, Project, ProjectId,
    Release, ReleaseId, Settings, Source, Spec, Standing, Variables, What,
};
use crate::routes::{Added, claims};
use crate::version::{ISOLATION, LIFECYCLE};
use crate::{address, moved, schema, shared_hosts};

impl Change<'_> {
    pub(super) fn create_project(&mut self, name: &str) -> Answer {
        validate::name("project", name)?;
        if let Some(known) = self.state.project(name) {
            return Ok(Outcome::NoChange(Made::Project(known.id)));
        }
        Ok(Outcome::Done(Made::Project(self.project_named(name))))
    }

    fn project_named(&mut self, name: &str) -> ProjectId {
        if let Some(known) = self.state.project(name) {
            return known.id;
        }
        self.state.last.project += 1;
        let id = ProjectId(self.state.last.project);
        let project =
            Project { id, name: name.to_owned(), created_at: self.state.clock, preview_password: 0 };
        self.state.projects.insert(id, project);
        id
    }

    pub(super) fn environment_named(&mut self, project: &str, name: &str) -> EnvironmentId {
        if let Some(known) = self.state.environment(project, name) {
            return known.id;
        }
        let label = if self.version < LIFECYCLE { None } else { address::label(self.state, project, name) };
        let project = self.project_named(project);
        self.state.last.environment += 1;
        let id = EnvironmentId(self.state.last.environment);
        let environment = Environment {
            archives: BTreeMap::new(),
            id,
            project,
            name: name.to_owned(),
            label,
            standing: Standing::Open,
            current: None,
            variables: Variables::new(),
            secrets: BTreeMap::new(),
            settings: Settings::default(),
            scale: BTreeMap::new(),
            crashes: 0,
            backoff_until: 0,
            home: None,
            volumes_lost: None,
            schema: None,
            maintenance: None,
            preview: None,
        };
        self.state.environments.insert(id, environment);
        id
    }

    /// As [`Change::environment_named`]; one whose address is an older environment's gets one of its own.
    fn addressed(&mut self, project: &str, name: &str) -> EnvironmentId {
        let id = self.environment_named(project, name);
        if self.version >= LIFECYCLE
            && let Some(label) = address::label(self.state, project, name)
            && let Some(environment) = self.state.environments.get_mut(&id)
        {
            environment.label = Some(label);
        }
        id
    }

    pub(super) fn deploy(
        &mut self,
        project: &str,
        environment: &str,
        source: &Source,
        spec: &Spec,
        supersede: bool,
    ) -> Answer {
        validate::name("project", project)?;
        validate::name("environment", environment)?;
        validate::spec(spec, self.version)?;
        self.check_stays(project, environment)?;
        self.check_preview(project, environment, spec)?;
        let known = self.state.environment(project, environment);
        let layers = self.layers(project, environment, spec);
        let (spec, covered) = self.with_settings(&previews::settings(&layers), spec)?;
        validate::source(source, &spec)?;
        self.check_hosts(project, environment, &spec)?;

        secrets::check_set(&spec, (project, environment), &layers)?;
        let (variables, files) = secrets::given(&spec, &layers);
        validate::login(&spec, &variables)?;
        let first = self.with_creation(known, &spec);
        let same = known.and_then(|known| {
            let given = (&variables, &files);
            let same = |spec| self.same_release(known, source, spec, given);
            same(&spec).or_else(|| same(&first)).map(|deployment| (known.id, deployment))
        });
        if let Some((environment, same)) = same {
            self.note_covered(same, covered);
            self.note_preview(environment, &spec);
            return Ok(Outcome::NoChange(Made::Deployment(same)));
        }
        self.check_nodes(known, source, &spec)?;
        self.check_schema(known, &spec)?;
        let environment = match spec.preview {
            Some(_) => self.preview_named(project, environment),
            None => self.addressed(project, environment),
        };
        self.note_preview(environment, &spec);
        let spec = first;
        let (source, artifact) = (source.clone(), source.ready().cloned());
        let release = self.release(Release {
            id: ReleaseId(0),
            environment,
            source,
            artifact,
            spec: Arc::new(spec),
            covered,
            variables,
            files,
            created_at: 0,
        });
        Ok(Outcome::Done(Made::Deployment(self.queue(environment, release, Kind::Deploy, supersede))))
    }

    /// Where nothing is under way a release that cannot run beside what runs is refused at once.
    pub(super) fn check_schema(&self, known: Option<&Environment>, spec: &Spec) -> Result<(), Rejection> {
        let Some(known) = known.filter(|e| self.state.live(e.id).is_none()) else { return Ok(()) };
        let fit = schema::migration(self.state, known, None, spec.schema);
        fit.map(|_| ()).map_err(|why| Rejection::Conflict { why })
    }

    /// Adds a release under the next number, made now.
    pub(super) fn release(&mut self, release: Release) -> ReleaseId {
        self.state.last.release += 1;
        let id = ReleaseId(self.state.last.release);
        let mut release = Release { id, created_at: self.state.clock, ..release };
        if let Some(before) = self.state.releases.of(release.environment).next_back() {
            release.share(&before.spec);
        }
        self.state.releases.insert(id, release);
        id
    }

    /// The deployment after which the environment is, or will be, exactly so; if there is one.
    fn same_release(
        &self,
        environment: &Environment,
        source: &Source,
        spec: &Spec,
        given: (&Variables, &Variables),
    ) -> Option<DeploymentId> {
        let newest = self
            .state
            .deployments_of(environment.id)
            .find(|d| !d.phase.is_terminal() && d.phase != Phase::Reverting && d.cancel.is_none())
            .or_else(|| {
                let settled = self.state.live(environment.id).is_none();
                let brought =
                    |d: &&Deployment| d.phase == Phase::Succeeded && Some(d.to) == environment.current;
                self.state.deployments_of(environment.id).find(brought).filter(|_| settled)
            })?;
        let release = self.state.releases.get(&newest.to)?;
        release.runs(source, spec, given).then_some(newest.id)
    }

    /// Two environments cannot claim one host and path, and two projects share a host only by consent.
    pub(super) fn check_hosts(&self, project: &str, environment: &str, spec: &Spec) -> Result<(), Rejection> {
        let asked: Vec<_> = spec.routes.domains.iter().chain(&spec.routes.options.redirect_from).collect();
        if asked.is_empty() {
            return Ok(());
        }
        let own = self.state.environment(project, environment).map(|e| e.id);
        let added = Added::of(self.state);
        for other in self.state.environments.values().filter(|e| Some(e.id) != own) {
            let claims = claims(self.state, other, &added);
            for domain in &asked {
                let added = self.state.domains.get(*domain) == Some(&other.id);
                if added || claims.contains(&((*domain).clone(), spec.routes.path_prefix.clone())) {
                    return Err(self.taken(domain, other.id));
                }
            }
        }
        let mut contested = shared_hosts::contested(self.state, project, spec);
        contested.try_for_each(|(host, other)| self.check_consent(host, other))
    }

    pub(super) fn rollback(&mut self, project: &str, environment: &str, to: Option<DeploymentId>) -> Answer {
        let found = self.existing(project, environment)?;
        let (id, current) = (found.id, found.current);
        // Whatever has not ended is what is taken back, begun or not; but asked for twice, it is done once.
        let newest = self.state.queued(id).or_else(|| self.state.live(id));
        let asked_for = |back: &DeploymentId| to.is_none_or(|to| to == *back);
        if let Some(Deployment { id, kind: Kind::Rollback { to }, cancel: None, .. }) = newest
            && asked_for(to)
        {
            return Ok(Outcome::Done(Made::Deployment(*id)));
        }
        let unended = newest.is_some();
        let targets: Vec<_> = self.state.rollback_targets(found).collect();
        let brought_current =
            self.state.deployments_of(id).find(|d| d.took_effect() && Some(d.to) == current).map(|d| d.id);
        let named = || {
            let names: Vec<_> = targets.iter().map(ToString::to_string).collect();
            if names.is_empty() { "there is none".to_owned() } else { names.join(", ") }
        };
        let target = match to {
            None if unended => brought_current,
            None => targets.iter().copied().find(|target| self.differs(*target, current)),
            Some(to) if Some(to) == brought_current && !unended => {
                return Ok(Outcome::NoChange(Made::Deployment(to)));
            }
            Some(to) => Some(to).filter(|to| targets.contains(to) || Some(*to) == brought_current),
        };
        let Some(target) = target else {
            let wish = to.map_or_else(|| "an earlier deployment".to_owned(), |to| to.to_string());
            let release = to.and_then(|to| self.state.deployments.get(&to)).map(|d| d.to);
            let unfit = self.state.release(release).and_then(|r| r.spec.schema).zip(found.schema);
            let why = unfit.filter(|(schema, now)| !schema.takes(*now)).map(|(schema, now)| {
                format!(", which needs schema {} while the database is at {now}", schema::range(schema))
            });
            return Err(invalid(format!(
                "{project} {environment} cannot go back to {wish}{}; deployments it can go back to: {}",
                why.unwrap_or_default(),
                named()
            )));
        };
        let release = self.state.deployments[&target].to;
        self.check_shared_paths(project, release)?;
        let (release, names) = self.without_moved(release);
        let queued = self.queue(id, release, Kind::Rollback { to: target }, true);
        if !names.is_empty() {
            self.emit(Some(queued), Some(id), What::NamesStay { names });
        }
        Ok(Outcome::Done(Made::Deployment(queued)))
    }

    /// Refuses a rollback to a path that another project serves by now, on a host that both share. Without that host, the
    /// rollback would take the application offline there.
    fn check_shared_paths(&self, project: &str, release: ReleaseId) -> Result<(), Rejection> {
        let Some(release) = self.state.releases.get(&release) else { return Ok(()) };
        let current =
            self.state.release(self.state.environments.get(&release.environment).and_then(|e| e.current));
        let is_served =
            |host: &String| current.is_some_and(|current| current.spec.routes.domains.contains(host));
        let mut contested =
            shared_hosts::contested(self.state, project, &release.spec).filter(|(host, _)| is_served(host));
        contested.try_for_each(|(host, other)| self.check_consent(host, other))
    }

    /// The same release, or one like it without the names that others have by now.
    fn without_moved(&mut self, id: ReleaseId) -> (ReleaseId, Vec<String>) {
        let Some(release) = self.state.releases.get(&id).filter(|_| self.version >= LIFECYCLE) else {
            return (id, Vec::new());
        };
        let mut names = moved::names(self.state, release);
        if self.version >= ISOLATION {
            let project = self.state.project_of_environment(release.environment).unwrap_or_default();
            let contested = shared_hosts::contested(self.state, project, &release.spec);
            let refused = contested.filter(|(host, other)| self.check_consent(host, *other).is_err());
            names.extend(refused.map(|(host, _)| host.clone()));
        }
        if names.is_empty() {
            return (id, Vec::new());
        }
        let mut release = release.clone();
        let routes = &mut Arc::make_mut(&mut release.spec).routes;
        routes.domains.retain(|name| !names.contains(name));
        routes.options.redirect_from.retain(|name| !names.contains(name));
        (self.release(release), names.into_iter().collect())
    }

    /// Whether what a deployment brought is something else than what runs, and not the same deployed again.
    fn differs(&self, deployment: DeploymentId, current: Option<ReleaseId>) -> bool {
        let brought = self.state.deployments.get(&deployment).map(|d| d.to);
        match (self.state.release(brought), self.state.release(current)) {
            (Some(brought), Some(current)) => !brought.is_as(current),
            (Some(_), None) => true,
            (None, _) => false,
        }
    }

    /// Adds a deployment behind the running one; one that waited already is superseded.
    pub(super) fn queue(
        &mut self,
        environment: EnvironmentId,
        release: ReleaseId,
        kind: Kind,
        supersede: bool,
    ) -> DeploymentId {
        if let Some(waiting) = self.state.queued(environment).map(|d| d.id) {
            self.end(waiting, Phase::Superseded);
        }
        let live = self.state.live(environment).map(|d| d.id);
        if let Some(live) = live.filter(|_| supersede).and_then(|id| self.state.deployments.get_mut(&id)) {
            live.cancel.get_or_insert_with(|| self.by.to_owned());
        }
        self.state.last.deployment += 1;
        let id = DeploymentId(self.state.last.deployment);
        let mut deployment = Deployment::new(id, environment, kind, release);
        deployment.by = self.by.to_owned();
        deployment.created_at = self.state.clock;
        self.state.deployments.insert(id, deployment);
        let what = What::Accepted {
            release,
            bytes: self.state.releases.get(&release).and_then(|r| r.source.stored()).map_or(0, |a| a.bytes),
            source: self.state.releases.get(&release).map(|r| r.source.text().into()).unwrap_or_default(),
            by: self.by.into(),
            after: live,
            back_to: match kind {
                Kind::Deploy => None,
                Kind::Rollback { to } => Some(to),
            },
        };
        self.emit(Some(id), Some(environment), what);
        id
    }

    pub(super) fn scale(&mut self, project: &str, environment: &str, wish: &BTreeMap<String, u32>) -> Answer {
        let found = self.existing(project, environment)?;
        let newest = self.state.live(found.id).map(|d| d.to).or(found.current);
        let release = self.state.release(newest);
        let release =
            release.ok_or_else(|| invalid(format!("{project} {environment} was never deployed")))?;
        for (process, n) in wish {
            if *n > 0 || self.version < LIFECYCLE {
                validate::instances(process, *n)?;
            }
            if *n > 1 && release.spec.processes.get(process).is_some_and(|p| p.exclusive) {
                return Err(invalid(format!("process {process:?} is exclusive, so it has one instance")));
            }
            if !release.spec.processes.contains_key(process) {
                let known: Vec<_> = release.spec.processes.keys().cloned().collect();
                return Err(invalid(format!(
                    "there is no process {process:?}; there are: {}",
                    known.join(", ")
                )));
            }
        }
        let scale = found.scale.clone().into_iter().chain(wish.clone()).collect();
        self.check_memory(Some(found), release.source.runtime(), (&release.spec, &scale))?;
        let (id, spec) = (found.id, release.spec.clone());
        let mut changed = false;
        for (process, n) in wish {
            let environment = &self.state.environments[&id];
            if environment.scaled(&spec, process) == *n {
                continue;
            }
            changed = true;
            if let Some(environment) = self.state.environments.get_mut(&id) {
                environment.scale.insert(process.clone(), *n);
            }
            self.emit(None, Some(id), What::Scaled { process: process.clone(), instances: *n });
        }
        if changed { done() } else { unchanged() }
    }

    pub(super) fn set_variables(
        &mut self,
        project: &str,
        environment: &str,
        set: &Variables,
        remove: &[String],
    ) -> Answer {
        validate::name("project", project)?;
        validate::name("environment", environment)?;
        validate::variables(set)?;
        self.check_stays(project, environment)?;
        let id = self.environment_named(project, environment);
        let Some(environment) = self.state.environments.get_mut(&id) else { return unchanged() };
        secrets::no_secret(&environment.secrets, set)?;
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

    pub(super) fn set_maintenance(
        &mut self,
        project: &str,
        environment: &str,
        on: Option<&Maintenance>,
    ) -> Answer {
        on.map_or(Ok(()), validate::maintenance)?;
        let id = self.existing(project, environment)?.id;
        let by = self.by.to_owned();
        let Some(environment) = self.state.environments.get_mut(&id) else { return unchanged() };
        if environment.maintenance.as_ref() == on {
            return unchanged();
        }
        environment.maintenance = on.cloned();
        let what = match on {
            Some(_) => What::MaintenanceBegan { by },
            None => What::MaintenanceEnded { by },
        };
        self.emit(None, Some(id), what);
        done()
    }

    pub(super) fn existing(&self, project: &str, environment: &str) -> Result<&Environment, Rejection> {
        self.check_stays(project, environment)?;
        if self.state.project(project).is_none() {
            return Err(not_found(format!("project {project:?}")));
        }
        self.state
            .environment(project, environment)
            .ok_or_else(|| not_found(format!("environment {environment:?} of project {project:?}")))
    }
}
