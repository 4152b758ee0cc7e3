//! Lists what an upgrade will change for this cluster, from what its old nodes and their machines report.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use temps_core::databases::IN_CLUSTER;
use temps_core::version::LogFormat;
use temps_wire::client::{Api, Client};
use temps_wire::proto::{
    BackupPlace, Database, EnvironmentStatus, EnvironmentVolumes, GetDefaultsRequest, GetDefaultsResponse,
    ListBackupPlacesRequest, ListBackupPlacesResponse, ListDatabasesRequest, ListVolumesRequest,
    StatusRequest,
};

use super::inspection::Member;
use crate::exit::Failure;
use crate::screen::escape;

/// What changes, and for which nodes, databases or environments.
#[derive(Debug, Default, Serialize)]
pub(super) struct Changes(BTreeMap<Change, BTreeSet<String>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Change {
    Firewall,
    PoolReset,
    Refusals,
    Overload,
    Images,
    Authorization,
    Redirects,
    VolumeBackups,
    OffsiteBackups,
}

/// Returns the changes of installing `version` on the nodes in `waiting`.
pub(super) async fn list(waiting: &[&Member], version: &str) -> Result<Changes, Failure> {
    let mut changes = Changes::default();
    let is_new = |version: &str| LogFormat::of_program(version).has_uniform_defaults();
    if !is_new(version) {
        return Ok(changes);
    }
    for Member { machine, node, changes: facts, .. } in waiting {
        let gets_firewall = machine.temps.firewall_state == "unset";
        changes.add(Change::Firewall, gets_firewall.then(|| node.name.clone()));
        changes.add(Change::PoolReset, facts.all("pool_without_reset").map(str::to_owned));
    }
    // Only an old node still knows which defaults an environment has.
    if let Some(old) = waiting.iter().find(|member| !is_new(&member.node.version)) {
        changes.add_from_cluster(&old.api.client).await?;
    }
    Ok(changes)
}

impl Changes {
    /// Returns the list for people, or `None` if nothing changes.
    pub(super) fn text(&self) -> Option<String> {
        let entries = self.0.iter().map(|(change, subjects)| {
            let subjects = Vec::from_iter(subjects.iter().map(String::as_str)).join(", ");
            format!("\n- {}\n    {}", change.describe(), escape(&subjects))
        });
        let entries: String = entries.collect();
        (!entries.is_empty()).then(|| {
            format!("This upgrade changes the following; the upgrade notes have the details.{entries}")
        })
    }

    fn add(&mut self, change: Change, subjects: impl IntoIterator<Item = String>) {
        for subject in subjects {
            self.0.entry(change).or_default().insert(subject);
        }
    }

    async fn add_from_cluster(&mut self, cluster: &Client) -> Result<(), Failure> {
        for environment in cluster.send(&StatusRequest::default(), Api::status).await?.environments {
            let request = GetDefaultsRequest {
                project: environment.project.clone(),
                environment: environment.environment.clone(),
                preview: environment.preview,
            };
            self.add_defaults(&environment, cluster.send(&request, Api::get_defaults).await?);
        }
        let volumes = cluster.send(&ListVolumesRequest::default(), Api::list_volumes).await?.environments;
        let backups = cluster.send(&ListBackupPlacesRequest {}, Api::list_backup_places).await?;
        let databases = cluster.send(&ListDatabasesRequest {}, Api::list_databases).await?.databases;
        self.add_backups(&backups, &volumes, &databases);
        Ok(())
    }

    fn add_defaults(&mut self, status: &EnvironmentStatus, defaults: GetDefaultsResponse) {
        let name = if status.preview { "previews" } else { &status.environment };
        let keeps =
            |key: &str| status.risks.iter().any(|risk| risk.contains("temps 0.7") && risk.contains(key));
        for (change, applies) in [
            (Change::Refusals, defaults.legacy),
            (Change::Overload, !defaults.overload),
            (Change::Images, !defaults.omits_project_file),
            (Change::Authorization, keeps("pass_authorization")),
            (Change::Redirects, keeps("rewrite_redirects")),
        ] {
            self.add(change, applies.then(|| format!("{} ({name})", status.project)));
        }
    }

    fn add_backups(
        &mut self,
        backups: &ListBackupPlacesResponse,
        volumes: &[EnvironmentVolumes],
        databases: &[Database],
    ) {
        let lacks_schedule =
            |set: &&EnvironmentVolumes| set.warnings.iter().any(|text| text.contains("no scheduled backups"));
        let name = |set: &EnvironmentVolumes| format!("{} ({})", set.project, set.environment);
        self.add(Change::VolumeBackups, volumes.iter().filter(lacks_schedule).map(name));

        let is_working = |place: &&BackupPlace| {
            place.last.is_some() && place.failure.is_empty() && !place.is_write_only && !place.is_unreadable
        };
        let mut working = backups.places.iter().filter(is_working).peekable();
        let has_destination = working.peek().is_some();
        let is_bucket = |place: &BackupPlace| place.endpoint.starts_with("https://");
        // A database outside a default bucket may be there by choice, so it does not move by itself.
        let takes_databases = working.any(is_bucket)
            && !backups.places.iter().any(|place| place.is_default && is_bucket(place));
        let is_in_cluster = |subject: &str| {
            let database =
                databases.iter().find(|database| subject == format!("the database {}", database.name));
            database
                .and_then(|database| database.options.as_ref())
                .is_some_and(|o| o.backups_to == IN_CLUSTER)
        };
        // The exposures leave out previews and caches, whose backups stay where they are.
        let moved = backups.exposures.iter().filter(|exposure| match exposure.kind.as_str() {
            "volumes" => has_destination && exposure.advice.contains("backups protect"),
            "database" => takes_databases && is_in_cluster(&exposure.subject),
            _ => false,
        });
        self.add(Change::OffsiteBackups, moved.map(|exposure| exposure.subject.clone()));
    }
}

impl Change {
    fn describe(self) -> &'static str {
        match self {
            Self::Firewall => {
                "At once, a firewall keeps the containers of these nodes from their machine's ports and from the cloud's \
                 metadata service. If they use an instance role, first allow that in /etc/temps/firewall.conf."
            }
            Self::PoolReset => {
                "At once, the pools of these databases reset each session after a transaction, so `SET` ends there. \
                 Go's lib/pq first needs `binary_parameters=yes`."
            }
            Self::Refusals => {
                "These environments no longer accept an empty secret, a development server as the start command, or a \
                 commit whose submodules cannot be fetched."
            }
            Self::Overload => {
                "From their next deployment, these environments buffer uploads, overlap drains and get today's generated \
                 Dockerfiles; compare `temps deploy --dry-run`. Their new networks get outgoing IPv6."
            }
            Self::Images => {
                "From their next deployment, the generated images of these environments leave out temps.toml, and an \
                 unchanged source is built again only with --rebuild."
            }
            Self::Authorization => {
                "From their next deployment, these applications no longer get the password of `basic_auth`, unless they \
                 set `pass_authorization = true`."
            }
            Self::Redirects => {
                "From their next deployment, the redirects of these applications get the prefix that `strip_prefix` \
                 removes, unless they set `rewrite_redirects = false`."
            }
            Self::VolumeBackups => {
                "Once the log format switches, the volumes of these environments get nightly backups, which pause the \
                 application for a few seconds."
            }
            Self::OffsiteBackups => {
                "Once the log format switches, these are backed up to the cluster's destination instead of a node, if \
                 its key may delete. First limit the bucket's expiry rules and object locks to PREFIX/temps-, or they \
                 will damage these backups. A database's restore window starts again."
            }
        }
    }
}
