//! A serializable view of a resolved `temps.toml`, with all defaults filled in and the values of environment
//! variables redacted.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use temps_core::model::{
    self, BackupRules, JobSpec, Order, ProcessSpec, Protocol, ReleaseCommand, RouteRules, Setting,
    SettingKind, Spec,
};
use temps_core::text::parse::duration::format;

use super::amount::format_memory;
use super::{BuildRules, Builder, PreviewSettings, ProjectFile, PushRules};

/// A resolved `temps.toml`, prepared for display. Serializing this view as TOML yields a valid configuration
/// file.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct FileView(Table);

/// A table that keeps the order of its keys.
#[derive(Debug, Default)]
struct Table(Vec<(String, Item)>);

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Item {
    Value(Value),
    Table(Table),
    Tables(Vec<Table>),
}

impl FileView {
    #[must_use]
    pub fn new(project: &str, file: &ProjectFile) -> Self {
        let spec = &file.spec;
        let schema = spec.schema.map(|schema| {
            table()
                .set("provides", schema.provides)
                .set("requires", format!("{}..{}", schema.min, schema.max))
        });
        let smoke_test = spec
            .smoke_test
            .as_ref()
            .map(|test| table().set("command", &test.command).set("timeout", format(test.timeout)));
        let placement = table()
            .set("spread", &spec.placement.topology_key)
            .unless_empty("require", &spec.placement.required_labels);
        let network =
            table().unless_empty("links", &spec.network.links).unless_empty("allow", &spec.network.allow);
        let variables: BTreeMap<_, _> = spec.variables.keys().map(|name| (name, "***")).collect();
        let view = table()
            .section("project", table().set("name", project))
            .section("build", build(&file.build))
            .section(
                "processes",
                spec.processes.iter().fold(table(), |all, (name, p)| all.section(name, process(p))),
            )
            .section("jobs", spec.jobs.iter().fold(table(), |all, (name, spec)| all.section(name, job(spec))))
            .section("health", settings("health", spec))
            .section("deploy", settings("deploy", spec).section("canary", canary(spec)))
            .section("rollback", settings("rollback", spec))
            .section("schema", schema)
            .section("release", spec.release.as_ref().map(release))
            .section("smoke_test", smoke_test)
            .section("routes", routes(&spec.routes))
            .section("assets", settings("assets", spec).unless_empty("directories", &spec.assets.directories))
            .section("placement", placement)
            .section("network", network)
            .unless_empty("volumes", &spec.volumes)
            .section("storage", table().unless_empty("disposable", &spec.disposable))
            .section("backup", spec.backup.as_ref().map(backup))
            .section("needs", table().unless_empty("ignore", &file.ignored_needs))
            .section("push", (file.push != PushRules::default()).then(|| push(&file.push)))
            .section("preview", (file.preview != PreviewSettings::default()).then(|| preview(&file.preview)))
            .unless_empty("files", &file.files)
            .section("secrets", table().unless_empty("required", &spec.secrets))
            .unless_empty("env", variables)
            .unless_empty("derived_env", &spec.derived_variables);
        Self(view)
    }
}

impl Table {
    /// Adds a value, unless it is `None`.
    fn set(mut self, key: &str, value: impl Serialize) -> Self {
        let value = json!(value);
        self.0.extend((!value.is_null()).then(|| (key.to_owned(), Item::Value(value))));
        self
    }

    /// Adds a value, unless it is false or an empty string, list or table.
    fn unless_empty(self, key: &str, value: impl Serialize) -> Self {
        let empty_values = [json!(false), json!(""), json!([]), json!({})];
        self.set(key, Some(json!(value)).filter(|value| !empty_values.contains(value)))
    }

    /// Adds a section, unless it has no keys.
    fn section(mut self, name: &str, section: impl Into<Option<Table>>) -> Self {
        let section = section.into().filter(|section| !section.0.is_empty());
        self.0.extend(section.map(|section| (name.to_owned(), Item::Table(section))));
        self
    }
}

impl Serialize for Table {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(key, item)| (key, item)))
    }
}

fn table() -> Table {
    Table::default()
}

fn build(rules: &BuildRules) -> Table {
    table()
        .set("image", &rules.image)
        .set("context", &rules.context)
        .set("dockerfile", &rules.dockerfile)
        .set("builder", rules.builder.map(Builder::name))
        .set("timeout", format(rules.timeout))
        .unless_empty("args", &rules.options.args)
        .set("target", &rules.options.target)
        .unless_empty("secrets", &rules.options.secrets)
        .unless_empty("pull", rules.options.pull)
        .unless_empty("rebuild", rules.options.rebuild)
        .set("install", &rules.steps.install)
        .set("command", &rules.steps.command)
        .set("member", &rules.steps.member)
        .set("output", &rules.steps.output)
        .unless_empty("packages", &rules.steps.packages)
        .unless_empty("symlinks", &rules.symlinks)
}

fn process(spec: &ProcessSpec) -> Table {
    let (requests, container) = (&spec.requests, &spec.container);
    let order = match spec.order {
        Order::StartFirst => "start_first",
        Order::StopFirst => "stop_first",
    };
    let tmpfs = container.tmpfs.iter().map(|(path, size)| match size {
        Some(size) => format!("{path}:{}", format_memory(*size)),
        None => path.clone(),
    });
    table()
        .unless_empty("command", &spec.command)
        .set("http", spec.http)
        .set("port", spec.port)
        .unless_empty("extra_ports", &spec.extra_ports)
        .set("instances", spec.instances)
        .set("memory", spec.memory.map(format_memory))
        .set("cpus", spec.cpus.map(to_cores))
        .set("drain_timeout", spec.drain_timeout.map(format))
        .set("stop_signal", &spec.stop_signal)
        .set("concurrency", requests.concurrency)
        .set("queue_timeout", requests.queue_timeout.map(format))
        .set("response_timeout", requests.response_timeout.map(format))
        .set("buffer_uploads", requests.buffer_uploads)
        .unless_empty("replace_first", spec.replace_first)
        .set("order", order)
        .set("protocol", (spec.protocol == Protocol::Http2).then_some("h2c"))
        .set("exclusive", spec.exclusive)
        .set("check", &spec.check)
        .set("entrypoint", &container.entrypoint)
        .unless_empty("keep_entrypoint", container.keep_entrypoint)
        .set("user", &container.user)
        .unless_empty("cap_add", &container.cap_add)
        .unless_empty("cap_drop", &container.cap_drop)
        .set("init", container.init)
        .set("shm", container.shm.map(format_memory))
        .unless_empty("tmpfs", Vec::from_iter(tmpfs))
        .unless_empty("ulimits", &container.ulimits)
        .unless_empty("extra_hosts", &container.extra_hosts)
}

fn job(spec: &JobSpec) -> Table {
    table()
        .set("command", &spec.command)
        .set("schedule", &spec.schedule.expression)
        .set("timezone", &spec.schedule.timezone)
        .set("timeout", format(spec.timeout))
        .set("process", &spec.process)
        .set("memory", spec.memory.map(format_memory))
        .set("cpus", spec.cpus.map(to_cores))
}

fn to_cores(millicores: u32) -> f64 {
    f64::from(millicores) / 1_000.0
}

/// Returns the values of the keys that [`Setting`] defines for `section`.
fn settings(section: &str, spec: &Spec) -> Table {
    let in_section = Setting::ALL.iter().filter(|setting| setting.section_and_name().0 == section);
    in_section.fold(table(), |table, setting| {
        let value = setting.of(spec).map(|value| match (setting.kind(), &value) {
            (SettingKind::Number | SettingKind::Status, model::Value::Number(number)) => json!(number),
            (_, model::Value::Flag(flag)) => json!(flag),
            _ => json!(setting.format(&value)),
        });
        table.set(setting.section_and_name().1, value)
    })
}

fn canary(spec: &Spec) -> Option<Table> {
    let steps = spec
        .deploy
        .canary
        .iter()
        .map(|step| table().set("weight", step.weight).set("hold", format(step.hold)));
    let section = Table(vec![("steps".to_owned(), Item::Tables(steps.collect()))]);
    (!spec.deploy.canary.is_empty()).then(|| section.set("sticky", &spec.deploy.sticky))
}

fn release(release: &ReleaseCommand) -> Table {
    table()
        .set("command", &release.command)
        .set("timeout", format(release.timeout))
        .unless_empty("keep_entrypoint", release.keep_entrypoint)
        .unless_empty("rehearse", release.rehearse)
        .set("max_blocking", release.max_blocking.map(format))
}

fn routes(rules: &RouteRules) -> Table {
    table()
        .set("domains", &rules.domains)
        .set("public", rules.public)
        .set("path_prefix", &rules.path_prefix)
        .set("https", rules.https)
        .set("hsts", rules.hsts)
        .unless_empty("redirect_from", &rules.options.redirect_from)
        .unless_empty("strip_prefix", rules.options.strip_prefix)
        .unless_empty("allow", &rules.options.allow)
        .set("basic_auth", &rules.options.basic_auth)
        .unless_empty("affinity", rules.options.affinity)
        .unless_empty("compress", rules.options.compress)
        .set("pass_authorization", rules.options.pass_authorization)
        .unless_empty("allow_preflight", rules.options.allow_preflight)
        .set("rewrite_redirects", rules.options.rewrite_redirects)
}

fn backup(rules: &BackupRules) -> Table {
    table()
        .set("enabled", rules.enabled)
        .set("to", &rules.to)
        .set("schedule", rules.schedule.as_ref().map(|schedule| &schedule.expression))
        .set("timezone", rules.schedule.as_ref().map(|schedule| &schedule.timezone))
        .set("pause", rules.pause)
        .set("max_pause", format(rules.max_pause))
        .set("keep_last", rules.keep.last)
        .set("keep_daily", rules.keep.daily)
        .set("keep_weekly", rules.keep.weekly)
        .set("keep_monthly", rules.keep.monthly)
}

fn push(rules: &PushRules) -> Table {
    table()
        .unless_empty("paths", &rules.paths)
        .set("allow_missing_files", rules.allow_missing_files)
        .set("branches", &rules.branches)
        .unless_empty("tags", &rules.tags)
}

fn preview(PreviewSettings { branches, rules }: &PreviewSettings) -> Table {
    table()
        .set("branches", branches)
        .set("public", rules.public)
        .set("sleep_after", format(rules.sleep_after))
        .set("remove_after", format(rules.remove_after))
        .set("limit", rules.limit)
        .set("create", &rules.create_command)
        .set("delete", &rules.delete_command)
}
