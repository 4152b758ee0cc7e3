//! Converts the comparison of two releases to its API message, with the text that every interface shows.

use temps_core::model::{Commit, Release, Role, Source};
use temps_core::nodes::assignment::drain_timeout;
use temps_core::releasing::{Comparison, ValueChange};
use temps_core::text;
use temps_project::file::{ChangedSetting, changed_settings};
use temps_wire::proto::{self, ComparisonLine};

use crate::auth::caller::Caller;
use crate::views::commit_to_proto;

/// The last parts of the keys whose values are command lines. These can contain passwords.
const COMMAND_KEYS: [&str; 3] = ["command", "check", "entrypoint"];
/// Maximum number of names in one line of text.
const MAX_NAMES: usize = 30;

pub(crate) fn to_proto(
    comparison: &Comparison,
    (project, environment): (&str, &str),
    caller: &Caller,
) -> proto::Comparison {
    let (from, to) = (comparison.from.as_ref(), &comparison.to);
    let may_read_commands = caller.grant.project_role(project) >= Some(Role::Deployer);
    let to_setting = |ChangedSetting { key, old, new }| {
        let is_hidden =
            !may_read_commands && key.rsplit('.').next().is_some_and(|name| COMMAND_KEYS.contains(&name));
        let [old, new] =
            [old, new].map(|value| value.map(|text| if is_hidden { "(hidden)".to_owned() } else { text }));
        proto::ChangedSetting { key, old, new }
    };
    let settings: Vec<_> =
        changed_settings(from.map(|r| &*r.spec), &to.spec).into_iter().map(to_setting).collect();
    let to_value = |(name, change): &(String, ValueChange)| proto::ChangedValue {
        name: name.clone(),
        change: change.as_str().to_owned(),
    };
    proto::Comparison {
        project: project.to_owned(),
        environment: environment.to_owned(),
        from_release: from.map(|release| release.id.0),
        from_commit: from.and_then(|release| release.spec.commit.as_ref()).map(commit_to_proto),
        to_commit: to.spec.commit.as_ref().map(commit_to_proto),
        code_changed: from.is_none_or(|from| !from.source.is_same(&to.source)),
        lines: lines(comparison, &settings),
        settings,
        values: comparison.values.iter().map(to_value).collect(),
        removed: comparison.removed.clone(),
        kept: comparison.kept.clone(),
        harms: comparison.harms.iter().map(harm_to_proto).collect(),
        refusal: comparison.refusal().unwrap_or_default(),
        no_change: comparison.no_change,
        target: comparison.target.map(|id| id.0),
        newest_deployment: comparison.newest_deployment,
        build_of: comparison.build_of.as_ref().map(|(id, _)| id.0),
        heading: match from {
            Some(from) => format!("Changes to {project} ({environment}), compared with {}", from.id),
            None => format!("The first release of {project} ({environment})"),
        },
    }
}

pub(crate) fn harm_to_proto(harm: &temps_core::releasing::Harm) -> proto::Harm {
    proto::Harm { name: harm.name.clone(), text: harm.text.clone(), accepted: harm.is_accepted }
}

fn lines(comparison: &Comparison, settings: &[proto::ChangedSetting]) -> Vec<ComparisonLine> {
    let (from, to) = (comparison.from.as_ref(), &comparison.to);
    let mut rows = Vec::new();
    let [old, new] =
        [from, Some(to)].map(|release| release.and_then(|r| r.spec.commit.as_ref()).map(Commit::summary));
    if old.is_some() || new.is_some() {
        let [old, new] = [old, new].map(|commit| commit.unwrap_or_else(|| "unknown".to_owned()));
        rows.push(("Commit", if from.is_none() || old == new { new } else { format!("{old} -> {new}") }));
    }
    rows.extend(describe_code(from, to).map(|text| ("Code", text)));
    rows.extend(comparison.build_of.iter().map(|(id, environment)| {
        let place = environment.as_ref().map(|name| format!(" in {name}")).unwrap_or_default();
        ("Build", format!("taken from deployment {id}{place}"))
    }));
    for proto::ChangedSetting { key, old, new } in settings {
        let [old, new] = [old, new].map(|value| value.as_deref().unwrap_or("not set"));
        rows.push((
            "Setting",
            if from.is_some() { format!("{key}: {old} -> {new}") } else { format!("{key}: {new}") },
        ));
    }
    rows.extend(from.into_iter().flat_map(|from| longer_drains(from, to)).map(|text| ("Drain", text)));
    let values = comparison.values.iter().map(|(name, change)| format!("{name} ({})", change.as_str()));
    let accepted = comparison.harms.iter().filter(|harm| harm.is_accepted).map(|harm| harm.name.clone());
    for (label, names) in [
        ("Values", values.collect()),
        ("Removes", comparison.removed.clone()),
        ("Keeps", comparison.kept.clone()),
        ("Accepted", accepted.collect()),
    ] {
        rows.extend(list(&names).map(|text| (label, text)));
    }
    rows.into_iter().map(|(label, text)| ComparisonLine { label: label.to_owned(), text }).collect()
}

/// Describes the processes whose drain timeout is lowered. Their old instances keep the longer one.
fn longer_drains(from: &Release, to: &Release) -> impl Iterator<Item = String> {
    let timeout = |release: &Release, name: &String| {
        let process = release.spec.processes.get(name)?;
        Some(drain_timeout(&release.spec, process).max(process.requests.longest_wait().unwrap_or_default()))
    };
    from.spec.processes.keys().filter_map(move |name| {
        let (old, new) = timeout(from, name).zip(timeout(to, name)).filter(|(old, new)| old > new)?;
        let (old, new) = (text::duration(old), text::duration(new));
        Some(format!(
            "the old instances of {name} still get up to {old}; {new} applies once the new ones are replaced"
        ))
    })
}

fn describe_code(from: Option<&Release>, to: &Release) -> Option<String> {
    let image = |source: &Source| {
        let Source::Image { reference, .. } = source else { return None };
        Some(format!("image {reference}"))
    };
    let (old, new) = (from.map(|release| &release.source), &to.source);
    let Some(old) = old else { return image(new) };
    Some(match (image(old), image(new)) {
        _ if old.is_same(new) => "unchanged".to_owned(),
        (None, None) if old.uploaded_artifact() == new.uploaded_artifact() => {
            "the same files, built again".to_owned()
        }
        (None, None) => "changed".to_owned(),
        (Some(old), Some(new)) if old == new => format!("{new}, which now names another image"),
        (old, new) => {
            let [old, new] = [old, new].map(|image| image.unwrap_or_else(|| "uploaded files".to_owned()));
            format!("{old} -> {new}")
        }
    })
}

fn list(names: &[String]) -> Option<String> {
    let (shown, rest) = names.split_at(names.len().min(MAX_NAMES));
    let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
    (!shown.is_empty()).then(|| shown.join(", ") + &more)
}
