//! Completes a request to deploy. What the request does not give stays as it is.

use std::collections::BTreeSet;

use super::{Request, newest_release};
use crate::command::{Basis, Command, Rejection};
use crate::model::{
    ClusterState, Commit, DeploymentId, Millis, Origin, Release, RouteRules, Source, Spec, Turn,
};
use crate::names::{self, Declared};

#[derive(Clone, Debug, Default)]
pub struct Deploy {
    /// `None` keeps the code.
    pub source: Option<Source>,
    pub settings: GivenSettings,
    /// The commit of `source`, if the settings do not have it.
    pub commit: Option<Commit>,
    /// Replaces the port of the HTTP process.
    pub port: Option<u16>,
    /// The top-level domains of `temps.toml`, if the client has left them out because they belong to production.
    pub production_domains: Vec<String>,
    /// The environments that `temps.toml` names.
    pub declared_environments: BTreeSet<String>,
    pub supersede: bool,
    pub no_rollback: bool,
    pub upload_time: Option<Millis>,
    /// The deployment whose image or bundle is taken. `source` is the source of its release.
    pub build_of: Option<DeploymentId>,
    pub turn: Option<Turn>,
}

#[derive(Clone, Debug, Default)]
pub enum GivenSettings {
    #[default]
    Nothing,
    /// There is no `temps.toml`. These are the defaults, with what was detected in the directory.
    Defaults(Spec),
    /// The settings as the person wrote them.
    Written(Spec),
    /// Settings that need no further defaults, such as those of an earlier release.
    Complete(Spec),
}

impl Deploy {
    /// Refuses to create a near miss of another name, or to ignore a part of `temps.toml` because of one.
    pub(super) fn check_names(
        &self,
        state: &ClusterState,
        actor: &str,
        request: &Request,
    ) -> Result<(), Rejection> {
        let declared = Declared {
            project: self.origin().and_then(|origin| origin.project.clone()),
            environments: self.declared_environments.clone(),
        };
        let is_preview = self.given_spec().is_some_and(|spec| spec.preview.is_some());
        let environment = (!is_preview).then_some(request.environment.as_str());
        names::check_new(state, actor, (&request.project, environment), &declared)
    }

    pub(super) fn to_command(
        &self,
        state: &ClusterState,
        request: &Request,
        basis: Option<Basis>,
    ) -> Result<Command, Rejection> {
        let (project, environment) = (request.project.clone(), request.environment.clone());
        let previous = state.environment(&project, &environment).and_then(|e| newest_release(state, e));
        let previous = previous.as_deref();
        let source = self.source.clone().or_else(|| previous.map(|release| release.source.clone()));
        let (source, mut spec) = source.zip(self.spec(previous)).ok_or_else(|| Rejection::Invalid {
            reason: "the environment has no release to take defaults from; send `settings` and either `image` or `bundle`"
                .to_owned(),
        })?;
        if let Some(port) = self.port {
            let process = spec.processes.values_mut().find(|process| process.http);
            let reason = "cannot set a port: the environment has no HTTP process".to_owned();
            process.ok_or(Rejection::Invalid { reason })?.port = Some(port);
        }
        let kept = previous.map(|release| &release.spec);
        let kept_origin = || {
            // Only a release of version 0.17 or one with settings from the API has no origin.
            let is_plain = matches!(self.settings, GivenSettings::Nothing | GivenSettings::Defaults(_));
            let Some(kept) = kept else { return is_plain.then(Origin::default) };
            let origin = kept.origin.as_deref()?.clone();
            Some(Origin { watched_files: origin.watched_files.filter(|_| self.source.is_none()), ..origin })
        };
        spec.origin = self.origin().cloned().or_else(kept_origin).map(Box::new);
        spec.commit = match self.source {
            Some(_) => self.commit.clone().or_else(|| self.given_spec()?.commit.clone()),
            None => kept.and_then(|spec| spec.commit.clone()),
        };
        spec.routes.public = (spec.routes.is_private() || self.is_private_by_default()).then_some(false);
        // Leave out what is only recorded, so that it does not need a newer log format.
        if !state.format().checks_releases() {
            spec.origin = None;
            spec.commit = spec.commit.map(Commit::without_order);
        }
        Ok(Command::Deploy {
            project,
            environment,
            source,
            spec,
            supersede: self.supersede,
            upload_time: self.upload_time,
            build_of: self.build_of,
            turn: self.turn.clone(),
            no_rollback: self.no_rollback,
            basis,
        })
    }

    /// Returns the request with the files of `release`, if it is one of several services and has changed none of the
    /// files that it watches.
    pub(super) fn with_files_of(&self, release: &Release) -> Option<Self> {
        let watched = self
            .origin()?
            .watched_files
            .as_ref()
            .filter(|_| self.turn.is_some() && self.build_of.is_none())?;
        let known = release.spec.origin.as_ref()?.watched_files.as_ref();
        let files = release.source.uploaded_artifact().filter(|_| known == Some(watched))?;
        let mut deploy = self.clone();
        match deploy.source.as_mut()? {
            Source::Bundle { bundle: own } | Source::Build { context: own, .. } => own.clone_from(files),
            Source::Image { .. } => return None,
        }
        (self.source.as_ref()?.runtime() == release.source.runtime()).then_some(deploy)
    }

    /// Returns the origin of the directory that supplies the code or the settings, if there is one.
    pub(super) fn origin(&self) -> Option<&Origin> {
        let origin = self.given_spec()?.origin.as_deref()?;
        (origin.has_file || self.source.as_ref().and_then(Source::uploaded_artifact).is_some())
            .then_some(origin)
    }

    /// Whether the settings describe a service for other applications, and say nothing about visitors.
    pub(super) fn is_private_by_default(&self) -> bool {
        let GivenSettings::Written(Spec { network, routes, processes, .. }) = &self.settings else {
            return false;
        };
        let RouteRules { public, domains, path_prefix, options, .. } = routes;
        let expects_visitors = !domains.is_empty()
            || !self.production_domains.is_empty()
            || path_prefix != "/"
            || options.basic_auth.is_some()
            || !options.allow.is_empty();
        processes.values().any(|process| process.http)
            && !network.allow.is_empty()
            && public.is_none()
            && !expects_visitors
    }

    #[must_use]
    pub fn given_spec(&self) -> Option<&Spec> {
        match &self.settings {
            GivenSettings::Nothing => None,
            GivenSettings::Defaults(spec) | GivenSettings::Written(spec) | GivenSettings::Complete(spec) => {
                Some(spec)
            }
        }
    }

    fn spec(&self, previous: Option<&Release>) -> Option<Spec> {
        // The cluster's own settings are left out, because `apply` adds them again.
        let kept = previous.map(Release::file_spec);
        match &self.settings {
            GivenSettings::Nothing => kept,
            GivenSettings::Written(spec) | GivenSettings::Complete(spec) => Some(spec.clone()),
            // A preview must get the rules of its request, which come from the default branch.
            GivenSettings::Defaults(spec) if spec.preview.is_some() => Some(spec.clone()),
            GivenSettings::Defaults(spec) => {
                let is_detected_again =
                    |kept: &Spec| self.origin().is_some() && was_only_detected(kept, spec);
                Some(kept.filter(|kept| !is_detected_again(kept)).unwrap_or_else(|| spec.clone()))
            }
        }
    }
}

/// Whether nobody has written `kept`, so that it differs from `defaults` only in what detection sets.
fn was_only_detected(kept: &Spec, defaults: &Spec) -> bool {
    let without_detected = |spec: &Spec| {
        let mut spec = Spec { commit: None, origin: None, ..spec.clone() };
        spec.health.path.clear();
        spec.routes.options.affinity = false;
        spec.processes.values_mut().for_each(|process| process.requests.concurrency = None);
        spec
    };
    kept.origin.as_ref().is_none_or(|origin| !origin.has_file)
        && without_detected(kept) == without_detected(defaults)
}
