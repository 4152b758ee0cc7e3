//! Names each behavior that depends on the log format. Code outside `version` calls these predicates, and
//! never compares format numbers.

use super::{current, supported_by, supported_by_all};
use crate::model::ClusterState;

/// A log format. Each predicate is true for the format that introduced its behavior, and for all later ones.
///
/// Three formats can differ during an upgrade and when old entries are replayed. Use:
///
/// - the entry's format (`self.format` in `apply`) to decide the effect of that entry;
/// - the [cluster's format](ClusterState::format) to propose commands, and to derive values from the state;
/// - the format that [all nodes support](Self::of_all_nodes) if a feature only needs new enough programs.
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

    /// Returns the newest format that all nodes support, even if the cluster does not use it yet.
    #[must_use]
    pub fn of_all_nodes(state: &ClusterState) -> Self {
        Self(supported_by_all(state))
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
        /// An uploaded certificate belongs to an environment.
        has_certificate_owners,
        /// A process may be scaled to no instances.
        scales_to_zero,
        /// A superseded deployment sends a notification.
        notifies_of_superseded_deployments,
        /// A rollback leaves out the domains that now belong to other environments.
        drops_moved_domains,
    }

    SECRETS_FORMAT {
        /// A release records the commit that it was built from.
        records_commits,
        /// Nodes encrypt their copy of the log.
        encrypts_storage,
    }

    PREVIEWS_FORMAT {
        /// A deployment's notification has the application's URL.
        has_notification_urls,
    }

    NETWORK_FORMAT {
        /// Nodes report their CPU architecture.
        has_architectures,
    }

    COMPACT_FORMAT {
        /// A finished deployment keeps totals instead of the counts of each node.
        compacts_traffic,
        /// Snapshots are compressed.
        compresses_snapshots,
    }

    ISOLATION_FORMAT {
        /// Only versions after 0.7 write this format, so the [old defaults](crate::legacy_defaults) no longer
        /// apply to every environment.
        is_newer_than_0_7,
        /// The state hash leaves out the messages that `apply` writes, so their wording may change.
        allows_new_wording,
        /// Sharing a host with another project needs the deployer role in that project.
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
        /// Assets are archived, and edges count missed assets, 4xx responses and closed WebSockets.
        archives_assets,
    }

    MACHINES_FORMAT {
        /// Nodes report memory, reachability and hung instances, and can be degraded, unreachable or stable.
        tracks_node_health,
        /// A node can be drained for a reboot or a shutdown.
        has_reboots,
        /// Instances move to even out the load of nodes.
        rebalances,
        /// Outages, OOM kills and requests that reached no instance are recorded and reported.
        tracks_outages,
        /// An application whose volumes' node is lost or removed does not restart elsewhere on empty volumes.
        waits_for_lost_volumes,
    }

    REFS_FORMAT {
        /// Projects remember the refs that were pushed to them.
        records_pushed_refs,
        /// A connected repository records each of its problems.
        records_repository_problems,
        /// Connecting a repository again keeps its processed commits and its queued statuses.
        keeps_repository_on_reconnect,
        /// A pull request from a fork cannot be approved if the forge has a restriction on forks.
        restricts_forks,
        /// The forge is notified when a preview is removed.
        reports_removed_previews,
        /// New releases get the current defaults of `pass_authorization` and `rewrite_redirects`.
        has_route_defaults,
        /// `routes.basic_auth` refuses a line of an htpasswd file.
        refuses_password_hashes,
        /// Deploying an unchanged release starts a stopped environment.
        starts_on_unchanged_deploy,
        /// A wildcard certificate gets an expiry warning if its own order has failed.
        warns_of_failed_wildcard_orders,
    }

    TIMINGS_FORMAT {
        /// Deployments record the duration of each stage.
        records_timings,
        /// The first instance starts while its image is being stored.
        starts_early,
        /// Nodes write version 2 of image manifests.
        splits_image_headers,
    }

    VOLUMES_FORMAT {
        /// Volumes have records, backups, restores and moves.
        has_volume_records,
    }

    DATABASES_FORMAT {
        /// The cluster can run managed databases.
        has_databases,
    }

    FORMAT_0_16 {
        /// Releases have verdicts and probations, and waits are recorded.
        has_verdicts,
        /// Only versions after 0.15 write this format. A cluster that jumps to it keeps its old defaults.
        is_newer_than_0_15,
        /// Projects and environments record the format in which they were created.
        records_creation_format,
        /// New environments get the defaults for [overload](crate::legacy_defaults::has_overload_defaults).
        has_overload_defaults,
        /// `apply` enforces the limits on an environment's instances.
        limits_growth,
        /// Each actor keeps a share of the older audit entries.
        has_audit_shares,
        /// Waiting for a builder does not count as build time, and an urgent build interrupts others.
        queues_builds,
        /// A plain variable can serve as a build secret.
        accepts_variables_as_build_secrets,
        /// Deploying an unchanged release is not skipped if no node has its artifact any more.
        redeploys_lost_artifacts,
        /// A first release that is live is not cancelled by the next deployment.
        keeps_first_release,
        /// Scaling adapts the remaining steps of a rollout.
        rescales_rollouts,
        /// Only instances of the deployment's own release extend its deadline.
        ignores_old_restarts,
        /// Failures are counted for each process and release, and those of a lost node are ignored.
        backs_off_per_process,
        /// Instances record when they were withdrawn and stopped.
        records_drain_times,
        /// A replaced instance gets the drain timeout of its successor, if that is longer.
        raises_drain_timeouts,
        /// Deployments record outages and killed workers.
        records_incidents,
        /// An outage records each process that is down.
        tracks_outages_per_process,
        /// A deployment collects the last counts of every edge, and records which are missing.
        has_final_reports,
        /// Edges count unanswered, overloaded and excused requests, and report requests that keep failing.
        counts_unanswered_requests,
        /// Nodes report the error lines of workers.
        counts_error_lines,
        /// Failures during the failover of a linked database do not count against a release.
        excuses_failovers,
        /// A release command is rehearsed and guarded, and its harm to the live release is measured.
        guards_release_commands,
        /// A release command that removes parts of the schema can be cancelled, and the new release stays.
        cancels_irreversible_commands,
        /// The cluster's domain can change, so an environment may have former addresses.
        has_cluster_domain_changes,
        /// The wildcard certificate of the cluster's domain is kept while no application uses it.
        keeps_cluster_wildcard,
        /// Nodes report the size of their disk.
        reports_disk_size,
        /// A drain needs another node with the image's CPU architecture.
        checks_architecture_in_drains,
        /// A job's schedule resumes after a wrong clock has moved its last handled time into the future.
        rewinds_schedules,
        /// Backups of the cluster list the data that can be restored through them, and images are saved
        /// off-site.
        records_backup_contents,
        /// A restore records the volume backups that it finds in storage but that the state does not list.
        records_found_backups,
        /// Nodes report data outside `[volumes]`, and deployments warn about volumes that they unmount.
        reports_unsaved_data,
        /// Databases have no public host names.
        hides_database_hosts,
        /// Database images have a protocol, limits and parameters, and their OOM kills are recorded.
        has_database_protocol,
        /// Every link to a database has a record, and a pooled link also sets a direct URL.
        has_direct_urls,
    }

    FORMAT_0_17 {
        /// New environments get the [defaults of version 0.17](crate::legacy_defaults::has_0_17_defaults).
        has_0_17_defaults,
        /// Credentials also expire on the wall clock.
        has_wall_clock_expiry,
        /// A token records the user who created it.
        records_token_creators,
        /// The audit entry of an upgrade names the new format.
        audits_format_switches,
        /// Problems and failing background tasks are recorded and reported.
        records_problems,
        /// A deployment records when its image was first built.
        records_image_age,
        /// A failed build says in a field whether it ran out of memory.
        reports_builds_out_of_memory,
        /// `temps run` can use the release of a given deployment.
        runs_commands_in_deployments,
        /// A promotion after the last step ends the watch period or the probation.
        promotes_watched_releases,
        /// A rollback can keep rotated secrets, and does so by default in new environments.
        keeps_rotated_secrets,
        /// The status of a release's home page is recorded.
        checks_home_pages,
        /// The evidence against a release records when its newest sample began.
        records_sample_times,
        /// Drains wait for requests that are configured as long, and are shortened in fewer cases. A busy
        /// instance does not count as failed.
        protects_long_requests,
        /// If a release command times out, its database sessions are terminated, and the details that the
        /// primary reports are stored with the deployment.
        closes_timed_out_commands,
        /// A deployment retries the failed certificate orders of its names.
        retries_certificates_early,
        /// An expired certificate is kept while one of its host names has no other certificate.
        keeps_expired_certificates,
        /// An ACME certificate that nothing renews gets an expiry warning.
        warns_of_overdue_renewals,
        /// Projects and connected repositories may have more refs, and old ones are archived.
        has_higher_ref_limits,
        /// A connected repository records when its access token expires.
        records_forge_token_expiry,
        /// A job's history keeps the failed runs that a notification names.
        keeps_reported_runs,
        /// Missing images, completed uploads and moved database backups are recorded with their times.
        tracks_backup_progress,
        /// A backup destination records which Temps installation package is stored there.
        records_saved_packages,
        /// A backup task can apply the retention rules without making a backup.
        prunes_without_backup,
        /// A new database may use the image of another.
        shares_database_images,
        /// A database records its platform, and its program reports a revision.
        records_database_versions,
    }
}
