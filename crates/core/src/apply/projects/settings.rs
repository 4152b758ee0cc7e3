//! Per-environment settings that override `temps.toml`.

use crate::apply::{ApplyContext, ApplyResult, done, invalid, unchanged, validate};
use crate::command::{Rejection, SettingsChange};
use crate::model::{
    CanaryStep, DeploymentId, Environment, EventKind, Millis, OverriddenValues, Release, Setting, Settings,
    SettingsChanged, Spec, Strategy, Value,
};

impl ApplyContext<'_> {
    pub(in crate::apply) fn set_settings(&mut self, change: &SettingsChange) -> ApplyResult {
        let SettingsChange { project, environment, set, unset } = change;
        validate::name("project", project)?;
        validate::name("environment", environment)?;
        if let Some(conflicting_setting) = unset.iter().find(|setting| set.0.contains_key(setting)) {
            return Err(invalid(format!("{} cannot be both set and unset", conflicting_setting.key())));
        }
        if set.0.is_empty() && unset.is_empty() {
            return Err(invalid("specify at least one setting, such as health.path"));
        }
        for (setting, value) in &set.0 {
            validate_value(*setting, value)?;
        }
        self.check_not_removing(project, environment)?;
        let existing = self.state.environment(project, environment);
        let old_settings = existing.map(|e| e.settings.clone()).unwrap_or_default();
        let mut settings = old_settings.clone();
        settings.0.retain(|setting, _| !unset.contains(setting));
        settings.0.extend(set.0.clone());
        if settings == old_settings {
            return unchanged();
        }
        match existing.and_then(|e| self.newest_release(e)) {
            Some(release) => drop(apply_settings(&settings, &release.file_spec())?),
            None if settings.0.get(&Setting::Strategy) == Some(&Value::Strategy(Strategy::Canary)) => {
                return Err(no_canary_steps_error());
            }
            None => {}
        }
        let id = self.ensure_environment(project, environment);
        if let Some(environment) = self.state.environments.get_mut(&id) {
            environment.settings = settings;
        }
        let actor = self.actor.to_owned();
        let was_set = |setting: &Setting| old_settings.0.contains_key(setting);
        let event = SettingsChanged {
            set: Settings(
                set.0.iter().filter(|(s, v)| old_settings.0.get(s) != Some(v)).map(clone_entry).collect(),
            ),
            unset: unset.iter().copied().filter(was_set).collect(),
            actor,
        };
        self.emit(None, Some(id), EventKind::SettingsChanged(event));
        done()
    }

    /// Applies an environment's settings on top of the spec from `temps.toml`.
    pub(in crate::apply) fn with_settings(
        &self,
        settings: &Settings,
        file_spec: &Spec,
    ) -> Result<(Spec, OverriddenValues), Rejection> {
        if settings.0.is_empty() {
            return Ok((file_spec.clone(), OverriddenValues::default()));
        }
        apply_settings(settings, file_spec).map_err(|rejection| {
            let text = settings.describe();
            let hint = "change them with `temps projects set`, or remove one with `--unset KEY`";
            invalid(format!("{rejection}. Settings stored in the cluster: {text}; {hint}"))
        })
    }

    /// Updates the release's copy of the `temps.toml` values that are overridden by cluster settings. These
    /// values have no effect, so changing them needs no new deployment.
    pub(in crate::apply) fn update_overridden(
        &mut self,
        deployment: DeploymentId,
        overridden: OverriddenValues,
    ) {
        let release = self.state.deployments.get(&deployment).map(|d| d.to);
        if let Some(release) = release.and_then(|id| self.state.releases.get_mut(&id)) {
            release.overridden = overridden;
        }
    }

    /// Returns the release being deployed to the environment, or the current release if there is none.
    fn newest_release(&self, environment: &Environment) -> Option<&Release> {
        let deployment = self
            .state
            .queued_deployment(environment.id)
            .or_else(|| self.state.active_deployment(environment.id));
        self.state.release(deployment.map(|d| d.to).or(environment.current))
    }
}

fn clone_entry((setting, value): (&Setting, &Value)) -> (Setting, Value) {
    (*setting, value.clone())
}

/// Validates a single setting value. The value must round-trip through formatting and parsing, and be within
/// the limits for `temps.toml`.
fn validate_value(setting: Setting, value: &Value) -> Result<(), Rejection> {
    match setting.parse(&setting.format(value)) {
        Ok(parsed) if parsed == *value => {}
        Ok(_) => return Err(invalid(format!("invalid value for {}", setting.key()))),
        Err(error) => return Err(invalid(error.to_string())),
    }
    // Start from a spec whose other settings cannot conflict with the value being validated.
    let mut spec = Spec::default();
    spec.health.interval = 1;
    spec.health.healthy_threshold = 1;
    spec.health.start_period = 0;
    spec.deploy.deadline = Millis::MAX;
    spec.deploy.max_unavailable = 1;
    if *value == Value::Strategy(Strategy::Canary) {
        spec.deploy.canary = vec![CanaryStep { weight: 1, hold: 0 }];
    }
    setting.put(&mut spec, Some(value));
    validate::rules(&spec)
}

/// Applies `settings` on top of the file's spec and validates the result.
fn apply_settings(settings: &Settings, file_spec: &Spec) -> Result<(Spec, OverriddenValues), Rejection> {
    let (spec, overridden) = settings.apply_to(file_spec);
    if spec.deploy.strategy == Strategy::Canary && spec.deploy.canary.is_empty() {
        return Err(no_canary_steps_error());
    }
    validate::rules(&spec)?;
    Ok((spec, overridden))
}

fn no_canary_steps_error() -> Rejection {
    invalid(
        "deploy.strategy cannot be set to canary because temps.toml defines no canary steps; set `strategy = \"canary\"` under `[deploy]` in temps.toml, then deploy",
    )
}
