//! Finds variables and secrets that are set but not in effect, because their deployment has failed or was rolled
//! back.

use super::{List, Owner, ProblemKind as Kind};
use crate::model::{Deployment, Environment};
use crate::nodes::drain::display_name;
use crate::releasing::ROLLED_BACK;
use crate::rollout::values::{is_database_url, was_rolled_back};

pub(super) fn add(list: &mut List<'_>, environment: &Environment) {
    let state = list.state;
    let Some(live) = state.live_release(environment).filter(|_| environment.status.is_active()) else {
        return;
    };
    let secrets = environment.secrets.iter().map(|(name, secret)| (name, &secret.value));
    let mut unapplied = secrets.chain(&environment.variables).filter_map(|(name, value)| {
        if live.value(name) == Some(value) || is_database_url(state, value) {
            return None;
        }
        let has_value =
            |d: &&Deployment| state.releases.get(&d.to).is_some_and(|r| r.value(name) == Some(value));
        Some((
            name.as_str(),
            state.deployments_of(environment.id).find(has_value).filter(|d| d.phase.is_terminal())?.id,
        ))
    });
    let Some((first, deployment)) = unapplied.next() else { return };
    let names: Vec<_> = std::iter::once(first).chain(unapplied.map(|(name, _)| name)).collect();
    let (owner, name) = (Owner::Environment(environment.id), display_name(state, Some(environment)));
    let flags = owner.flags(state);
    let withdrawal = match environment.secrets.contains_key(first) {
        true => format!("run `temps secrets withdraw {first} {flags}`"),
        false => "undo your change with `temps env`".to_owned(),
    };
    let text = format!(
        "{name}: {} runs without the new value of {}, which deployment {deployment} had. To withdraw the value, {withdrawal}",
        live.id,
        names.join(", ")
    );
    let is_refused = |name: &&&str| {
        let secret = environment.secrets.get(**name).map(|secret| &secret.value);
        was_rolled_back(state, environment, name, secret.or(environment.variables.get(**name)))
    };
    let accept: String =
        names.iter().filter(is_refused).flat_map(|name| [" --accept ", ROLLED_BACK, name]).collect();
    list.add(Kind::ValueNotApplied, (owner, &name), text, format!("temps restart {flags}{accept}"))
        .step("To apply it");
}
