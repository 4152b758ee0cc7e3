//! Settings of an environment that are kept in the cluster. They win over `temps.toml` in every deployment that is
//! accepted after they were set, until they are taken away; what runs, they never change.

mod field;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::artifact::Source;
use super::cluster::Release;
use super::id::Millis;
use super::spec::{CanaryStep, Spec, Strategy, Variables};
use crate::assets::KEEP_MAX;
use crate::written::{self, Misfit};
use field::Field;

/// The longest time that one health check may take: a longer one could not tell a dead instance in useful time.
const HEALTH_TIMEOUT_MAX: Millis = 60_000;
/// The most instances beyond, or missing from, those that are wanted.
const MOVED_MAX: u64 = 1_000;
/// No limit but that of the number itself.
const ANY: u64 = u64::MAX;

/// How the value of a setting is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A path of a URL.
    Path,
    /// The name of a host.
    Host,
    /// `1m30s`; milliseconds.
    Duration,
    /// A whole number.
    Number,
    /// `5%`; millionths.
    Percent,
    /// An HTTP status.
    Status,
    /// `true` or `false`.
    Flag,
    /// The word for a strategy.
    Strategy,
}

/// A value, in the unit of its [`Kind`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Value {
    /// A path or a host.
    Text(String),
    /// A duration, number, part or status.
    Number(u64),
    /// Yes or no.
    Flag(bool),
    /// How a release takes the place of another.
    Strategy(Strategy),
}

// A row is: the name in this program, the key in `temps.toml`, how its value is written, the smallest and the largest number
// where there are limits, the field of the specification, and what it means.
macro_rules! settings {
    ($($name:ident $key:literal $kind:ident $([$least:expr, $most:expr])? $part:ident.$field:ident $what:literal;)*) => {
        /// What can be set, by its key in `temps.toml`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Setting {
            $(#[doc = $what] #[serde(rename = $key)] $name,)*
        }

        impl Setting {
            /// All, in the order in which they are shown.
            pub const ALL: &[Setting] = &[$(Setting::$name),*];

            /// Section and key in `temps.toml`, such as `health.path`.
            #[must_use]
            pub fn key(self) -> &'static str {
                match self { $(Setting::$name => $key),* }
            }

            /// One sentence for a person.
            #[must_use]
            pub fn description(self) -> &'static str {
                match self { $(Setting::$name => $what),* }
            }

            /// How its value is written.
            #[must_use]
            pub fn kind(self) -> Kind {
                match self { $(Setting::$name => Kind::$kind),* }
            }

            /// The smallest and the largest number that it can be.
            fn limits(self) -> [u64; 2] {
                match self { $(Setting::$name => [$([$least, $most],)? [0, ANY]][0]),* }
            }

            /// Its value in a specification, where it has one.
            #[must_use]
            pub fn of(self, spec: &Spec) -> Option<Value> {
                match self { $(Setting::$name => spec.$part.$field.value()),* }
            }

            /// Gives it that value in a specification.
            pub fn put(self, spec: &mut Spec, value: Option<&Value>) {
                match self { $(Setting::$name => spec.$part.$field.put(value)),* }
            }
        }
    };
}

settings! {
    HealthPath "health.path" Path health.path "The path that health checks ask.";
    HealthInterval "health.interval" Duration [1, ANY] health.interval "Time between two health checks of an instance.";
    HealthTimeout "health.timeout" Duration [1, HEALTH_TIMEOUT_MAX] health.timeout "The longest time that an answer to a health check may take.";
    HealthyThreshold "health.healthy_threshold" Number [1, ANY] health.healthy_threshold "So many successes in a row make an instance ready.";
    UnhealthyThreshold "health.unhealthy_threshold" Number [1, ANY] health.unhealthy_threshold "So many failures in a row make an instance unready.";
    StartPeriod "health.start_period" Duration health.start_period "Time after the start of an instance in which failures do not count.";
    Expect "health.expect" Status health.expect "The one HTTP status that counts as healthy.";
    HealthHost "health.host" Host health.host "The Host header of health checks; the first domain where none is given.";
    Strategy "deploy.strategy" Strategy deploy.strategy "How a release takes the place of another: rolling, blue_green, canary or recreate.";
    MaxSurge "deploy.max_surge" Number [0, MOVED_MAX] deploy.max_surge "So many instances may run beyond those wanted while a release is replaced.";
    MaxUnavailable "deploy.max_unavailable" Number [0, MOVED_MAX] deploy.max_unavailable "So many of the wanted instances may be missing while a release is replaced.";
    DrainTimeout "deploy.drain_timeout" Duration deploy.drain_timeout "Time that requests in flight have after their instance was withdrawn, and that workers have for their last job.";
    StopGrace "deploy.stop_grace" Duration deploy.stop_grace "Time between the stop signal and the kill.";
    Deadline "deploy.deadline" Duration [1, ANY] deploy.deadline "How long a deployment may go on without a newly healthy instance.";
    Watch "rollback.watch" Duration rollback.watch "How long a release is watched after all instances were replaced.";
    ErrorRateFactor "rollback.error_rate_factor" Number [2, ANY] rollback.error_rate_factor "So many times as many failed requests as before take a release back.";
    ErrorRateFloor "rollback.error_rate_floor" Percent rollback.error_rate_floor "The part of requests that may fail in any case.";
    LatencyFloor "rollback.latency_floor" Duration rollback.latency_floor "How long half of the answers may take in any case.";
    MinRequests "rollback.min_requests" Number rollback.min_requests "With fewer requests to a release nothing is judged by them.";
    CrashLimit "rollback.crash_limit" Number [1, ANY] rollback.crash_limit "So many exits of instances that were healthy take a release back.";
    Keep "rollback.keep" Number [1, ANY] rollback.keep "Of so many succeeded deployments everything stays stored for a way back.";
    Warm "rollback.warm" Flag rollback.warm "Whether the old instances stay until watching ends, for a return at once.";
    NotFoundLimit "rollback.not_found_limit" Percent rollback.not_found_limit "The share of requests that may get 404 on paths that the previous release served; 100% turns the rule off.";
    ArchiveAssets "assets.archive" Flag assets.archive "Whether content-hashed files are still served after their release is gone.";
    KeepAssets "assets.keep" Duration [1, KEEP_MAX] assets.keep "How long content-hashed files are served after their release is gone.";
}

impl Setting {
    /// The setting with this key.
    #[must_use]
    pub fn named(key: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|setting| setting.key() == key)
    }

    /// The section of `temps.toml` in which it stands, and its key there.
    #[must_use]
    pub fn place(self) -> (&'static str, &'static str) {
        self.key().split_once('.').unwrap_or_default()
    }

    /// A value as it is written in `temps.toml`, without quotes.
    ///
    /// # Errors
    /// Which setting it is for, what is wrong with it, and what to write instead.
    pub fn parse(self, text: &str) -> Result<Value, Misfit> {
        let named = |why: Misfit| Misfit { message: format!("{}: {}", self.key(), why.message), ..why };
        self.read(text).map_err(named)
    }

    /// As [`Setting::parse`], for a text whose place already says which setting it is for.
    ///
    /// # Errors
    /// What is wrong with it and what to write instead.
    pub fn read(self, text: &str) -> Result<Value, Misfit> {
        let name = self.place().1;
        let value = match self.kind() {
            Kind::Path => written::url_path(name, text).map(|()| Value::Text(text.to_owned()))?,
            Kind::Host => {
                let host = crate::host::normalise(text);
                Value::Text(host.map_err(|why| format!("\"{text}\": {why}"))?)
            }
            Kind::Duration if self == Setting::KeepAssets => {
                Value::Number(written::duration::parse_retention(text).map_err(|why| why.to_string())?)
            }
            Kind::Duration => Value::Number(written::duration::parse(text).map_err(|why| why.to_string())?),
            Kind::Number => Value::Number(written::number(text)?.into()),
            Kind::Percent => Value::Number(written::percent(text)?),
            Kind::Status => Value::Number(written::status(text)?.into()),
            Kind::Flag => Value::Flag(written::flag(text)?),
            Kind::Strategy => Value::Strategy(written::strategy(text)?),
        };
        let [least, most] = self.limits();
        let write = |limit| self.write(&Value::Number(limit));
        match value {
            Value::Number(0) if least == 1 && self.kind() == Kind::Duration => {
                Err(format!("{name} must be longer than 0").into())
            }
            Value::Number(n) if n < least => Err(format!("{name} must be at least {}", write(least)).into()),
            Value::Number(n) if n > most => Err(format!("{name} must be at most {}", write(most)).into()),
            value => Ok(value),
        }
    }

    /// A value as [`Setting::parse`] takes it.
    #[must_use]
    pub fn write(self, value: &Value) -> String {
        match (value, self.kind()) {
            (Value::Number(millis), _) if self == Setting::KeepAssets => {
                written::duration::write_retention(*millis)
            }
            (Value::Number(millis), Kind::Duration) => written::duration::write(*millis),
            (Value::Number(millionths), Kind::Percent) => written::write_percent(*millionths),
            (Value::Number(n), _) => n.to_string(),
            (Value::Text(text), _) => text.clone(),
            (Value::Flag(flag), _) => flag.to_string(),
            (Value::Strategy(strategy), _) => strategy.word().to_owned(),
        }
    }

    /// Its value where nobody says anything; `None` where it has none then.
    #[must_use]
    pub fn default_value(self) -> Option<Value> {
        self.of(&Spec::default())
    }
}

/// What is set for an environment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Settings(pub BTreeMap<Setting, Value>);

/// What the file said where settings of the cluster were taken in its place.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Covered {
    /// By setting; `None` where the file said nothing and there is no default.
    pub settings: BTreeMap<Setting, Option<Value>>,
    /// The steps of the file's canary, where it gave way to another strategy.
    pub canary: Vec<CanaryStep>,
    /// The cookie of the file's canary, where it gave way to another strategy.
    pub sticky: Option<String>,
}

/// A setting of the cluster that was taken in place of something else in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instead {
    /// Which.
    pub setting: Setting,
    /// What was taken.
    pub value: String,
    /// What the file says; `None` where it says nothing and there is no default.
    pub file: Option<String>,
}

impl Settings {
    /// A file's specification with these settings, and what they cover.
    #[must_use]
    pub fn over(&self, given: &Spec) -> (Spec, Covered) {
        let (mut spec, mut covered) = (given.clone(), Covered::default());
        for (setting, value) in &self.0 {
            covered.settings.insert(*setting, setting.of(given));
            setting.put(&mut spec, Some(value));
        }
        // Only a canary has steps.
        if covered.settings.contains_key(&Setting::Strategy) && spec.deploy.strategy != Strategy::Canary {
            covered.canary = std::mem::take(&mut spec.deploy.canary);
            covered.sticky = spec.deploy.sticky.take();
        }
        (spec, covered)
    }

    /// All of them for a person: `health.path = /up, deploy.drain_timeout = 10m`.
    #[must_use]
    pub fn text(&self) -> String {
        let each =
            self.0.iter().map(|(setting, value)| format!("{} = {}", setting.key(), setting.write(value)));
        each.collect::<Vec<_>>().join(", ")
    }
}

impl Release {
    /// Whether both run the same in the same way.
    #[must_use]
    pub fn is_as(&self, other: &Self) -> bool {
        self.runs(&other.source, &other.spec, (&other.variables, &other.files))
    }

    /// Whether it runs this, in this way, and with these variables and files.
    #[must_use]
    pub fn runs(&self, source: &Source, spec: &Spec, given: (&Variables, &Variables)) -> bool {
        let spec = Spec { commit: self.spec.commit.clone(), ..spec.clone() };
        self.source.is_same(source) && *self.spec == spec && (&self.variables, &self.files) == given
    }

    /// The specification as the file gave it.
    #[must_use]
    pub fn given(&self) -> Spec {
        let mut spec = Spec::clone(&self.spec);
        for (setting, said) in &self.covered.settings {
            setting.put(&mut spec, said.as_ref());
        }
        if !self.covered.canary.is_empty() {
            spec.deploy.canary.clone_from(&self.covered.canary);
            spec.deploy.sticky.clone_from(&self.covered.sticky);
        }
        spec
    }

    /// Where it runs with something else than its file says.
    #[must_use]
    pub fn instead(&self) -> Vec<Instead> {
        let each = self.covered.settings.iter().filter_map(|(setting, said)| {
            let value = setting.of(&self.spec)?;
            let write = |value: &Value| setting.write(value);
            let differs = said.as_ref() != Some(&value);
            differs.then(|| Instead {
                setting: *setting,
                value: write(&value),
                file: said.as_ref().map(write),
            })
        });
        each.collect()
    }
}

/// Somebody changed settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsChanged {
    /// What was set.
    pub set: Settings,
    /// What was taken away.
    pub unset: BTreeSet<Setting>,
    /// Who asked.
    pub by: String,
}

impl SettingsChanged {
    /// What changed, for a person.
    #[must_use]
    pub fn line(&self) -> String {
        let set = Some(self.set.text()).filter(|text| !text.is_empty());
        let unset = self.unset.iter().map(|setting| format!("{} as in temps.toml", setting.key()));
        let all: Vec<_> = set.into_iter().chain(unset).collect();
        format!("Settings for the next deployment changed by {}: {}", self.by, all.join(", "))
    }
}

#[cfg(test)]
mod tests;
