//! Every key of `temps.toml`, with its type and description. The parser refuses all other keys.

use temps_core::model::{Setting, SettingKind, Strategy};

use super::ValueKind::{
    CommandLine, Cpus, Duration, Flag, LargeNumber, Memory, NamedTables, Number, OneOf, Percent, Status, Table,
    Text, Unsupported, Variable,
};
use super::{Key, ValueKind};
use crate::file::Builder;

pub(super) fn root() -> Vec<Key> {
    vec![
        key("project", Table(vec![key("name", Text, "The project's name. The command line and TEMPS_PROJECT override it.")]), "The project that this directory is deployed to."),
        key("build", Table(build()), "How the image is built."),
        key("processes", NamedTables(process()), "The application's processes, one section each. One process serves HTTP, and the others are workers."),
        key("health", settings("health", []), "The health check that an instance must pass before it gets requests."),
        key("deploy", settings("deploy", [key("canary", Table(canary()), "The steps of the canary strategy.")]), "How a new release replaces the old one."),
        key("rollback", settings("rollback", []), "The conditions for an automatic rollback, and the number of old releases to keep."),
        key("release", Table(release()), "A command that runs once per deployment, such as a migration."),
        key("smoke_test", Table(smoke_test()), "A command that tests a new release before it gets traffic."),
        key("schema", Table(schema()), "The versions of the database schema that this release works with."),
        key("routes", Table(routes()), "Domains, redirects, path prefixes and passwords."),
        key("assets", settings("assets", [key("directories", map(Text), "Asset directories that Temps does not detect by itself, at most 20. Maps each directory to the URL path at which it is served.")]), "Keeps serving the assets of earlier releases, such as scripts with a content hash in their name."),
        key("placement", Table(placement()), "The nodes on which instances run."),
        key("network", Table(network()), "Connections to and from other projects."),
        key("jobs", NamedTables(job()), "Commands that run on a schedule, one section each."),
        key("volumes", map(Text), "Persistent volumes. Maps each volume's name to its mount path in the containers."),
        key("storage", Table(vec![key("disposable", list(Text), "Container paths that hold disposable data. Temps does not warn that a deployment discards these files.")]), "Settings for files that the application writes outside its volumes."),
        key("backup", Table(backup()), "The schedule, destination and retention of volume backups."),
        key("needs", Table(vec![key("ignore", list(Text), "The detected requirements that Temps should not warn about, such as `redis`.")]), "Controls the warnings about requirements that Temps detects in the application, such as a database or a secret key."),
        key("push", Table(push()), "Which branches and tags are deployed, and to which environment."),
        key("preview", Table(preview()), "Previews: temporary environments for branches and pull requests."),
        key("files", map(Text), "Text files to add to containers. Maps each path in the container to a source file in this directory."),
        key("secrets", Table(vec![key("required", list(Text), "A deployment is refused until each of these secrets is set.")]), "The secrets that the application needs."),
        key("env", map(Variable), "Environment variables. `temps env set` overrides them."),
        key("derived_env", map(Text), "Environment variables whose values refer to other variables, with placeholders such as `${TEMPS_URL}`."),
        key("environments", NamedTables(environment()), "Overrides for individual environments, one section each."),
    ]
}

fn build() -> Vec<Key> {
    vec![
        key("image", Text, "A prebuilt image to deploy, such as `mysql:8.4`. If set, nothing is built."),
        key("context", Text, "The directory that is uploaded for the build, relative to this file, such as `../..`. The default is this file's directory."),
        key("dockerfile", Text, "The Dockerfile, relative to the context. The default is `Dockerfile` beside this file."),
        key("builder", OneOf(Builder::variants().into_iter().map(Builder::name).collect()), "How the directory is built. By default, this is detected from its files. `bundle` builds no image, and runs the uploaded files without containers."),
        key("timeout", Duration, "The build timeout."),
        key("args", map(Variable), "Values for the Dockerfile's ARG lines. Anyone who has the image can read them, so do not put secrets here."),
        key("target", Text, "The stage of the Dockerfile to build. The default is the last stage."),
        key("secrets", list(Text), "Secrets and variables that build steps can read, but that are not stored in the image."),
        key("pull", Flag, "Whether each build pulls newer versions of the base images.").with_default(false),
        key("install", Text, "A shell command that replaces the install step of a generated Dockerfile. An empty string removes the step."),
        key("command", Text, "A shell command that replaces the build step of a generated Dockerfile. An empty string removes the step."),
        key("member", Text, "The member of a workspace that a generated Dockerfile builds and serves, as a directory relative to the context, such as `apps/web`."),
        key("output", Text, "The path of the build output in a generated Dockerfile: a static site's directory, or an executable."),
        key("packages", list(Text), "Debian packages to add to a generated Dockerfile."),
        key("symlinks", map(Text), "Symbolic links to create in the image. Maps each link's path to its target."),
    ]
}

fn process() -> Vec<Key> {
    vec![
        key("command", Text, "The command to run. The default is the image's command. Required if the process runs without a container."),
        key("port", Number, "The port on which the process listens in its container. The process can read it from `$PORT`. The default is the image's only exposed port, or else 8080."),
        key("extra_ports", list(Number), "Further ports that other containers can reach."),
        instances(),
        key("http", Flag, "Whether the process serves HTTP. The default is true only for `web`."),
        memory(),
        cpus(),
        key("drain_timeout", Duration, "How long a worker may take to finish its current job after the stop signal. The default is `drain_timeout` in [deploy]."),
        key("order", OneOf(vec!["start_first", "stop_first"]), "Whether a new instance starts before the old one stops."),
        key("protocol", OneOf(vec!["http1", "h2c"]), "Use `h2c` for a process that speaks only HTTP/2, such as a gRPC server.").with_default("http1"),
        key("exclusive", Flag, "If true, two instances never run at the same time, not even during a network partition."),
        key("check", Text, "A health check command for a worker. Exit code 0 means healthy. Without it, a worker is healthy as long as it runs."),
        key("stop_signal", Text, "The signal that asks the process to exit. The default is the image's, or else SIGTERM."),
        key("concurrency", Number, "The maximum number of concurrent requests per instance. The default is 16 for a gunicorn command that Temps generates, and unlimited for other commands."),
        key("queue_timeout", Duration, "How long a request may wait in the queue while all instances are at their `concurrency` limit. After that, it gets a 503 response. The default is 5s."),
        key("response_timeout", Duration, "How long an instance may take to start its response, from 1s to 24h. The drain timeout is raised to at least this value. By default, there is no limit."),
        key("buffer_uploads", Flag, "Whether the edge proxy buffers a request's body before forwarding the request, so that a slow upload does not occupy an instance."),
        key("replace_first", Flag, "Whether a deployment replaces this worker before it replaces the other processes.").with_default(false),
        key("entrypoint", CommandLine, "Replaces the image's ENTRYPOINT. In most cases, `command` alone is enough."),
        keep_entrypoint(),
        key("user", Text, "The user in the container, such as `www-data` or `1000:1000`. The default is the image's."),
        key("cap_add", list(Text), "Linux capabilities to add. Containers get Docker's default set, without `AUDIT_WRITE`, `MKNOD` and `NET_RAW`."),
        key("cap_drop", list(Text), "Linux capabilities to drop."),
        key("init", Flag, "Whether to run a small init process that reaps zombie processes. The default is true, unless the image has its own init process."),
        key("shm", Memory, "The size of /dev/shm. The default is 1G."),
        key("tmpfs", list(Text), "In-memory directories, such as `/tmp:64M`."),
        key("ulimits", map(LargeNumber), "Resource limits, such as `nofile`. By default, `nofile` is at least 65,536, if the container engine's hard limit allows that."),
        key("extra_hosts", map(Text), "Extra entries for /etc/hosts. Maps each host name to its address."),
        privileged_key("privileged"),
        privileged_key("devices"),
        privileged_key("pid"),
        host_port_key("host_port"),
        host_port_key("ports"),
        host_port_key("publish"),
    ]
}

fn canary() -> Vec<Key> {
    vec![
        key("steps", list(Table(canary_step())), "The steps in which the new release's share of requests grows."),
        key("sticky", Text, "The name of a cookie, such as the session cookie. Requests with the same cookie value go to the same release."),
    ]
}

fn canary_step() -> Vec<Key> {
    vec![
        key("weight", Number, "The percentage of requests that go to the new release, from 1 to 99."),
        key("hold", Duration, "How long the step lasts."),
    ]
}

fn release() -> Vec<Key> {
    vec![
        key("command", Text, "Runs in the new image before any instance starts. If it fails, the deployment stops."),
        key("timeout", Duration, "The command's timeout."),
        keep_entrypoint(),
        key("rehearse", Flag, "Whether to try the command on a copy of the database schema first. The deployment stops if the migration would break the live release.").with_default(false),
        key("max_blocking", Duration, "How long the command's locks may block the application's queries in a managed database. After that, Temps terminates the command's database sessions. The default is 2s, and 0s means no limit."),
    ]
}

fn smoke_test() -> Vec<Key> {
    vec![
        key("command", Text, "Runs in the first healthy instance. If it fails, so does the deployment."),
        key("timeout", Duration, "The command's timeout."),
    ]
}

fn schema() -> Vec<Key> {
    vec![
        key("provides", LargeNumber, "The version that the database schema has after the release command has run."),
        key("requires", Text, "The schema versions that this release is compatible with, such as `11..12`. The default is only the version in `provides`."),
    ]
}

fn routes() -> Vec<Key> {
    vec![
        key("domains", list(Text), "The application's domains. Those at the top level belong to production. `*.example.com` matches `a.example.com`, but not `a.b.example.com`."),
        key("public", Flag, "Whether the application has its default address under the cluster's domain. The default is true, except for an application with `allow` under `[network]` that sets none of `domains`, `path_prefix`, `allow` and `basic_auth` here."),
        key("path_prefix", Text, "Only requests whose path is below this prefix are routed to the application."),
        key("https", OneOf(vec!["redirect", "optional"]), "Whether plain HTTP is redirected to HTTPS, or served as well."),
        key("hsts", LargeNumber, "The `max-age` of the Strict-Transport-Security header, in seconds. Browsers use only HTTPS for that long. 0 omits the header.").with_default(0),
        key("redirect_from", list(Text), "Domains that redirect to the first of `domains`."),
        key("strip_prefix", Flag, "Whether `path_prefix` is removed from a request's path before the request is forwarded to the application.").with_default(false),
        key("allow", list(Text), "The addresses and networks of the allowed clients. All others get 403."),
        key("basic_auth", Text, "Turns on HTTP Basic authentication. The value is the name of a variable that holds `user:password`."),
        key("affinity", Flag, "Whether a client's requests go to the same instance (sticky sessions). The default is true only if Temps detects a Socket.IO server."),
        key("compress", Flag, "Whether text is compressed for clients that accept gzip.").with_default(false),
        key("pass_authorization", Flag, "Whether the Authorization header is forwarded to the application when `basic_auth` is set."),
        key("allow_preflight", Flag, "Whether CORS preflight requests are exempt from `basic_auth`.").with_default(false),
        key("rewrite_redirects", Flag, "Whether `path_prefix` is added to the Location header of the application's redirects when `strip_prefix` is set."),
    ]
}

fn placement() -> Vec<Key> {
    vec![
        key("spread", Text, "Spread instances over nodes, or over the values of a node label such as `zone`."),
        key("require", map(Text), "Labels that a node must have."),
    ]
}

fn network() -> Vec<Key> {
    vec![
        key("links", map(Text), "Links to other projects. Maps a host name that the application connects to, such as `db`, to a project."),
        key("allow", list(Text), "The projects that may link to this one."),
    ]
}

fn job() -> Vec<Key> {
    vec![
        key("command", Text, "The command to run. Required."),
        key("schedule", Text, "Five cron fields, such as `30 2 * * *`. Required."),
        timezone(),
        key("timeout", Duration, "A run is stopped after this time."),
        key("process", Text, "The process from which the job inherits its container options and limits. The default is `web`, or else the first by name."),
        memory(),
        cpus(),
    ]
}

fn backup() -> Vec<Key> {
    vec![
        key("enabled", Flag, "Whether scheduled backups run. If false, you can still run `temps volumes backup`."),
        key("to", Text, "The name of a backup destination that was set up with `temps backups`. The default is the destination of the cluster's own backups, or another node if there is none."),
        key("schedule", Text, "Five cron fields, such as `0 * * * *`. The default is nightly."),
        timezone(),
        key("pause", Flag, "Whether the application is paused while a backup's second pass copies the files that changed during the first pass."),
        key("max_pause", Duration, "The maximum time for which a backup may pause the application. A backup that needs longer fails."),
        key("keep_last", Number, "How many of the newest backups are kept."),
        key("keep_daily", Number, "The number of daily backups to keep. The last backup of each day counts."),
        key("keep_weekly", Number, "The number of weekly backups to keep. The last backup of each week counts."),
        key("keep_monthly", Number, "The number of monthly backups to keep. The last backup of each month counts."),
    ]
}

fn push() -> Vec<Key> {
    vec![
        key("branches", map(Text), "Maps each branch pattern to the environment that matching branches are deployed to. `*` matches any characters."),
        key("tags", map(Text), "Maps each tag pattern to the environment that matching tags are deployed to."),
        key("paths", list(Text), "Path patterns. A commit is deployed only if a matching file has changed."),
        key("allow_missing_files", Flag, "Whether a connected repository's commit is deployed even if its submodules or Git LFS files cannot be fetched."),
    ]
}

fn preview() -> Vec<Key> {
    vec![
        key("branches", list(Text), "Patterns of the branches that get a preview. An empty list turns previews off."),
        key("public", Flag, "Whether previews can be visited without a password."),
        key("sleep_after", Duration, "How long a preview may be unused before its instances are stopped. The next visit starts them again. 0s means never."),
        key("remove_after", Duration, "A preview is removed this long after its last deployment, even if it has visitors. 0s means never.").with_default("14d"),
        key("limit", Number, "The maximum number of previews that the project can have at a time."),
        key("create", Text, "A command that runs once, before a preview's first release command."),
        key("delete", Text, "A command that runs once, after a preview's last instance has stopped."),
    ]
}

fn environment() -> Vec<Key> {
    vec![
        key("processes", NamedTables(vec![instances(), memory(), cpus()]), "Overrides `instances`, `memory` and `cpus` of [processes] in this environment."),
        key("routes", Table(routes()), "Overrides [routes] in this environment."),
        key("placement", Table(placement()), "Overrides [placement] in this environment."),
        key("env", map(Variable), "Overrides variables of [env] in this environment."),
    ]
}

fn instances() -> Key {
    key("instances", Number, "The number of instances, up to 1,000. `temps scale` can change it later.")
}

fn memory() -> Key {
    key("memory", Memory, "The memory limit, such as `512M`. Needs containers.")
}

fn cpus() -> Key {
    key("cpus", Cpus, "The CPU limit in cores, such as 0.5. Needs containers.")
}

fn keep_entrypoint() -> Key {
    key("keep_entrypoint", Flag, "Whether `command` is always passed as arguments to the image's entry point, as in `docker run`.").with_default(false)
}

fn timezone() -> Key {
    key("timezone", Text, "The time zone of `schedule`, such as `Europe/Berlin`.")
}

/// Defines a key that is rejected because it would publish a host port. The old and new instances cannot
/// share that port during a deployment.
fn host_port_key(name: &'static str) -> Key {
    let reason = "fixed host ports are not supported: two instances run at once during a deployment, and only one could bind the port";
    let help = "set `port` to the port that the process listens on inside its container, such as `port = 8080`; each node's edge routes requests to it. List further ports for other containers in `extra_ports`";
    key(name, Unsupported(help), reason)
}

/// Defines a key that is rejected because it would give an application control of the host.
fn privileged_key(name: &'static str) -> Key {
    let reason = "this setting would let the application take control of its node";
    let help = "list the specific capability that the application needs in `cap_add`, and allow that capability in the node's configuration";
    key(name, Unsupported(help), reason)
}

/// Returns a table with the keys that [`Setting`] defines for `section`, followed by `extra`.
fn settings<const N: usize>(section: &str, extra: [Key; N]) -> ValueKind {
    let to_key = |setting: &Setting| {
        let kind = match setting.kind() {
            SettingKind::Path | SettingKind::Host => Text,
            SettingKind::Duration | SettingKind::Retention => Duration,
            SettingKind::Number => Number,
            SettingKind::Percent => Percent,
            SettingKind::Status => Status,
            SettingKind::Flag => Flag,
            SettingKind::Strategy => OneOf(Strategy::ALL.map(Strategy::as_str).into()),
        };
        Key { is_setting: true, ..key(setting.section_and_name().1, kind, setting.description()) }
    };
    let in_section = Setting::ALL.iter().filter(|setting| setting.section_and_name().0 == section);
    Table(in_section.map(to_key).chain(extra).collect())
}

fn key(name: &'static str, kind: ValueKind, description: &'static str) -> Key {
    Key { name, kind, description, default: None, is_setting: false }
}

fn list(item: ValueKind) -> ValueKind {
    ValueKind::List(Box::new(item))
}

fn map(value: ValueKind) -> ValueKind {
    ValueKind::Map(Box::new(value))
}
