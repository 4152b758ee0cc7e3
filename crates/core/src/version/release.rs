//! Finds the newest feature that a release uses.
//!
//! This module destructures every field of a [`Spec`] and of its sections, so a new key of `temps.toml` does
//! not compile until it is assigned a log format. A field is bound to `_` if it needs no check of its own:
//! either it was introduced together with its section, or it is checked as a [`Setting`].

use super::{
    ASSETS_FORMAT, FIRST_FORMAT, FORMAT_0_16, FORMAT_0_17, FORMAT_0_18, JOBS_FORMAT, LIFECYCLE_FORMAT,
    NETWORK_FORMAT, PREVIEWS_FORMAT, REFS_FORMAT, SECRETS_FORMAT, VOLUMES_FORMAT,
};
use crate::model::{
    AssetRules, BackupRules, BuildOptions, ContainerOptions, DeployRules, Health, JobSpec, NetworkRules,
    Placement, PreviewRules, ProcessSpec, ReleaseCommand, RollbackRules, RouteOptions, RouteRules, Schema,
    Setting, SmokeTest, Source, Spec,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feature {
    /// The log format that introduced the feature.
    pub format: u16,
    /// The feature as users know it, such as `[jobs]`.
    pub name: &'static str,
}

/// Returns the newest feature that a release uses. That feature's log format is the oldest one that can
/// represent the release.
#[must_use]
pub fn newest_feature(source: &Source, spec: &Spec) -> Feature {
    let mut newest = Feature { format: FIRST_FORMAT, name: "a release" };
    newest.scan_source(source);
    newest.scan_sections(spec);
    let defaults = Spec::default();
    for setting in Setting::ALL {
        newest.consider([(setting.of(spec) != setting.of(&defaults), setting.log_format(), setting.key())]);
    }
    newest
}

impl Feature {
    /// Replaces `self` with the newest used feature in `rows`, if that feature is newer. Each row is
    /// `(is_used, log format, name)`.
    fn consider<const N: usize>(&mut self, rows: [(bool, u16, &'static str); N]) {
        for (is_used, format, name) in rows {
            if is_used && format > self.format {
                *self = Self { format, name };
            }
        }
    }

    fn scan_source(&mut self, source: &Source) {
        match source {
            Source::Build { options, context: _, dockerfile: _, timeout: _ } => {
                let BuildOptions {
                    args: _,
                    target: _,
                    secrets: _,
                    pull: _,
                    rebuild,
                    last_rebuild,
                    public_variables,
                } = options;
                self.consider([
                    (!options.is_none(), PREVIEWS_FORMAT, "an option in [build]"),
                    (*rebuild || last_rebuild.is_some(), FORMAT_0_17, "--rebuild"),
                    (!public_variables.is_empty(), FORMAT_0_18, "a public variable in a build"),
                ]);
            }
            Source::Bundle { bundle: _ } | Source::Image { reference: _, id: _, node: _ } => {}
        }
    }

    fn scan_sections(&mut self, spec: &Spec) {
        let Spec {
            processes,
            routes,
            commit,
            preview,
            secrets,
            files,
            network,
            assets,
            rollback,
            release,
            health,
            jobs,
            backup,
            deploy,
            schema,
            placement,
            disposable,
            derived_variables,
            smoke_test,
            origin,
            variables: _,
            volumes: _,
        } = spec;
        let Health {
            path: _,
            interval: _,
            start_interval: _,
            timeout: _,
            healthy_threshold: _,
            unhealthy_threshold: _,
            start_period: _,
            expect: _,
            host: _,
        } = health;
        let DeployRules {
            strategy: _,
            canary: _,
            sticky: _,
            max_surge: _,
            overlap_drains: _,
            max_unavailable: _,
            drain_timeout: _,
            stop_grace: _,
            deadline: _,
        } = deploy;
        let RollbackRules {
            watch: _,
            crash_limit: _,
            keep: _,
            error_rate_factor: _,
            error_rate_floor: _,
            latency_floor: _,
            min_requests: _,
            warm: _,
            on_worker_errors: _,
            not_found_limit: _,
        } = rollback;
        let AssetRules { archive: _, keep: _, directories: _ } = assets;
        let NetworkRules { links: _, allow: _ } = network;
        let Placement { topology_key: _, required_labels: _ } = placement;
        let (None | Some(Schema { provides: _, min: _, max: _ })) = schema;
        self.consider([
            (!secrets.is_empty(), SECRETS_FORMAT, "[secrets]"),
            (commit.is_some(), SECRETS_FORMAT, "a commit"),
            (
                commit.as_ref().is_some_and(|c| c.time.is_some() || !c.ancestors.is_empty()),
                FORMAT_0_18,
                "a commit",
            ),
            (origin.is_some(), FORMAT_0_18, "an origin"),
            (!files.is_empty(), PREVIEWS_FORMAT, "[files]"),
            (!network.is_none(), NETWORK_FORMAT, "[network]"),
            (!assets.is_default(), ASSETS_FORMAT, "[assets]"),
            (!disposable.is_empty(), FORMAT_0_16, "[storage]"),
            (!derived_variables.is_empty(), FORMAT_0_16, "[derived_env]"),
        ]);
        if let Some(PreviewRules {
            branch: _,
            pull_request: _,
            from_repository: _,
            public: _,
            sleep_after: _,
            remove_after: _,
            limit: _,
            create_command: _,
            delete_command: _,
        }) = preview
        {
            self.consider([(true, PREVIEWS_FORMAT, "a preview")]);
        }
        if let Some(ReleaseCommand { keep_entrypoint, rehearse, max_blocking, command: _, timeout: _ }) =
            release
        {
            self.consider([
                (*rehearse, FORMAT_0_16, "`rehearse`"),
                (max_blocking.is_some(), FORMAT_0_16, "`max_blocking`"),
                (*keep_entrypoint, REFS_FORMAT, "`keep_entrypoint`"),
            ]);
        }
        if let Some(SmokeTest { command: _, timeout: _ }) = smoke_test.as_deref() {
            self.consider([(true, FORMAT_0_16, "[smoke_test]")]);
        }
        for JobSpec { command: _, schedule: _, timeout: _, process: _, memory: _, cpus: _ } in jobs.values() {
            self.consider([(true, JOBS_FORMAT, "[jobs]")]);
        }
        if let Some(BackupRules { enabled: _, to: _, schedule: _, pause: _, max_pause: _, keep: _ }) = backup
        {
            self.consider([(true, VOLUMES_FORMAT, "[backup]")]);
        }
        processes.values().for_each(|process| self.scan_process(process));
        self.scan_routes(routes);
    }

    fn scan_process(&mut self, process: &ProcessSpec) {
        let ProcessSpec {
            http,
            port,
            extra_ports,
            container,
            requests,
            replace_first,
            command: _,
            instances: _,
            memory: _,
            cpus: _,
            drain_timeout: _,
            stop_signal: _,
            order: _,
            exclusive: _,
            protocol: _,
            check: _,
        } = process;
        let ContainerOptions {
            keep_entrypoint,
            entrypoint: _,
            user: _,
            cap_add: _,
            cap_drop: _,
            init: _,
            shm: _,
            tmpfs: _,
            ulimits: _,
            extra_hosts: _,
        } = container;
        self.consider([
            (!container.is_default(), PREVIEWS_FORMAT, "a container option"),
            (!http && port.is_some(), NETWORK_FORMAT, "a port without HTTP"),
            (!extra_ports.is_empty(), REFS_FORMAT, "`extra_ports`"),
            (*keep_entrypoint, REFS_FORMAT, "`keep_entrypoint`"),
            (requests.concurrency.is_some(), FORMAT_0_16, "`concurrency`"),
            (requests.queue_timeout.is_some(), FORMAT_0_16, "`queue_timeout`"),
            (requests.response_timeout.is_some(), FORMAT_0_16, "`response_timeout`"),
            (requests.buffer_uploads.is_some(), FORMAT_0_16, "`buffer_uploads`"),
            (*replace_first, FORMAT_0_16, "`replace_first`"),
        ]);
    }

    fn scan_routes(&mut self, routes: &RouteRules) {
        let RouteRules { domains, options, public, path_prefix: _, https: _, hsts: _ } = routes;
        let RouteOptions {
            pass_authorization,
            allow_preflight,
            rewrite_redirects,
            redirect_from: _,
            strip_prefix: _,
            allow: _,
            basic_auth: _,
            affinity: _,
            compress: _,
        } = options;
        self.consider([
            (domains.iter().any(|name| name.starts_with("*.")), LIFECYCLE_FORMAT, "a wildcard domain"),
            (!options.is_none(), LIFECYCLE_FORMAT, "an option in [routes]"),
            (pass_authorization.is_some(), REFS_FORMAT, "`pass_authorization`"),
            (public.is_some(), FORMAT_0_18, "`public = false`"),
            (*allow_preflight, REFS_FORMAT, "`allow_preflight`"),
            (rewrite_redirects.is_some(), REFS_FORMAT, "`rewrite_redirects`"),
        ]);
    }
}
