//! Deploys a stored release again, with the current variables and settings.

use crate::apply::projects::{previews, secrets};
use crate::apply::{ApplyContext, ApplyResult, invalid, not_found, validate};
use crate::command::{Outcome, Rejection, Resource};
use crate::containers::public_variables;
use crate::derived::Site;
use crate::model::{Artifact, DeploymentId, DeploymentKind, Phase, Release, Source};
use crate::releasing;

impl ApplyContext<'_> {
    pub(in crate::apply) fn restart(&mut self, project: &str, environment: &str) -> ApplyResult {
        let env = self.require_environment(project, environment)?;
        let release = releasing::newest_release(self.state, env)
            .ok_or_else(|| releasing::no_release_error(project, environment))?
            .into_owned();
        self.repeat(&release, &format!("release {}", release.id))
    }

    pub(in crate::apply) fn redeploy(&mut self, id: DeploymentId) -> ApplyResult {
        let subject = format!("deployment {id}");
        let release = self.state.release(self.state.deployments.get(&id).map(|d| d.to));
        let release = release.ok_or_else(|| not_found(&subject))?.clone();
        self.repeat(&release, &subject)
    }

    /// Queues a deployment of the release's source. `subject` names the release in errors.
    fn repeat(&mut self, release: &Release, subject: &str) -> ApplyResult {
        let env = self.state.environments.get(&release.environment).ok_or_else(|| not_found(subject))?;
        let project = self.state.projects.get(&env.project).ok_or_else(|| not_found(subject))?;
        self.check_not_removing(&project.name, &env.name)?;
        let layers = self.config_layers(&project.name, &env.name, &release.spec);
        let source = public_variables::add_to(&release.source, &release.spec, &layers);
        let artifact = self.reusable_artifact(release, &source, subject)?;
        let (spec, overridden) =
            self.with_settings(&previews::merge_settings(&layers), &release.file_spec())?;
        let source = match artifact {
            Some(_) => source,
            None => source.with_last_rebuild(self.state.last_rebuild(env.id)),
        };
        self.check_hosts(&project.name, &env.name, &spec)?;
        match &artifact {
            // The artifact is reused, so no extra disk space is needed.
            Some(_) => self.check_placement(Some(env), &source, &spec)?,
            None => self.check_nodes(Some(env), &source, &spec)?,
        }
        self.check_schema(Some(env), &spec)?;
        let (variables, files) = secrets::resolve_values(&spec, &layers);
        validate::check_basic_auth(&spec, (&project.name, &env.name), &variables, self.format)?;
        let site = Site { state: self.state, environment: Some(env), spec: &spec };
        secrets::check_derived_variables(site, (&project.name, &env.name), [&variables, &files])?;
        // Store no address digest if the reused image was built with outdated public addresses. The missing
        // digest makes the next `temps deploy` rebuild the image.
        let is_stale = artifact.is_some() && secrets::has_stale_build_addresses(self.state, release);
        let address_digest = self.address_digest(env.id, &spec).filter(|_| !is_stale);
        let environment = env.id;
        let release = Release {
            overridden,
            variables,
            files,
            address_digest,
            ..Release::new(environment, source, artifact, spec)
        };
        // Older formats take a request that equals an unfinished deployment for a repetition.
        let deployment =
            self.state.queued_deployment(environment).or_else(|| self.state.active_deployment(environment));
        if let Some(deployment) = deployment.filter(|d| {
            !self.format.always_redeploys()
                && d.kind == DeploymentKind::Deploy
                && d.cancelled_by.is_none()
                && d.phase != Phase::Reverting
        }) && self
            .state
            .releases
            .get(&deployment.to)
            .is_some_and(|r| r.is_equivalent(&release) && r.address_digest == release.address_digest)
        {
            return Ok(Outcome::NoChange(Resource::Deployment(deployment.id)));
        }
        self.record_preview_deploy(environment, &release.spec);
        let release = self.new_release(release);
        let deployment = self.queue_deployment(environment, release, DeploymentKind::Deploy, false);
        Ok(Outcome::Done(Resource::Deployment(deployment)))
    }

    /// Returns the release's artifact if it can be reused, or `None` if it must be rebuilt. `source` is the
    /// release's source with the current public variables.
    fn reusable_artifact(
        &self,
        release: &Release,
        source: &Source,
        subject: &str,
    ) -> Result<Option<Artifact>, Rejection> {
        let is_outdated = *source != release.source
            || self.format.rebuilds_for_changed_secrets()
                && secrets::has_stale_build_secrets(self.state, release);
        let is_stored = |file: &Artifact| self.state.up_nodes().any(|n| n.artifacts.contains(&file.digest));
        let (can_rebuild, hint) = match &release.source {
            Source::Bundle { .. } => (false, "`temps deploy` in the project's directory".to_owned()),
            Source::Build { context, .. } => {
                (is_stored(context), "`temps deploy` in the project's directory".to_owned())
            }
            Source::Image { reference, node, .. } => {
                (self.state.up_nodes().any(|n| n.id == *node), format!("`temps deploy --image {reference}`"))
            }
        };
        let has_new_addresses = can_rebuild && secrets::has_stale_build_addresses(self.state, release);
        if !is_outdated && !has_new_addresses && self.state.can_start(release.id) {
            return Ok(release.artifact.clone());
        }
        if can_rebuild {
            return Ok(None);
        }
        if is_outdated {
            return Err(invalid(format!(
                "a variable or secret of the build has changed, and the source of {subject} is no longer stored; use {hint}"
            )));
        }
        Err(invalid(format!(
            "the artifact of {subject} is no longer stored on any live node, so the release cannot be redeployed; use {hint}"
        )))
    }
}
