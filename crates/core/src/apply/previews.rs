//! Previews: which may be made, what they get of their project, and when they sleep.

use super::Change;
use crate::address;
use crate::command::Rejection;
use crate::model::{Environment, EnvironmentId, Preview, ReleaseCommand, Settings, Spec, Standing, What};
use crate::previews::shared;
use crate::version::ISOLATION;

/// How long making a database may take where no release command says a time.
const CREATE: u64 = 10 * 60 * 1_000;

impl Change<'_> {
    /// The environments whose variables, secrets and settings a release gets. Those of the last one win.
    pub(super) fn layers(&self, project: &str, environment: &str, spec: &Spec) -> Vec<&Environment> {
        let own = self.state.environment(project, environment);
        shared(self.state, project, spec).into_iter().chain(own).collect()
    }

    /// Only a preview is deployed where one is, and only so many of a project at a time.
    pub(super) fn check_preview(&self, project: &str, name: &str, spec: &Spec) -> Result<(), Rejection> {
        let conflict = |why: String| Err(Rejection::Conflict { why });
        let known = self.state.environment(project, name);
        match (&spec.preview, known.and_then(|e| e.preview.as_ref())) {
            (None, None) => Ok(()),
            (None, Some(preview)) => conflict(format!(
                "{name} is the preview of branch {}; push there instead, or choose another environment",
                preview.rules.branch
            )),
            (Some(new), Some(Preview { rules, .. })) => {
                if new.branch == rules.branch
                    || new.pull_request.is_some() && new.pull_request == rules.pull_request
                {
                    return Ok(());
                }
                conflict(format!(
                    "{name} is the preview of branch {} already; rename one of both branches",
                    rules.branch
                ))
            }
            (Some(rules), None) => {
                if known.is_some_and(|e| self.state.deployments_of(e.id).next().is_some()) {
                    return conflict(format!(
                        "{project} has an environment {name:?} that is no preview; rename the branch"
                    ));
                }
                if known.is_some() && self.version >= ISOLATION {
                    return conflict(format!(
                        "{project} has an environment {name:?} that is no preview, and a branch must not get its variables and secrets; rename the branch, name the environment in [push], or remove it with `temps projects rm {project} -e {name}`"
                    ));
                }
                let project_id = self.state.project(project).map(|project| project.id);
                let previews = project_id.into_iter().flat_map(|id| self.state.environments_of(id));
                let names: Vec<_> = previews
                    .filter(|e| e.preview.is_some() && !matches!(e.standing, Standing::Leaving { .. }))
                    .map(|e| e.name.as_str())
                    .collect();
                if names.len() < rules.limit as usize {
                    return Ok(());
                }
                conflict(format!(
                    "{project} has {} previews, and at most {} are allowed: {}; remove one with `temps previews rm NAME -p {project}`, or raise `limit` in [preview]",
                    names.len(),
                    rules.limit,
                    names.join(", ")
                ))
            }
        }
    }

    /// What runs before the first instance of a preview: what makes its database, once, and then the release command.
    pub(super) fn with_creation(&self, known: Option<&Environment>, spec: &Spec) -> Spec {
        let mut spec = spec.clone();
        let is_created = known.and_then(|e| e.preview.as_ref()).is_some_and(|preview| preview.created);
        let Some(create) =
            spec.preview.as_ref().and_then(|rules| rules.create.clone()).filter(|_| !is_created)
        else {
            return spec;
        };
        spec.release = Some(match spec.release.take() {
            Some(ReleaseCommand { command, timeout }) => {
                ReleaseCommand { command: format!("( {create}\n) && ( {command}\n)"), timeout }
            }
            None => ReleaseCommand { command: create, timeout: CREATE },
        });
        spec
    }

    /// The environment of a preview, with an address that begins with its name.
    pub(super) fn preview_named(&mut self, project: &str, name: &str) -> EnvironmentId {
        let id = self.environment_named(project, name);
        let is_new = self.state.environments.get(&id).is_some_and(|e| e.preview.is_none());
        if is_new {
            let label = address::of_preview(self.state, project, name);
            if let Some(environment) = self.state.environments.get_mut(&id) {
                environment.label = Some(label);
            }
        }
        id
    }

    /// A preview was deployed, or is as it was to be deployed.
    pub(super) fn note_preview(&mut self, id: EnvironmentId, spec: &Spec) {
        let clock = self.state.clock;
        if let (Some(rules), Some(environment)) = (&spec.preview, self.state.environments.get_mut(&id)) {
            let preview = environment.preview.get_or_insert_default();
            preview.rules = rules.clone();
            preview.deployed_at = clock;
        }
    }

    pub(super) fn fall_asleep(&mut self, id: EnvironmentId) {
        let is_open = |e: &&Environment| e.standing.is_open() && e.preview.is_some();
        if self.state.environments.get(&id).filter(is_open).is_some() && self.state.live(id).is_none() {
            self.stand(id, Standing::Asleep);
            self.emit(None, Some(id), What::Asleep);
        }
    }

    /// The end of a preview that nobody needs any more.
    pub(super) fn expire(&mut self, id: EnvironmentId) {
        let is_preview = self.state.environments.get(&id).is_some_and(|e| e.preview.is_some());
        if is_preview && self.state.live(id).is_none() {
            self.stand(id, Standing::Leaving { with_project: false });
        }
    }

    /// Somebody asks for a preview. Whether that is news.
    pub(super) fn used(&mut self, id: EnvironmentId) -> bool {
        let clock = self.state.clock;
        let Some(environment) = self.state.environments.get_mut(&id) else { return false };
        let Some(preview) = &mut environment.preview else { return false };
        preview.used_at = clock;
        if environment.standing == Standing::Asleep {
            environment.standing = Standing::Open;
            self.forgive(id);
            self.emit(None, Some(id), What::Awake);
        }
        true
    }
}

/// The settings of all these environments; those of the last one win.
pub(super) fn settings(layers: &[&Environment]) -> Settings {
    Settings(layers.iter().flat_map(|layer| layer.settings.0.clone()).collect())
}
