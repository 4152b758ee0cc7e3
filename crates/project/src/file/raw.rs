//! The contents of `temps.toml` as deserialized, before defaults and overrides are applied.

use std::collections::BTreeMap;

use serde::Deserialize;
use temps_core::text::parse;
use toml::Spanned;

use super::amount;

pub(super) type OptionalText = Option<Spanned<String>>;
pub(super) type OptionalNumber = Option<Spanned<u32>>;
pub(super) type OptionalDuration = Option<Spanned<DurationMillis>>;
pub(super) type OptionalBool = Option<Spanned<bool>>;
pub(super) type OptionalList = Option<Vec<Spanned<String>>>;

/// The contents of `temps.toml`, except for the keys that the [`settings`](super::settings) module reads.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct RawFile {
    pub(super) project: Project,
    pub(super) build: Build,
    pub(super) processes: BTreeMap<Spanned<String>, Process>,
    pub(super) jobs: BTreeMap<Spanned<String>, Job>,
    pub(super) backup: Option<Backup>,
    pub(super) deploy: Deploy,
    pub(super) release: Option<Spanned<Release>>,
    pub(super) schema: Option<Spanned<Schema>>,
    pub(super) routes: Routes,
    pub(super) assets: Assets,
    pub(super) placement: Placement,
    pub(super) network: Network,
    pub(super) volumes: StringMap,
    pub(super) storage: Storage,
    pub(super) secrets: Secrets,
    pub(super) needs: Needs,
    pub(super) push: Push,
    pub(super) preview: Preview,
    pub(super) files: StringMap,
    pub(super) env: Variables,
    pub(super) derived_env: StringMap,
    pub(super) smoke_test: Option<Spanned<SmokeTest>>,
    pub(super) environments: BTreeMap<Spanned<String>, Environment>,
}

pub(super) type Variables = BTreeMap<Spanned<String>, Spanned<Value>>;
pub(super) type StringMap = BTreeMap<Spanned<String>, Spanned<String>>;

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Project {
    pub(super) name: OptionalText,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Process {
    pub(super) command: OptionalText,
    pub(super) port: Option<Spanned<u32>>,
    pub(super) extra_ports: Option<Spanned<Vec<Spanned<u32>>>>,
    pub(super) instances: OptionalNumber,
    pub(super) http: Option<bool>,
    pub(super) memory: Option<Spanned<Memory>>,
    pub(super) cpus: Option<Spanned<Cpus>>,
    pub(super) drain_timeout: OptionalDuration,
    pub(super) stop_signal: OptionalText,
    pub(super) concurrency: OptionalNumber,
    pub(super) queue_timeout: OptionalDuration,
    pub(super) response_timeout: OptionalDuration,
    pub(super) buffer_uploads: OptionalBool,
    pub(super) replace_first: OptionalBool,
    pub(super) order: OptionalText,
    pub(super) exclusive: OptionalBool,
    pub(super) check: OptionalText,
    pub(super) protocol: OptionalText,
    pub(super) entrypoint: Option<Spanned<CommandLine>>,
    pub(super) keep_entrypoint: bool,
    pub(super) user: OptionalText,
    pub(super) cap_add: OptionalList,
    pub(super) cap_drop: OptionalList,
    pub(super) init: OptionalBool,
    pub(super) shm: Option<Spanned<Memory>>,
    pub(super) tmpfs: OptionalList,
    pub(super) ulimits: Option<BTreeMap<String, u64>>,
    pub(super) extra_hosts: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Backup {
    pub(super) enabled: Option<bool>,
    pub(super) to: OptionalText,
    pub(super) schedule: OptionalText,
    pub(super) timezone: OptionalText,
    pub(super) pause: Option<bool>,
    pub(super) max_pause: OptionalDuration,
    pub(super) keep_last: OptionalNumber,
    pub(super) keep_daily: OptionalNumber,
    pub(super) keep_weekly: OptionalNumber,
    pub(super) keep_monthly: OptionalNumber,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Job {
    pub(super) command: OptionalText,
    pub(super) schedule: OptionalText,
    pub(super) timezone: OptionalText,
    pub(super) timeout: OptionalDuration,
    pub(super) process: OptionalText,
    pub(super) memory: Option<Memory>,
    pub(super) cpus: Option<Cpus>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Build {
    pub(super) context: OptionalText,
    pub(super) dockerfile: OptionalText,
    pub(super) builder: OptionalText,
    pub(super) timeout: OptionalDuration,
    pub(super) args: Option<Variables>,
    pub(super) target: OptionalText,
    pub(super) secrets: OptionalList,
    pub(super) pull: OptionalBool,
    pub(super) image: OptionalText,
    pub(super) install: OptionalText,
    pub(super) command: OptionalText,
    pub(super) member: OptionalText,
    pub(super) output: OptionalText,
    pub(super) packages: OptionalList,
    pub(super) symlinks: StringMap,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Release {
    pub(super) command: OptionalText,
    pub(super) keep_entrypoint: bool,
    pub(super) timeout: OptionalDuration,
    pub(super) rehearse: bool,
    pub(super) max_blocking: OptionalDuration,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct SmokeTest {
    pub(super) command: OptionalText,
    pub(super) timeout: OptionalDuration,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Placement {
    pub(super) spread: OptionalText,
    pub(super) require: Option<StringMap>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Network {
    pub(super) links: StringMap,
    pub(super) allow: Vec<Spanned<String>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Assets {
    pub(super) directories: StringMap,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Deploy {
    pub(super) canary: Option<Spanned<Canary>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Canary {
    pub(super) steps: Option<Spanned<Vec<Spanned<CanaryStep>>>>,
    pub(super) sticky: OptionalText,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct CanaryStep {
    pub(super) weight: OptionalNumber,
    pub(super) hold: OptionalDuration,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Schema {
    pub(super) provides: Option<Spanned<u64>>,
    pub(super) requires: OptionalText,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Push {
    pub(super) branches: Option<StringMap>,
    pub(super) tags: Option<StringMap>,
    pub(super) paths: Option<Vec<Spanned<String>>>,
    pub(super) allow_missing_files: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Preview {
    pub(super) branches: OptionalList,
    pub(super) public: OptionalBool,
    pub(super) sleep_after: OptionalDuration,
    pub(super) remove_after: OptionalDuration,
    pub(super) limit: OptionalNumber,
    pub(super) create: OptionalText,
    pub(super) delete: OptionalText,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Storage {
    pub(super) disposable: OptionalList,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Needs {
    pub(super) ignore: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Secrets {
    pub(super) required: Option<Vec<Spanned<String>>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Routes {
    pub(super) domains: Option<Vec<Spanned<String>>>,
    pub(super) path_prefix: OptionalText,
    pub(super) https: OptionalText,
    pub(super) hsts: Option<Spanned<u64>>,
    pub(super) redirect_from: Option<Vec<Spanned<String>>>,
    pub(super) strip_prefix: OptionalBool,
    pub(super) allow: Option<Vec<Spanned<String>>>,
    pub(super) basic_auth: OptionalText,
    pub(super) affinity: OptionalBool,
    pub(super) compress: OptionalBool,
    pub(super) pass_authorization: Option<bool>,
    pub(super) allow_preflight: Option<bool>,
    pub(super) rewrite_redirects: Option<bool>,
    pub(super) public: OptionalBool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Environment {
    pub(super) processes: BTreeMap<Spanned<String>, ProcessOverrides>,
    pub(super) routes: Routes,
    pub(super) placement: Placement,
    pub(super) env: Variables,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct ProcessOverrides {
    pub(super) instances: OptionalNumber,
    pub(super) memory: Option<Spanned<Memory>>,
    pub(super) cpus: Option<Spanned<Cpus>>,
}

/// A parsed duration, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct DurationMillis(pub(super) u64);

impl<'de> Deserialize<'de> for DurationMillis {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl serde::de::Visitor<'_> for Visitor {
            type Value = DurationMillis;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a duration such as \"30s\"")
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<DurationMillis, E> {
                parse::duration::parse(text).map(DurationMillis).map_err(E::custom)
            }

            fn visit_i64<E: serde::de::Error>(self, n: i64) -> Result<DurationMillis, E> {
                self.visit_str(&n.to_string())
            }
        }
        deserializer.deserialize_any(Visitor)
    }
}

/// A parsed memory limit, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Memory(pub(super) u64);

impl<'de> Deserialize<'de> for Memory {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl serde::de::Visitor<'_> for Visitor {
            type Value = Memory;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("an amount of memory such as \"512M\"")
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Memory, E> {
                amount::parse_memory(text).map(Memory).map_err(E::custom)
            }

            fn visit_i64<E: serde::de::Error>(self, n: i64) -> Result<Memory, E> {
                self.visit_str(&n.to_string())
            }
        }
        deserializer.deserialize_any(Visitor)
    }
}

/// A parsed CPU limit, in millicores. `0.5` and `"0.5"` are equivalent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cpus(pub(super) u32);

impl<'de> Deserialize<'de> for Cpus {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl serde::de::Visitor<'_> for Visitor {
            type Value = Cpus;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a number of cores such as 0.5")
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Cpus, E> {
                amount::parse_cpus(text).map(Cpus).map_err(E::custom)
            }

            fn visit_i64<E: serde::de::Error>(self, n: i64) -> Result<Cpus, E> {
                self.visit_str(&n.to_string())
            }

            fn visit_f64<E: serde::de::Error>(self, n: f64) -> Result<Cpus, E> {
                // `to_string` gives the shortest decimal form of the float, which matches the text in the
                // file.
                self.visit_str(&n.to_string())
            }
        }
        deserializer.deserialize_any(Visitor)
    }
}

/// The value of an environment variable. `Debug` redacts the value, because it may be a secret.
#[derive(Clone)]
pub(super) struct Value(pub(super) String);

impl std::fmt::Debug for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl serde::de::Visitor<'_> for Visitor {
            type Value = Value;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a quoted string")
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Value, E> {
                Ok(Value(text.to_owned()))
            }

            fn visit_i64<E: serde::de::Error>(self, _: i64) -> Result<Value, E> {
                Err(E::custom("a variable's value must be a string; put it in quotes"))
            }

            fn visit_f64<E: serde::de::Error>(self, _: f64) -> Result<Value, E> {
                self.visit_i64(0)
            }

            fn visit_bool<E: serde::de::Error>(self, _: bool) -> Result<Value, E> {
                self.visit_i64(0)
            }
        }
        deserializer.deserialize_any(Visitor)
    }
}

/// A command, given as a single string or as a list of arguments.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum CommandLine {
    /// A command line, split using shell rules.
    Line(String),
    Args(Vec<String>),
}
