//! Per-environment settings stored in the cluster. A setting overrides `temps.toml` in all later deployments
//! until it is unset. Changing a setting never affects a running release.

mod field;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::spec::{CanaryStep, Spec, Strategy, Variables};
use crate::assets::MAX_RETENTION;
use crate::model::cluster::Release;
use crate::model::deployments::artifact::Source;
use crate::model::id::Millis;
use crate::text::parse::{self, ParseError};
use field::Field;

/// A longer health check timeout would detect a dead instance too late.
const MAX_HEALTH_TIMEOUT: Millis = 60_000;
const MAX_SURGE_OR_UNAVAILABLE: u64 = 1_000;
/// Marks a setting that has no upper bound.
const UNLIMITED: u64 = u64::MAX;

/// The syntax of a setting's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A URL path.
    Path,
    /// A host name.
    Host,
    /// A duration such as `1m30s`, stored in milliseconds.
    Duration,
    /// A long duration such as `7d`, stored in milliseconds.
    Retention,
    /// A non-negative integer.
    Number,
    /// A percentage such as `5%`, stored in parts per million.
    Percent,
    /// An HTTP status code.
    Status,
    /// `true` or `false`.
    Flag,
    /// The name of a deployment strategy.
    Strategy,
}

/// A setting's value, in the unit of its [`Kind`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Value {
    /// A path or a host.
    Text(String),
    /// A duration, integer, percentage or status code.
    Number(u64),
    Flag(bool),
    Strategy(Strategy),
}

// Each row has the variant name, the key in `temps.toml`, the log format that introduced it, the value syntax,
// an optional `[min, max]` range, the `Spec` field, and a description.
macro_rules! settings {
    ($($name:ident $key:literal $kind:ident $([$min:expr, $max:expr])? $section:ident.$field:ident $description:literal;)*) => {
        /// A configurable setting, identified by its key in `temps.toml`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Setting {
            $(#[doc = $description] #[serde(rename = $key)] $name,)*
        }

        impl Setting {
            /// All settings, in display order.
            pub const ALL: &[Setting] = &[$(Setting::$name),*];

            /// Returns the section and key in `temps.toml`, such as `health.path`.
            #[must_use]
            pub fn key(self) -> &'static str {
                match self { $(Setting::$name => $key),* }
            }

            /// Returns a one-sentence description for users.
            #[must_use]
            pub fn description(self) -> &'static str {
                match self { $(Setting::$name => $description),* }
            }

            /// Returns the syntax of the setting's value.
            #[must_use]
            pub fn kind(self) -> Kind {
                match self { $(Setting::$name => Kind::$kind),* }
            }

            /// Returns the minimum and maximum value.
            fn limits(self) -> [u64; 2] {
                match self { $(Setting::$name => [$([$min, $max],)? [0, UNLIMITED]][0]),* }
            }

            /// Reads the setting's value from `spec`, if it has one.
            #[must_use]
            pub fn of(self, spec: &Spec) -> Option<Value> {
                match self { $(Setting::$name => spec.$section.$field.value()),* }
            }

            /// Writes the setting's value to `spec`.
            pub fn put(self, spec: &mut Spec, value: Option<&Value>) {
                match self { $(Setting::$name => spec.$section.$field.put(value)),* }
            }
        }
    };
}

// New rows go last, because released versions list the settings in this order.
settings! {
    HealthPath "health.path" Path health.path "Request path for health checks.";
    HealthInterval "health.interval" Duration [1, UNLIMITED] health.interval "Interval between health checks of an instance.";
    HealthTimeout "health.timeout" Duration [1, MAX_HEALTH_TIMEOUT] health.timeout "Maximum time to wait for a health check response.";
    HealthyThreshold "health.healthy_threshold" Number [1, UNLIMITED] health.healthy_threshold "Consecutive successful health checks before an instance is marked ready.";
    UnhealthyThreshold "health.unhealthy_threshold" Number [1, UNLIMITED] health.unhealthy_threshold "Consecutive failed health checks before an instance is marked unready.";
    StartPeriod "health.start_period" Duration health.start_period "Time after an instance starts during which failed checks are ignored.";
    Expect "health.expect" Status health.expect "The only HTTP status that counts as healthy.";
    HealthHost "health.host" Host health.host "Host header for health checks; defaults to the first domain.";
    Strategy "deploy.strategy" Strategy deploy.strategy "How a new release replaces the old one: rolling, blue_green, canary or recreate.";
    MaxSurge "deploy.max_surge" Number [0, MAX_SURGE_OR_UNAVAILABLE] deploy.max_surge "Maximum number of instances above the desired count during a rollout.";
    MaxUnavailable "deploy.max_unavailable" Number [0, MAX_SURGE_OR_UNAVAILABLE] deploy.max_unavailable "Maximum number of desired instances that may be unavailable during a rollout.";
    DrainTimeout "deploy.drain_timeout" Duration deploy.drain_timeout "Maximum time for a draining instance to finish its in-flight requests or current job.";
    StopGrace "deploy.stop_grace" Duration deploy.stop_grace "Time between the stop signal and the kill.";
    Deadline "deploy.deadline" Duration [1, UNLIMITED] deploy.deadline "Maximum time that a deployment waits for the next instance to become healthy.";
    Watch "rollback.watch" Duration rollback.watch "How long a release is watched after all instances were replaced.";
    ErrorRateFactor "rollback.error_rate_factor" Number [2, UNLIMITED] rollback.error_rate_factor "Roll back if the error rate is this many times that of the previous release.";
    ErrorRateFloor "rollback.error_rate_floor" Percent rollback.error_rate_floor "Minimum error rate that can trigger a rollback.";
    LatencyFloor "rollback.latency_floor" Duration rollback.latency_floor "A slow release is rolled back only if its median latency reaches this value.";
    MinRequests "rollback.min_requests" Number rollback.min_requests "Minimum number of requests to a release before its traffic is analyzed.";
    CrashLimit "rollback.crash_limit" Number [1, UNLIMITED] rollback.crash_limit "Roll back after this many crashes of previously healthy instances.";
    Keep "rollback.keep" Number [1, UNLIMITED] rollback.keep "Number of successful deployments retained for rollback.";
    Warm "rollback.warm" Flag rollback.warm "Whether old instances keep running until the watch period ends, for an instant rollback.";
    NotFoundLimit "rollback.not_found_limit" Percent rollback.not_found_limit "Maximum share of requests that may get a 404 on paths that the previous release served. A value of 100% disables this check.";
    ArchiveAssets "assets.archive" Flag assets.archive "Whether content-hashed files are still served after their release is replaced.";
    KeepAssets "assets.keep" Retention [1, MAX_RETENTION] assets.keep "How long content-hashed files are served after their release is replaced.";
    StartInterval "health.start_interval" Duration [1, UNLIMITED] health.start_interval "Interval between the checks of a starting instance whose release has already been healthy.";
    OverlapDrains "deploy.overlap_drains" Flag deploy.overlap_drains "Whether a rollout goes on while replaced instances are still draining, if memory allows.";
    OnWorkerErrors "rollback.on_worker_errors" Flag rollback.on_worker_errors "Whether a jump in the error lines of a worker causes a rollback, and not only a warning.";
}

impl Setting {
    #[must_use]
    pub fn from_key(key: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|setting| setting.key() == key)
    }

    /// Splits the key into the `temps.toml` section and the name within that section.
    #[must_use]
    pub fn section_and_name(self) -> (&'static str, &'static str) {
        self.key().split_once('.').unwrap_or_default()
    }

    /// Parses a value in `temps.toml` syntax, without quotes.
    ///
    /// # Errors
    /// The message names the setting, the problem and the fix.
    pub fn parse(self, text: &str) -> Result<Value, ParseError> {
        let prefix_with_key =
            |error: ParseError| ParseError { message: format!("{}: {}", self.key(), error.message), ..error };
        self.parse_value(text).map_err(prefix_with_key)
    }

    /// Like [`Setting::parse`], but the error does not name the setting.
    ///
    /// # Errors
    /// The message names the problem and the fix.
    pub fn parse_value(self, text: &str) -> Result<Value, ParseError> {
        let name = self.section_and_name().1;
        let value = match self.kind() {
            Kind::Path => parse::url_path(name, text).map(|()| Value::Text(text.to_owned()))?,
            Kind::Host => {
                let host = crate::routing::host::normalise(text);
                Value::Text(host.map_err(|error| format!("\"{text}\": {error}"))?)
            }
            Kind::Retention => {
                Value::Number(parse::duration::parse_retention(text).map_err(|error| error.to_string())?)
            }
            Kind::Duration => Value::Number(parse::duration::parse(text).map_err(|error| error.to_string())?),
            Kind::Number => Value::Number(parse::number(text)?.into()),
            Kind::Percent => Value::Number(parse::percent(text)?),
            Kind::Status => Value::Number(parse::status(text)?.into()),
            Kind::Flag => Value::Flag(parse::flag(text)?),
            Kind::Strategy => Value::Strategy(parse::strategy(text)?),
        };
        let [min, max] = self.limits();
        let format_limit = |limit| self.format(&Value::Number(limit));
        match value {
            Value::Number(0) if min == 1 && matches!(self.kind(), Kind::Duration | Kind::Retention) => {
                Err(format!("{name} must be longer than 0").into())
            }
            Value::Number(n) if n < min => {
                Err(format!("{name} must be at least {}", format_limit(min)).into())
            }
            Value::Number(n) if n > max => {
                Err(format!("{name} must be at most {}", format_limit(max)).into())
            }
            value => Ok(value),
        }
    }

    /// Formats a value in the syntax that [`Setting::parse`] accepts.
    #[must_use]
    pub fn format(self, value: &Value) -> String {
        match (value, self.kind()) {
            (Value::Number(millis), Kind::Retention) => parse::duration::format_retention(*millis),
            (Value::Number(millis), Kind::Duration) => parse::duration::format(*millis),
            (Value::Number(ppm), Kind::Percent) => parse::format_percent(*ppm),
            (Value::Number(n), _) => n.to_string(),
            (Value::Text(text), _) => text.clone(),
            (Value::Flag(flag), _) => flag.to_string(),
            (Value::Strategy(strategy), _) => strategy.as_str().to_owned(),
        }
    }
}

/// The settings stored for an environment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Settings(pub BTreeMap<Setting, Value>);

/// The original `temps.toml` values of settings that the cluster overrides.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverriddenValues {
    /// Each setting's value in `temps.toml`. `None` if the file had no value and there is no default.
    pub settings: BTreeMap<Setting, Option<Value>>,
    /// The canary steps from `temps.toml`, if a cluster setting overrode the canary strategy.
    pub canary: Vec<CanaryStep>,
    /// The sticky cookie name from `temps.toml`, if a cluster setting overrode the canary strategy.
    pub sticky: Option<String>,
}

/// A cluster setting whose value differs from the one in `temps.toml`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingOverride {
    pub setting: Setting,
    /// The effective value.
    pub value: String,
    /// The value in `temps.toml`. `None` if the file has no value and there is no default.
    pub file_value: Option<String>,
}

impl Settings {
    /// Applies these settings to a spec from `temps.toml`. Returns the effective spec and the original values
    /// of the overridden settings.
    #[must_use]
    pub fn apply_to(&self, file_spec: &Spec) -> (Spec, OverriddenValues) {
        let mut spec = file_spec.clone();
        let mut overridden = OverriddenValues::default();
        for (setting, value) in &self.0 {
            overridden.settings.insert(*setting, setting.of(file_spec));
            setting.put(&mut spec, Some(value));
        }
        // Only the canary strategy has steps.
        if overridden.settings.contains_key(&Setting::Strategy) && spec.deploy.strategy != Strategy::Canary {
            overridden.canary = std::mem::take(&mut spec.deploy.canary);
            overridden.sticky = spec.deploy.sticky.take();
        }
        (spec, overridden)
    }

    /// Formats all settings, such as `health.path = /up, deploy.drain_timeout = 10m`.
    #[must_use]
    pub fn describe(&self) -> String {
        let pairs =
            self.0.iter().map(|(setting, value)| format!("{} = {}", setting.key(), setting.format(value)));
        pairs.collect::<Vec<_>>().join(", ")
    }
}

impl Release {
    /// Returns whether both releases have the same source and configuration.
    #[must_use]
    pub fn is_equivalent(&self, other: &Self) -> bool {
        self.has_config(&other.source, &other.spec, (&other.variables, &other.files))
    }

    /// Returns whether the release has this source, spec, variables and files. The commit and the origin are
    /// ignored.
    #[must_use]
    pub fn has_config(
        &self,
        source: &Source,
        spec: &Spec,
        variables_and_files: (&Variables, &Variables),
    ) -> bool {
        let spec =
            Spec { commit: self.spec.commit.clone(), origin: self.spec.origin.clone(), ..spec.clone() };
        self.source.is_same(source)
            && *self.spec == spec
            && (&self.variables, &self.files) == variables_and_files
    }

    /// Returns the spec as written in `temps.toml`, without cluster settings.
    #[must_use]
    pub fn file_spec(&self) -> Spec {
        let mut spec = Spec::clone(&self.spec);
        for (setting, file_value) in &self.overridden.settings {
            setting.put(&mut spec, file_value.as_ref());
        }
        if !self.overridden.canary.is_empty() {
            spec.deploy.canary.clone_from(&self.overridden.canary);
            spec.deploy.sticky.clone_from(&self.overridden.sticky);
        }
        spec
    }

    /// Returns the settings whose effective value differs from `temps.toml`.
    #[must_use]
    pub fn overrides(&self) -> Vec<SettingOverride> {
        let overrides = self.overridden.settings.iter().filter_map(|(setting, file_value)| {
            let value = setting.of(&self.spec)?;
            let format_value = |value: &Value| setting.format(value);
            let is_overridden = file_value.as_ref() != Some(&value);
            is_overridden.then(|| SettingOverride {
                setting: *setting,
                value: format_value(&value),
                file_value: file_value.as_ref().map(format_value),
            })
        });
        overrides.collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsChanged {
    pub set: Settings,
    pub unset: BTreeSet<Setting>,
    #[serde(rename = "by")]
    pub actor: String,
}

impl SettingsChanged {
    /// Returns the timeline text for the change.
    #[must_use]
    pub fn describe(&self) -> String {
        let set_text = Some(self.set.describe()).filter(|text| !text.is_empty());
        let unset_texts =
            self.unset.iter().map(|setting| format!("{} reset to its temps.toml value", setting.key()));
        let changes: Vec<_> = set_text.into_iter().chain(unset_texts).collect();
        format!("Settings for the next deployment changed by {}: {}", self.actor, changes.join(", "))
    }
}

#[cfg(test)]
mod tests;
