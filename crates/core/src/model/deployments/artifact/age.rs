//! Finds the age of a release's image. Also finds an environment's last `--rebuild`, which determines the
//! build cache to use.

use crate::model::{
    ClusterState, Deployment, EnvironmentId, EventGroup, EventKind, Millis, Phase, Release, ReleaseId, Source,
};

impl ClusterState {
    /// Returns when the release's image was built or first pulled, in Unix milliseconds. Returns `None` for a
    /// bundle, and until the image exists.
    ///
    /// Building the same source again without `--rebuild` does not count, because its layers come from the cache.
    #[must_use]
    pub fn image_built_at(&self, release: &Release) -> Option<Millis> {
        release.artifact.as_ref().and_then(|_| self.earliest_build(release, &[release.environment]))
    }

    /// Returns when the release's image was first built, for [`Deployment::first_built_at`]. An earlier build
    /// of the same source counts, even if the new deployment builds that source again.
    pub(crate) fn first_built_at(&self, release: &Release) -> Option<Millis> {
        // Search the images of all databases, because they share images with each other.
        if self.databases.contains_key(&self.environments.get(&release.environment)?.project) {
            let environments: Vec<_> = self.databases.values().map(|database| database.image).collect();
            return self.earliest_build(release, &environments);
        }
        self.earliest_build(release, &[release.environment])
    }

    fn earliest_build(&self, release: &Release, environments: &[EnvironmentId]) -> Option<Millis> {
        if matches!(release.source, Source::Bundle { .. }) {
            return None;
        }
        let has_same_image = |deployment: &&Deployment| {
            let built = self.releases.get(&deployment.to).filter(|other| other.artifact.is_some());
            built.is_some_and(|other| {
                other.artifact == release.artifact || other.source.is_same(&release.source)
            })
        };
        let deployments = environments.iter().flat_map(|id| self.deployments_of(*id));
        deployments.filter(has_same_image).filter_map(|deployment| self.image_time(deployment)).min()
    }

    /// Returns when a deployment's image was built. For an image that was reused before log format 22, the
    /// build time is unknown, so this returns an upper bound: the time of the deployment's first event.
    fn image_time(&self, deployment: &Deployment) -> Option<Millis> {
        let events = || self.events.in_group(EventGroup::ByDeployment(deployment.id));
        deployment.first_built_at.or_else(|| {
            let build = events().find(|event| matches!(event.kind, EventKind::Built { .. }));
            build.or_else(|| events().next()).map(|event| event.wall_time)
        })
    }

    /// Returns the release of the environment's newest `--rebuild` that went live or is still being deployed.
    pub(crate) fn last_rebuild(&self, environment: EnvironmentId) -> Option<ReleaseId> {
        let counts =
            |d: &&Deployment| d.took_effect() || !d.phase.is_terminal() && d.phase != Phase::Reverting;
        let deployments = self.deployments_of(environment).filter(counts);
        deployments.filter_map(|d| self.releases.get(&d.to)?.source.last_rebuild()).max()
    }
}
