//! Names each behavior that depends on the log format. Code outside `version` calls these predicates, and
//! never compares format numbers.

use super::{current, supported_by};
use crate::model::ClusterState;

/// A log format. Each predicate is true for the format that introduced its behavior, and for all later ones.
///
/// Use the log entry's format (`self.format` in `apply`) to decide the effect of that entry, and the
/// [cluster's format](ClusterState::format) elsewhere. Code that `apply` cannot reach runs only in formats that
/// [`Self::can_run`], so it needs no predicate of an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogFormat(pub u16);

impl ClusterState {
    /// Returns the cluster's log format.
    #[must_use]
    pub fn format(&self) -> LogFormat {
        LogFormat(current(self))
    }
}

impl LogFormat {
    /// Returns the newest format that a program version supports.
    #[must_use]
    pub fn of_program(version: &str) -> Self {
        Self(supported_by(version))
    }
}

/// Declares the predicates, grouped by the format that introduced their behavior.
macro_rules! questions {
    ($($format:ident { $($(#[$doc:meta])* $name:ident,)* })*) => {
        impl LogFormat {
            $($(
                $(#[$doc])*
                #[must_use]
                pub fn $name(self) -> bool {
                    self.0 >= super::$format
                }
            )*)*
        }
    };
}

// Never move a predicate of a released format to another format, because old entries would replay
// differently.
questions! {
    LIFECYCLE_FORMAT {
        /// The state records its log format. In older formats, the state's `version` stays 0.
        is_stored_in_state,
        /// An environment whose default host name is taken gets a different, unique subdomain.
        has_unique_labels,
        /// A domain may begin with `*.`.
        has_wildcard_domains,
        /// A process may be scaled to zero instances.
        scales_to_zero,
        /// A notification is sent when a newer deployment supersedes an unfinished one.
        notifies_of_superseded_deployments,
        /// A rollback leaves out the domains that now belong to other environments.
        drops_moved_domains,
    }

    COMPACT_FORMAT {
        /// A finished deployment stores only its total request counts, instead of the counts of each node.
        compacts_traffic,
    }

    ISOLATION_FORMAT {
        /// Only versions after 0.7 write this format, so the defaults of 0.7 no longer apply to every
        /// environment.
        is_newer_than_0_7,
        /// Using a host name that another project already uses requires the deployer role in that project.
        protects_shared_hosts,
        /// A preview cannot take over an existing environment.
        protects_environments_from_previews,
        /// Removing a project disconnects its repository.
        prunes_repositories,
        /// Retiring a secret also removes it from the previews that inherit it.
        retires_secrets_in_previews,
        /// A restart rebuilds an image whose build secrets have changed.
        rebuilds_for_changed_secrets,
    }

    ASSETS_FORMAT {
        /// Static assets are archived. Edge proxies count requests for missing assets, 4xx responses and
        /// closed WebSockets.
        archives_assets,
    }

    MACHINES_FORMAT {
        /// Nodes report their memory, their reachability and their hung instances. A node can be marked as
        /// degraded, unreachable or stable.
        tracks_node_health,
        /// Instances move to even out the load of nodes.
        rebalances,
        /// Outages, OOM kills and requests that reached no instance are recorded and reported.
        tracks_outages,
        /// If the node that stores an application's volumes is lost or removed, the application is not
        /// restarted on another node, where its volumes would be empty.
        waits_for_lost_volumes,
    }

    REFS_FORMAT {
        /// Reconnecting a Git repository keeps the record of processed commits, and the commit statuses that
        /// have not been sent yet.
        keeps_repository_on_reconnect,
        /// A pull request from a fork cannot be approved for a preview on Bitbucket, which does not serve the
        /// fork's commits.
        restricts_forks,
        /// The forge is notified when a preview is removed.
        reports_removed_previews,
        /// New releases get the current defaults of `pass_authorization` and `rewrite_redirects`.
        has_route_defaults,
        /// `routes.basic_auth` rejects credentials with a hashed password, as found in an htpasswd file.
        refuses_password_hashes,
        /// Deploying an unchanged release starts a stopped environment.
        starts_on_unchanged_deploy,
        /// A wildcard certificate gets an expiry warning if the ACME order for the wildcard name has failed.
        /// Older formats only check the orders for the host names that the certificate serves.
        warns_of_failed_wildcard_orders,
    }

    TIMINGS_FORMAT {
        /// Deployments record the duration of each stage.
        records_timings,
    }

    VOLUMES_FORMAT {
        /// Volumes have records, backups, restores and moves.
        has_volume_records,
    }

    FORMAT_0_16 {
        /// Each release has a verdict on whether it works, and can be monitored after its deployment
        /// (probation). The state also records [waits](crate::waits).
        has_verdicts,
        /// Only versions after 0.15 write this format. If a cluster switches to it directly from a format
        /// before 16, the existing projects and environments keep their old default settings.
        is_newer_than_0_15,
        /// Projects and environments record the format in which they were created.
        records_creation_format,
        /// `apply` enforces the limits on an environment's instance count and on the total size of its
        /// settings.
        limits_growth,
        /// The audit log retains some older entries for each actor, instead of always dropping the oldest
        /// entries.
        has_audit_shares,
        /// Waiting for a builder does not count as build time, and an urgent build interrupts others.
        queues_builds,
        /// An ordinary (non-secret) environment variable can be used as a build secret.
        accepts_variables_as_build_secrets,
        /// An unchanged release is deployed again if no node has its image any more. Older formats skip that
        /// deployment.
        redeploys_lost_artifacts,
        /// Once an environment's first deployment is live, a newer deployment does not cancel it.
        keeps_first_release,
        /// Scaling adapts the remaining steps of a rollout.
        rescales_rollouts,
        /// A deployment's deadline is not extended when an instance of the old release restarts.
        ignores_old_restarts,
        /// The restart backoff counts crashes separately for each process and release. It ignores instances
        /// that went down with their node.
        backs_off_per_process,
        /// Instances record when they were taken out of routing, and when they were told to stop.
        records_drain_times,
        /// An instance that is being replaced uses the new release's drain timeout, if that is longer than
        /// its own.
        raises_drain_timeouts,
        /// A deployment records whether an outage occurred during it, and how many worker instances were
        /// killed.
        records_incidents,
        /// An outage records each process that is down.
        tracks_outages_per_process,
        /// Before a deployment ends, it collects the final request counts from every edge proxy. It also
        /// records the nodes whose counts are missing.
        has_final_reports,
        /// Failures during the failover of a linked database do not count against a release.
        excuses_failovers,
        /// A release command is first tried on a copy of the database, and is then monitored while it runs on
        /// the real one. Its effect on the live release's requests is measured.
        guards_release_commands,
        /// A release command can be cancelled after it has begun to remove parts of the database schema. The
        /// new release then stays live, because the previous release may need the removed parts.
        cancels_irreversible_commands,
        /// The cluster's domain can change, so an environment may also have host names under a former domain.
        has_cluster_domain_changes,
        /// The wildcard certificate for the cluster's domain is retained even if no application uses it.
        keeps_cluster_wildcard,
        /// A node can be drained only if another node has the CPU architecture that its instances' images
        /// need.
        checks_architecture_in_drains,
        /// A scheduled job resumes after a clock that was far ahead has been corrected. In older formats, the
        /// job does not run until the wrong time is reached.
        rewinds_schedules,
        /// Each cluster backup lists the databases, volumes and releases that it can restore. Images are also
        /// saved to backup destinations.
        records_backup_contents,
        /// A restore adds volume backups to the cluster state if they exist in storage but are not listed
        /// yet.
        records_found_backups,
        /// Nodes report data that containers write outside `[volumes]`. A deployment warns if the new release
        /// no longer mounts a volume.
        reports_unsaved_data,
        /// Databases have no public host names.
        hides_database_hosts,
        /// Database containers use a versioned protocol with their node, and support limits and custom
        /// parameters. Their OOM kills are recorded.
        has_database_protocol,
        /// Every link from an application to a database has a record in the state. A link through the
        /// connection pool also sets a variable with the direct (unpooled) URL.
        has_direct_urls,
    }

    FORMAT_0_17 {
        /// This version runs clusters in the format. It only replays the entries of earlier ones.
        can_run,
        /// A deployment to a new environment reuses the image of an unchanged source.
        reuses_images,
        /// Credentials expire by wall-clock time as well as by the cluster clock, which stops while there is
        /// no leader.
        has_wall_clock_expiry,
        /// A token records the user who created it.
        records_token_creators,
        /// The audit entry of a cluster upgrade names the new log format.
        audits_format_switches,
        /// A deployment records when its image was first built.
        records_image_age,
        /// Promoting a fully rolled-out deployment accepts its release, and ends the monitoring (the watch
        /// period or the probation) early.
        promotes_watched_releases,
        /// A rollback can keep the current values of rotated secrets, instead of restoring the old values.
        /// This is the default in new environments.
        keeps_rotated_secrets,
        /// The traffic analysis of a release records the start time of its newest sample of requests.
        records_sample_times,
        /// A draining instance gets enough time for the long requests that its configuration declares, and
        /// its drain timeout is shortened in fewer cases. An instance that misses health checks while it may
        /// be busy with such requests does not count as failed.
        protects_long_requests,
        /// If a release command times out, its database sessions are terminated. The database primary's
        /// report on those sessions is stored with the deployment.
        closes_timed_out_commands,
        /// An expired certificate is kept while one of its host names has no other certificate.
        keeps_expired_certificates,
        /// An ACME certificate that is in use but is not being renewed gets an expiry warning.
        warns_of_overdue_renewals,
        /// Projects and connected Git repositories may have more branches and tags, and old ones are
        /// archived.
        has_higher_ref_limits,
        /// A job's history retains each failed run that a notification refers to.
        keeps_reported_runs,
        /// The state has timestamps for when a backup destination began to lack an image, when all
        /// images were last saved there, and when a database's backups moved to another destination.
        tracks_backup_progress,
        /// A new database may reuse the image of another database.
        shares_database_images,
        /// A database records its engine and Debian versions. Its containers report the revision of the
        /// `temps-database` program that they run.
        records_database_versions,
        /// Requests that fail just after a linked database has lost the machine of any copy do not count against
        /// a release.
        excuses_lost_standbys,
    }

    FORMAT_0_18 {
        /// A request for a release carries the [basis](crate::command::Basis) of its checks. The release records
        /// its origin, and the order of its commit.
        checks_releases,
        /// Variables, secrets, settings, domains, links, repositories, grants and channels are refused for a project
        /// or an environment that does not exist. In older formats, they create it, or wait for it.
        requires_existing_names,
        /// A change of settings carries the [basis](crate::command::Basis) with which it was merged. The ACME
        /// account is kept until the directory or the external account binding changes.
        merges_records,
        /// A redeployment is never taken for the repetition of an unfinished one.
        always_redeploys,
        /// A deployment gets the same defaults in every environment, whichever version created that environment.
        has_uniform_defaults,
        /// Every rollback [keeps](crate::rollout::kept) who may enter, where the data is, the domains and rotated
        /// secrets.
        rolls_back_only_code,
        /// A deployment is cancelled if its environment stops during the watch period. In older formats, it
        /// succeeds.
        cancels_watched_deployments,
        /// An added domain claims only its environment's path prefix, instead of the whole host. When that
        /// prefix changes, all hosts of the environment are checked for conflicts.
        shares_added_domains,
        /// An uploaded certificate is kept for every environment that uses it, instead of only for the one that
        /// it was uploaded for. The state records the names that have lost their certificate.
        shares_certificates,
        /// The first working backup destination becomes the default, and the planner moves the backups of databases
        /// there. Backups return to the cluster if the destination does not work for them.
        protects_by_default,
        /// The disk space that a deployment needs includes both of the container engine's copies of its image.
        counts_engine_copies,
        /// Nodes report that an instance failed for lack of disk space, and such an instance is placed elsewhere.
        reports_exits_without_space,
        /// A node that keeps the data of a removed container is removed only by force.
        protects_kept_volumes,
        /// Tokens, users and notification channels lose a project when it is deleted.
        revokes_removed_projects,
        /// The download of a backup has an entry in the audit log.
        audits_backup_downloads,
        /// A recovery drill does not start local processes.
        isolates_drills,
        /// Any volume that is not in use can be adopted, also while the application's own volumes are lost.
        adopts_old_volumes,
        /// A removal first saves a database's last writes, and the database stays restorable for its retention period.
        keeps_removed_databases,
        /// The removal of a secret can be withdrawn while the live release has its value.
        withdraws_removed_secrets,
        /// The failure of a linked database is recorded as an [excuse](crate::model::Excuse), which extends the watch
        /// period. In older formats, it erases the evidence against a release.
        postpones_verdicts,
        /// The state records the paths that a deployment has broken, and the instances near their memory limit.
        records_early_warnings,
        /// The build of a database's image is not announced as a deployment.
        hides_database_deployments,
    }
}
