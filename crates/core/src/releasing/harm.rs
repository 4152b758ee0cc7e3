//! The changes that are refused unless the request names them. Each is easy to cause by accident, and would open
//! an application, lose data or undo somebody's work.

use std::collections::{BTreeMap, BTreeSet};

use super::{Deploy, Intent, Request, newest_release};
use crate::container_data::{self, is_disposable, is_within};
use crate::model::{ClusterState, Environment, Origin, Release, Source, UnsavedData, Verdict};
use crate::nodes::outage;
use crate::rollout::values;
use crate::text::versions::is_lower_version;

pub const OLDER_COMMIT: &str = "older-commit";
/// The start of the name of the harm that brings back a value. The name of the variable follows.
pub(crate) const ROLLED_BACK: &str = "rolled-back:";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Harm {
    /// The name by which a request accepts it, such as `no-password` or `unmount:data`.
    pub name: String,
    /// Says what would happen and why, in whole sentences.
    pub text: String,
    pub is_accepted: bool,
}

impl Harm {
    /// Says why a request with these harms is refused, if it is.
    #[must_use]
    pub fn refusal(harms: &[Self]) -> Option<String> {
        let texts: Vec<_> =
            harms.iter().filter(|harm| !harm.is_accepted).map(|harm| harm.text.as_str()).collect();
        (!texts.is_empty()).then(|| format!("nothing was changed. {}", texts.join(" ")))
    }

    pub(super) fn new((name, text): Finding, accepted: &BTreeSet<String>) -> Self {
        Self { is_accepted: accepted.contains(&name), name, text }
    }
}

/// A change of an environment's instance counts.
#[derive(Clone, Copy, Debug)]
pub enum Scaling<'a> {
    Stop,
    To(&'a BTreeMap<String, u32>),
    /// Goes back to the counts in the release, for these processes or else for all.
    Reset(&'a [String]),
}

impl Scaling<'_> {
    /// Returns the harms of the change, which can remove containers as a deployment does.
    #[must_use]
    pub fn harms(self, state: &ClusterState, project: &str, name: &str, accepted: &[String]) -> Vec<Harm> {
        let environment =
            state.environment(project, name).filter(|e| e.status.is_active() && e.preview.is_none());
        let Some((environment, live)) = environment.and_then(|e| Some((e, state.live_release(e)?))) else {
            return Vec::new();
        };
        let shrinks = |process: &String| {
            let new_count = match self {
                Self::Stop => return true,
                Self::To(counts) => counts.get(process).copied(),
                Self::Reset(processes) if !processes.is_empty() && !processes.contains(process) => None,
                Self::Reset(_) => live.spec.processes.get(process).map(|process| process.instances),
            };
            new_count.is_some_and(|count| count < environment.instance_count(&live.spec, process))
        };
        let instances = state.instances_in(environment.id).filter(|instance| shrinks(&instance.process));
        let unsaved = container_data::unsaved_in(instances, &live.spec);
        let accepted = accepted.iter().cloned().collect();
        unsaved.into_iter().map(|data| Harm::new(discard(data), &accepted)).collect()
    }
}

/// A request that replaces the release `from` with `to`.
pub(super) struct Change<'a> {
    pub(super) state: &'a ClusterState,
    pub(super) actor: &'a str,
    pub(super) request: &'a Request,
    pub(super) environment: &'a Environment,
    pub(super) from: &'a Release,
    pub(super) to: &'a Release,
}

/// A harm's name and text.
pub(super) type Finding = (String, String);

impl Change<'_> {
    pub(super) fn harms(&self) -> Vec<Harm> {
        let mut findings = Vec::new();
        // A rollback goes back in code on purpose.
        if !matches!(self.request.intent, Intent::Rollback { .. }) {
            let older_code = || self.older_commit().or_else(|| self.lower_version());
            findings.extend(self.other_application().or_else(older_code).or_else(|| self.dropped_commit()));
            findings.extend(self.rolled_back_values());
        }
        findings.extend(self.opened_access());
        findings.extend(self.lost_addresses());
        // A preview's data is deleted with it anyway.
        if self.to.spec.preview.is_none() {
            findings.extend(self.unmounted_volumes());
            findings.extend(self.discarded_data().filter(|_| !self.is_repair()).map(discard));
        }
        findings.into_iter().map(|finding| Harm::new(finding, &self.request.accepted)).collect()
    }

    /// Returns the data in the old containers. A path that gets a volume is left out, because that is
    /// the first step in saving its data.
    pub(super) fn discarded_data(&self) -> impl Iterator<Item = &UnsavedData> {
        let spec = &self.to.spec;
        let unsaved = container_data::unsaved(self.state, self.environment.id, spec).into_iter();
        unsaved.filter(|data| !spec.volumes.values().any(|mount| is_within(&data.path, mount)))
    }

    /// Whether the application is failing, so that nothing may delay its replacement.
    fn is_repair(&self) -> bool {
        matches!(self.from.verdict, Verdict::Failing { .. } | Verdict::CannotStart)
            || outage::process_in_outage(self.state, self.environment)
                .is_some_and(|process| self.from.is_essential(process))
    }

    fn deploy(&self) -> Option<&Deploy> {
        if let Intent::Deploy(deploy) = &self.request.intent { Some(deploy) } else { None }
    }

    fn other_application(&self) -> Option<Finding> {
        let deploy = self.deploy().filter(|_| self.to.spec.preview.is_none())?;
        let project = &self.request.project;
        let reason = match deploy.origin() {
            Some(origin) if origin.project.as_ref() == Some(project) => None,
            Some(origin) => other_directory(origin, self.from.spec.origin.as_deref(), project),
            None => self.other_image(),
        }?;
        Some((
            "other-application".to_owned(),
            format!("This would replace {project} with another application: {reason}."),
        ))
    }

    /// Recognises an image that has a new name here, and is what another project runs.
    fn other_image(&self) -> Option<String> {
        let name = image_name(self.to).filter(|name| image_name(self.from) != Some(name))?;
        let grant = self.state.grant_of(self.actor);
        let others = self.state.environments.values().filter(|e| e.project != self.environment.project);
        let mut users = others.filter(|e| self.state.live_release(e).and_then(image_name) == Some(name));
        let other = users.find_map(|e| {
            let project = self.state.project_of_environment(e.id)?;
            grant.is_none_or(|grant| grant.project_role(project).is_some()).then_some(project)
        })?;
        Some(format!("{name} is the image of project {other}"))
    }

    fn older_commit(&self) -> Option<Finding> {
        let (live, stored) = (self.from.spec.commit.as_ref()?, self.to.spec.commit.as_ref()?);
        // A CI job often does not know its branch.
        let is_same_branch =
            live.reference == stored.reference || live.reference.is_empty() || stored.reference.is_empty();
        // Such a preview follows its branch wherever that is moved, and no job can be late for it.
        let follows_branch = self.to.spec.preview.as_ref().is_some_and(|rules| rules.from_repository);
        (is_same_branch && stored.is_older_than(live) && !follows_branch && !self.is_repair()).then(|| {
            let text = format!(
                "This would undo newer code: commit {} is older than {}, which is deployed. To go back, use `temps rollback`.",
                stored.short_hash(),
                live.summary()
            );
            (OLDER_COMMIT.to_owned(), text)
        })
    }

    /// Finds a backport, whose commit is newer than the live one although its code is older.
    fn lower_version(&self) -> Option<Finding> {
        let (live, new) = (self.from.spec.commit.as_ref()?, self.to.spec.commit.as_ref()?);
        let has_live_code = new.hash == live.hash || new.follows(live);
        let is_lower = is_lower_version(&new.reference, &live.reference) && !has_live_code;
        (is_lower && self.to.spec.preview.is_none() && !self.is_repair()).then(|| {
            let text = format!(
                "This would downgrade {}: {} is a lower version than {}, which is deployed.",
                self.request.environment, new.reference, live.reference
            );
            ("lower-version".to_owned(), text)
        })
    }

    /// Finds changes of variables and secrets that somebody has rolled back, but that are still set.
    fn rolled_back_values(&self) -> impl Iterator<Item = Finding> {
        let (state, from, to) = (self.state, self.from, self.to);
        let returns = move |name: &String| {
            // A value in `temps.toml` comes and goes with the code, and a database's URL with its link.
            let owner = if to.value(name).is_some() { to } else { from };
            let is_set_elsewhere = owner.value(name).is_some_and(|value| {
                owner.spec.variables.get(name) == Some(value) || values::is_database_url(state, value)
            });
            !is_set_elsewhere && values::was_rolled_back(state, self.environment, name, to.value(name))
        };
        values::changed_names(from, to).into_iter().filter(returns).map(|name| {
            let text = format!(
                "This would repeat the change of {name} that was rolled back. If that change was wrong, correct it with `temps env` or `temps secrets`."
            );
            (format!("{ROLLED_BACK}{name}"), text)
        })
    }

    /// Finds a colleague's commit that was not pulled. Authors may amend or rebase their own.
    fn dropped_commit(&self) -> Option<Finding> {
        let (live, new) = (self.from.spec.commit.as_ref()?, self.to.spec.commit.as_ref()?);
        let is_same_branch = live.reference == new.reference && !live.reference.is_empty();
        let is_dropped = is_same_branch
            && live.author != new.author
            && new.diverges_from(live)
            && !new.is_older_than(live);
        (is_dropped && self.to.spec.preview.is_none() && !self.is_repair()).then(|| {
            let text = format!(
                "This would undo somebody else's work: {} is deployed, and is not in the history of {}. Pull it first, from its author or your shared repository.",
                live.summary(),
                new.short_hash()
            );
            (format!("drop-commit:{}", live.short_hash()), text)
        })
    }

    fn opened_access(&self) -> Vec<Finding> {
        let (old, new) = (&self.from.spec.routes, &self.to.spec.routes);
        let [had_preview_password, has_preview_password] =
            [self.from, self.to].map(|release| release.spec.is_protected_preview());
        let rows = [
            (
                old.options.basic_auth.is_some() && new.options.basic_auth.is_none() && !has_preview_password,
                "no-password",
                "This would remove the password: the new settings have no `basic_auth` under [routes].",
            ),
            (
                had_preview_password
                    && !has_preview_password
                    && new.options.basic_auth.is_none()
                    && self.deploy().is_none(),
                "no-password",
                "This would remove the password: that release is from a time when previews were public.",
            ),
            (
                !old.options.allow.is_empty() && new.options.allow.is_empty(),
                "no-allowlist",
                "This would let every network in: the new settings have no `allow` under [routes].",
            ),
            (
                old.is_private() && !new.is_private() && !self.asks_for_public_address(),
                "public-address",
                "This would give the private application a public address: the new settings have no `public = false` under [routes].",
            ),
        ];
        let found = rows.into_iter().filter(|(applies, ..)| *applies);
        let mut findings: Vec<_> = found.map(|(_, name, text)| (name.to_owned(), text.to_owned())).collect();
        findings.dedup_by(|a, b| a.0 == b.0);
        findings
    }

    fn asks_for_public_address(&self) -> bool {
        self.deploy().is_some_and(|deploy| {
            matches!(&deploy.settings, super::GivenSettings::Written(spec) if spec.routes.public == Some(true))
        })
    }

    /// Finds addresses that a default takes away, although no line of the settings says so.
    fn lost_addresses(&self) -> Vec<Finding> {
        let Some(deploy) = self.deploy() else { return Vec::new() };
        let (old, environment) = (&self.from.spec, &self.request.environment);
        let is_served = |routes: &crate::model::RouteRules, name: &String| {
            routes.domains.contains(name) || routes.options.redirect_from.contains(name)
        };
        let domains = deploy.production_domains.iter();
        let domains =
            domains.filter(|name| is_served(&old.routes, name) && !is_served(&self.to.spec.routes, name));
        let mut findings: Vec<_> = domains
            .map(|name| {
                let text = format!(
                    "This would take {name} away from {environment}: domains under [routes] belong to production. To keep it, list it under [environments.{environment}.routes]."
                );
                (format!("no-domain:{name}"), text)
            })
            .collect();
        let is_public = !old.routes.is_private() && old.processes.values().any(|process| process.http);
        if is_public && deploy.is_private_by_default() && old.preview.is_none() {
            let text = "This would take the public address away: an application with `allow` under [network] is private. Write `public = true` under [routes] to keep the address, or `public = false` to give it up.";
            findings.push(("no-address".to_owned(), text.to_owned()));
        }
        findings
    }

    fn unmounted_volumes(&self) -> impl Iterator<Item = Finding> {
        let new = &self.to.spec;
        let unmounted = self.from.spec.volumes.iter().filter(|(name, _)| !new.volumes.contains_key(*name));
        unmounted.filter(|(_, path)| !is_disposable(&new.disposable, path)).map(|(name, path)| {
            let reason = match container_data::volume_at(new, path) {
                Some(other) => format!("{other} at the same path is another volume"),
                None => "the new settings do not have it under [volumes]".to_owned(),
            };
            (
                format!("unmount:{name}"),
                format!("This would unmount the volume {name} from {path}: {reason}."),
            )
        })
    }
}

/// Finds volumes that would hide the code of a built image. Those of the environment's newest release are already
/// accepted, and for a preview also those of production.
pub(super) fn covered_code(state: &ClusterState, request: &Request, to: &Release) -> Vec<Harm> {
    let findings = |release: &Release| -> Vec<Finding> {
        let origin = release.spec.origin.as_ref().filter(|_| matches!(release.source, Source::Build { .. }));
        let Some(code) = origin.and_then(|origin| origin.code_directory.as_ref()) else { return Vec::new() };
        let volumes = release.spec.volumes.iter().filter(|(_, path)| is_within(code, path));
        let finding = |(name, path)| {
            let text = format!(
                "This would hide the code in {code} under the volume {name}, so every later release would run the code of the first. Mount a directory that has only data, such as {code}/data, in place of {path}."
            );
            (format!("cover-code:{name}"), text)
        };
        volumes.map(finding).collect()
    };
    if matches!(request.intent, Intent::Rollback { .. }) {
        return Vec::new();
    }
    let production = to.spec.preview.is_some().then_some(outage::PRODUCTION);
    let names = production.into_iter().chain([request.environment.as_str()]);
    let releases = names.filter_map(|name| newest_release(state, state.environment(&request.project, name)?));
    let known: Vec<_> = releases.flat_map(|release| findings(&release)).collect();
    let new = findings(to).into_iter().filter(|(name, _)| known.iter().all(|(other, _)| other != name));
    new.map(|finding| Harm::new(finding, &request.accepted)).collect()
}

fn discard(data: &UnsavedData) -> Finding {
    let path = &data.path;
    let then = match data.kind.is_file() {
        true => ". Then accept this, and bring the old file back with `temps volumes adopt`",
        false => "",
    };
    let text = format!(
        "This would discard the data in {path}, which is in no volume. To keep it, {}{then}. If it is not needed, list it as `disposable` under [storage].",
        container_data::warnings::advice(data)
    );
    (format!("discard:{path}"), text)
}

/// Returns why a directory whose `temps.toml` does not name `project` seems to hold another application.
fn other_directory(new: &Origin, old: Option<&Origin>, project: &str) -> Option<String> {
    if let Some(name) = &new.project {
        // One directory can be deployed under several names.
        let is_known = old.is_some_and(|old| old.project == new.project);
        return (!is_known).then(|| format!("its temps.toml names project {name}"));
    }
    let old = old?;
    let differs = |a: &Option<String>, b: &Option<String>| a.is_some() && b.is_some() && a != b;
    if differs(&new.repository, &old.repository) {
        Some(format!("{project} was deployed from another git repository"))
    } else if differs(&new.directory, &old.directory) {
        Some(format!("{project} was deployed from another directory of the repository"))
    } else if old.has_file && !new.has_file && (new.repository.is_none() || old.repository.is_none()) {
        Some(format!("this directory has no temps.toml, and that of {project} had one"))
    } else {
        None
    }
}

/// Returns the name of a release's prebuilt image, without its tag or digest.
fn image_name(release: &Release) -> Option<&str> {
    let Source::Image { reference, .. } = &release.source else { return None };
    let name = reference.split('@').next()?;
    let name = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(name, _)| name);
    (name != "sha256").then_some(name)
}
