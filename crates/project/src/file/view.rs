//! A serializable view of a resolved `temps.toml`, with all defaults filled in and the values of environment
//! variables redacted.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use temps_core::model::{
    BuildOptions, CanaryStep, ContainerOptions, Https, JobSpec, NetworkRules, Order, ProcessSpec, Protocol,
    Spec,
};
use temps_core::text::parse::duration::format;

use super::backup::BackupView;
use super::settings::Section;
use super::{PreviewSettings, ProjectFile, PushRules, amount};

/// A resolved `temps.toml`, prepared for display. Serializing this view as TOML yields a valid configuration
/// file.
#[derive(Debug, Serialize)]
pub struct FileView<'a> {
    project: Project<'a>,
    build: Build<'a>,
    processes: BTreeMap<&'a str, Process<'a>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    jobs: BTreeMap<&'a str, Job<'a>>,
    health: Section<'a, ()>,
    deploy: Section<'a, Canary<'a>>,
    rollback: Section<'a, ()>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema: Option<Schema>,
    #[serde(skip_serializing_if = "Option::is_none")]
    release: Option<Release<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    smoke_test: Option<SmokeTest<'a>>,
    routes: Routes<'a>,
    assets: Section<'a, &'a BTreeMap<String, String>>,
    placement: Placement<'a>,
    #[serde(skip_serializing_if = "NetworkRules::is_none")]
    network: &'a NetworkRules,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    volumes: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    storage: Option<Storage<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    backup: Option<BackupView<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    needs: Option<Needs<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    push: Option<Push<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    preview: Option<Preview<'a>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    files: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    secrets: Option<Secrets<'a>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    env: BTreeMap<&'a str, &'static str>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    derived_env: &'a BTreeMap<String, String>,
}

#[derive(Debug, Serialize)]
struct Project<'a> {
    name: &'a str,
}

#[derive(Debug, Serialize)]
struct Build<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    image: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dockerfile: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    builder: Option<&'static str>,
    timeout: String,
    #[serde(flatten)]
    options: &'a BuildOptions,
    #[serde(flatten)]
    steps: &'a super::BuildSteps,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    symlinks: &'a BTreeMap<String, String>,
}

#[derive(Debug, Serialize)]
struct Process<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    command: &'a str,
    http: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    port: Option<u16>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    extra_ports: Vec<u16>,
    instances: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    memory: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cpus: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    drain_timeout: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stop_signal: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    concurrency: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    queue_timeout: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_timeout: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    buffer_uploads: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replace_first: Option<bool>,
    order: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    protocol: Option<&'static str>,
    exclusive: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    check: Option<&'a str>,
    #[serde(flatten)]
    container: Container<'a>,
}

#[derive(Debug, Serialize)]
struct Job<'a> {
    command: &'a str,
    schedule: &'a str,
    timezone: &'a str,
    timeout: String,
    process: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    memory: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cpus: Option<f64>,
}

#[derive(Debug, Serialize)]
struct Container<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    entrypoint: Option<&'a [String]>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    keep_entrypoint: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<&'a str>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    cap_add: &'a BTreeSet<String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    cap_drop: &'a BTreeSet<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    init: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shm: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tmpfs: Vec<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    ulimits: &'a BTreeMap<String, u64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    extra_hosts: &'a BTreeMap<String, String>,
}

#[derive(Debug, Serialize)]
struct Preview<'a> {
    branches: &'a [String],
    public: bool,
    sleep_after: String,
    remove_after: String,
    limit: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    create: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delete: Option<&'a str>,
}

#[derive(Debug, Serialize)]
struct Canary<'a> {
    steps: Vec<Step>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sticky: Option<&'a str>,
}

#[derive(Debug, Serialize)]
struct Step {
    weight: u32,
    hold: String,
}

#[derive(Debug, Serialize)]
struct Schema {
    provides: u64,
    requires: String,
}

#[derive(Debug, Serialize)]
struct Release<'a> {
    command: &'a str,
    timeout: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    keep_entrypoint: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    rehearse: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_blocking: Option<String>,
}

#[derive(Debug, Serialize)]
struct SmokeTest<'a> {
    command: &'a str,
    timeout: String,
}

#[derive(Debug, Serialize)]
struct Push<'a> {
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    paths: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    allow_missing_files: Option<bool>,
    branches: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tags: &'a BTreeMap<String, String>,
}

#[derive(Debug, Serialize)]
struct Storage<'a> {
    disposable: &'a BTreeSet<String>,
}

#[derive(Debug, Serialize)]
struct Needs<'a> {
    ignore: &'a BTreeSet<String>,
}

#[derive(Debug, Serialize)]
struct Secrets<'a> {
    required: &'a BTreeSet<String>,
}

#[derive(Debug, Serialize)]
struct Routes<'a> {
    domains: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    public: Option<bool>,
    path_prefix: &'a str,
    https: Https,
    #[serde(skip_serializing_if = "Option::is_none")]
    hsts: Option<u64>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    redirect_from: &'a [String],
    #[serde(skip_serializing_if = "is_false")]
    strip_prefix: bool,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    allow: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    basic_auth: Option<&'a str>,
    #[serde(skip_serializing_if = "is_false")]
    affinity: bool,
    #[serde(skip_serializing_if = "is_false")]
    compress: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pass_authorization: Option<bool>,
    #[serde(skip_serializing_if = "is_false")]
    allow_preflight: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    rewrite_redirects: Option<bool>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_false(flag: &bool) -> bool {
    !flag
}

#[derive(Debug, Serialize)]
struct Placement<'a> {
    spread: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    require: &'a BTreeMap<String, String>,
}

impl<'a> FileView<'a> {
    #[must_use]
    pub fn new(project: &'a str, file: &'a ProjectFile) -> Self {
        let ProjectFile { build, spec, push, preview, files, .. } = file;
        Self {
            project: Project { name: project },
            build: Build {
                image: build.image.as_deref(),
                context: build.context.as_deref(),
                dockerfile: build.dockerfile.as_deref(),
                builder: build.builder.map(super::Builder::name),
                timeout: format(build.timeout),
                options: &build.options,
                steps: &build.steps,
                symlinks: &build.symlinks,
            },
            processes: spec.processes.iter().map(|(name, p)| (name.as_str(), process_view(p))).collect(),
            jobs: spec.jobs.iter().map(|(name, job)| (name.as_str(), job_view(job))).collect(),
            health: Section { name: "health", spec, nested_table: None },
            deploy: Section { name: "deploy", spec, nested_table: canary_view(spec) },
            rollback: Section { name: "rollback", spec, nested_table: None },
            schema: spec.schema.map(|schema| Schema {
                provides: schema.provides,
                requires: format!("{}..{}", schema.min, schema.max),
            }),
            release: spec.release.as_ref().map(|release| Release {
                command: &release.command,
                timeout: format(release.timeout),
                keep_entrypoint: release.keep_entrypoint,
                rehearse: release.rehearse,
                max_blocking: release.max_blocking.map(format),
            }),
            smoke_test: spec
                .smoke_test
                .as_ref()
                .map(|test| SmokeTest { command: &test.command, timeout: format(test.timeout) }),
            routes: Routes {
                domains: &spec.routes.domains,
                public: spec.routes.public,
                path_prefix: &spec.routes.path_prefix,
                https: spec.routes.https,
                hsts: spec.routes.hsts,
                redirect_from: &spec.routes.options.redirect_from,
                strip_prefix: spec.routes.options.strip_prefix,
                allow: &spec.routes.options.allow,
                basic_auth: spec.routes.options.basic_auth.as_deref(),
                affinity: spec.routes.options.affinity,
                compress: spec.routes.options.compress,
                pass_authorization: spec.routes.options.pass_authorization,
                allow_preflight: spec.routes.options.allow_preflight,
                rewrite_redirects: spec.routes.options.rewrite_redirects,
            },
            assets: Section {
                name: "assets",
                spec,
                nested_table: Some(("directories", &spec.assets.directories))
                    .filter(|(_, directories)| !directories.is_empty()),
            },
            placement: Placement {
                spread: &spec.placement.topology_key,
                require: &spec.placement.required_labels,
            },
            network: &spec.network,
            volumes: &spec.volumes,
            storage: (!spec.disposable.is_empty()).then_some(Storage { disposable: &spec.disposable }),
            backup: spec.backup.as_ref().map(BackupView::new),
            needs: (!file.ignored_needs.is_empty()).then_some(Needs { ignore: &file.ignored_needs }),
            push: (*push != PushRules::default()).then_some(Push {
                paths: &push.paths,
                allow_missing_files: push.allow_missing_files,
                branches: &push.branches,
                tags: &push.tags,
            }),
            preview: (*preview != PreviewSettings::default()).then(|| Preview {
                branches: &preview.branches,
                public: preview.rules.public,
                sleep_after: format(preview.rules.sleep_after),
                remove_after: format(preview.rules.remove_after),
                limit: preview.rules.limit,
                create: preview.rules.create_command.as_deref(),
                delete: preview.rules.delete_command.as_deref(),
            }),
            files,
            secrets: (!spec.secrets.is_empty()).then_some(Secrets { required: &spec.secrets }),
            derived_env: &spec.derived_variables,
            env: spec.variables.keys().map(|name| (name.as_str(), "***")).collect(),
        }
    }
}

fn canary_view(spec: &Spec) -> Option<(&'static str, Canary<'_>)> {
    let step = |step: &CanaryStep| Step { weight: step.weight, hold: format(step.hold) };
    let steps: Vec<_> = spec.deploy.canary.iter().map(step).collect();
    (!steps.is_empty()).then_some(("canary", Canary { steps, sticky: spec.deploy.sticky.as_deref() }))
}

fn process_view(p: &ProcessSpec) -> Process<'_> {
    Process {
        command: &p.command,
        http: p.http,
        port: p.port,
        extra_ports: p.extra_ports.iter().copied().collect(),
        instances: p.instances,
        memory: p.memory.map(amount::format_memory),
        cpus: p.cpus.map(to_cores),
        drain_timeout: p.drain_timeout.map(format),
        stop_signal: p.stop_signal.as_deref(),
        concurrency: p.requests.concurrency,
        queue_timeout: p.requests.queue_timeout.map(format),
        response_timeout: p.requests.response_timeout.map(format),
        buffer_uploads: p.requests.buffer_uploads,
        replace_first: p.replace_first.then_some(true),
        order: match p.order {
            Order::StartFirst => "start_first",
            Order::StopFirst => "stop_first",
        },
        protocol: (p.protocol == Protocol::Http2).then_some("h2c"),
        exclusive: p.exclusive,
        check: p.check.as_deref(),
        container: container_view(&p.container),
    }
}

fn job_view(job: &JobSpec) -> Job<'_> {
    Job {
        command: &job.command,
        schedule: &job.schedule.expression,
        timezone: &job.schedule.timezone,
        timeout: format(job.timeout),
        process: &job.process,
        memory: job.memory.map(amount::format_memory),
        cpus: job.cpus.map(to_cores),
    }
}

fn to_cores(millicores: u32) -> f64 {
    f64::from(millicores) / 1_000.0
}

fn container_view(options: &ContainerOptions) -> Container<'_> {
    let format_tmpfs = |(path, size): (&String, &Option<u64>)| match size {
        Some(size) => format!("{path}:{}", amount::format_memory(*size)),
        None => path.clone(),
    };
    Container {
        entrypoint: options.entrypoint.as_deref(),
        keep_entrypoint: options.keep_entrypoint,
        user: options.user.as_deref(),
        cap_add: &options.cap_add,
        cap_drop: &options.cap_drop,
        init: options.init,
        shm: options.shm.map(amount::format_memory),
        tmpfs: options.tmpfs.iter().map(format_tmpfs).collect(),
        ulimits: &options.ulimits,
        extra_hosts: &options.extra_hosts,
    }
}
