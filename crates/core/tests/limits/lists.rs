//! Each list that a user can send, with its limit as `docs/reference/limits.md` states it.

use serde_json::{Value, json};
use temps_core::model::{Artifact, Spec};

/// The commands whose lists only nodes write. Their lengths follow from the nodes, instances and volumes in the state. Refs
/// and pull requests are limited where they are read, by the crates `git` and `control`. A build's public variables are
/// some of its environment's variables.
pub(crate) const WRITTEN_BY_NODES: [&str; 19] = [
    "addresses/applied.",
    "addresses/assign.",
    "backups/tried.",
    "certify/issued.",
    "database_store.",
    "deploy.source/build.options.public_variables",
    "liveness.",
    "notify/tried",
    "plan.",
    "problems/",
    "record_refs.",
    "report.",
    "repositories/archive_refs.",
    "repositories/looked.",
    "repositories/set_problems.",
    "volumes/finished.",
    "volumes/pruned.",
    "volumes/found.",
    "volumes/report.",
];

/// A list's path in the schema, its limit, and a function that fills it with a number of valid entries.
pub(crate) type List = (&'static str, usize, fn(usize) -> Value);

pub(crate) const LISTS: &[List] = &[
    ("deploy.spec.processes", 256, |n| processes(n, 1)),
    ("deploy.spec.processes[1].extra_ports", 20, |n| (1..=n).collect()),
    ("deploy.spec.processes[1].container.entrypoint", 100, |n| list(n, "argument#")),
    ("deploy.spec.processes[1].container.cap_add", 2_000, capabilities),
    ("deploy.spec.processes[1].container.cap_drop", 2_000, capabilities),
    ("deploy.spec.processes[1].container.tmpfs", 2_000, |n| map(n, "/tmp/#", Value::Null)),
    ("deploy.spec.processes[1].container.ulimits", 15, |n| known(n, ULIMITS).map(|name| (name, 1)).collect()),
    ("deploy.spec.processes[1].container.extra_hosts", 2_000, |n| map(n, "host#", "10.0.0.1")),
    ("deploy.source/build.options.args", 2_000, |n| map(n, "A#", "value")),
    ("deploy.source/build.options.secrets", 2_000, |n| list(n, "S#")),
    ("deploy.spec.deploy.canary", 20, |n| {
        (1..=n).map(|weight| json!({ "weight": weight, "hold": 1 })).collect()
    }),
    ("deploy.spec.routes.domains", 2_000, |n| list(n, "shop#.example.com")),
    ("deploy.spec.routes.options.redirect_from", 2_000, |n| list(n, "old#.example.com")),
    ("deploy.spec.routes.options.allow", 10_000, |n| {
        (0..n).map(|n| format!("fd00::{:x}:{:x}", n >> 8, n & 255)).collect()
    }),
    ("deploy.spec.commit.ancestors", 16, |n| (0..n).map(|n| format!("{n:012x}")).collect()),
    ("deploy.spec.commit.unchanged_in", 100, |n| (0..n).map(|n| format!("{n:012x}")).collect()),
    ("deploy.spec.origin.derived_arguments", 200, |n| list(n, "D#")),
    ("deploy.turn.after", 49, |n| (1_000..1_000 + n).collect()),
    ("deploy.spec.variables", 2_000, |n| map(n, "V#", "v".repeat(200))),
    ("deploy.spec.derived_variables", 200, |n| map(n, "D#", "${TEMPS_URL}")),
    ("deploy.spec.secrets", 2_000, |n| list(n, "S#")),
    ("deploy.spec.volumes", 2_000, |n| {
        names(n, "data#").map(|name| (name.clone(), format!("/{name}"))).collect()
    }),
    ("deploy.spec.disposable", 2_000, |n| list(n, "/cache/#")),
    ("deploy.spec.files", 2_000, |n| map(n, "/etc/#", "f".repeat(200))),
    ("deploy.spec.placement.require", 2_000, |n| map(n, "label#", "yes")),
    ("deploy.spec.network.links", 50, |n| map(n, "link#", "bank")),
    ("deploy.spec.network.allow", 50, |n| list(n, "project#")),
    ("deploy.spec.assets.directories", 20, |n| map(n, "public#", "/static")),
    ("deploy.spec.jobs", 50, |n| map(n, "job#", job())),
    ("scale.instances", 256, |n| map(n, "p#", 2)),
    ("lifecycle/unscale.processes", 2_000, |n| list(n, "p#")),
    ("set_variables.set", 2_000, |n| map(n, "V#", "v".repeat(200))),
    ("set_variables.remove", 2_000, |n| list(n, "V#")),
    ("set_secrets.set", 2_000, |n| map(n, "S#", json!({ "value": "secret", "form": "variable" }))),
    ("set_secrets.remove", 2_000, |n| list(n, "S#")),
    ("set_secrets.retire", 2_000, |n| list(n, "S#")),
    ("set_secrets.withdraw", 2_000, |n| list(n, "S#")),
    ("create_token.role/Projects", 100, |n| map(n, "project#", "viewer")),
    ("access/add_person.grant/Projects", 100, |n| map(n, "project#", "viewer")),
    ("access/set_person.grant/Projects", 100, |n| map(n, "project#", "viewer")),
    ("database.request/create.changes.extensions", 8, |n| known(n, EXTENSIONS).collect()),
    ("database.request/update.changes.extensions", 8, |n| known(n, EXTENSIONS).collect()),
    ("database.request/create.changes.parameters", 32, unset_parameters),
    ("database.request/update.changes.parameters", 32, unset_parameters),
    ("put_certificate.names", 100, |n| list(n, "shop#.example.com")),
    ("set_acme.acme.dns.zones", 100, |n| list(n, "zone#.test")),
    ("add_channel.receiver/email.to", 100, |n| list(n, "user#@example.com")),
    ("add_channel.projects", 100, |n| list(n, "project#")),
    ("change_channel.receiver/email.to", 100, |n| list(n, "user#@example.com")),
    ("change_channel.projects", 100, |n| list(n, "project#")),
];

const ULIMITS: &str =
    "core cpu data fsize locks memlock msgqueue nice nofile nproc rss rtprio rttime sigpending stack";
const EXTENSIONS: &str = "bloom earthdistance hll hypopg pg_stat_statements postgis rum vector";

/// Returns a valid request whose list at `path` has `count` entries.
pub(crate) fn request(path: &str, count: usize) -> Value {
    let mut request = smallest_request(path);
    fill(&mut request, path, count);
    request
}

pub(crate) fn fill(request: &mut Value, path: &str, count: usize) {
    let (.., entries) = LISTS.iter().find(|list| list.0 == path).unwrap();
    if path.ends_with(".canary") {
        request["deploy"]["spec"]["deploy"]["strategy"] = json!("canary");
    }
    // The names of untagged and internally tagged variants are not keys.
    let keys = path.replace("[1]", ".p0").replace("/Projects", "").replace("/email", "");
    *keys.split(['.', '/']).fold(request, |value, key| &mut value[key]) = entries(count);
}

pub(crate) fn processes(count: usize, instances: usize) -> Value {
    let mut processes =
        map(count, "p#", json!({ "command": "./run", "http": false, "instances": instances }));
    processes["p0"]["http"] = json!(true);
    processes
}

fn smallest_request(path: &str) -> Value {
    let context = Artifact::bundle("a".repeat(64), 1);
    let mut spec = json!(Spec::default());
    spec["processes"] = processes(1, 1);
    spec["routes"]["domains"] = json!(["shop0.example.com"]);
    spec["routes"]["options"] =
        json!({ "redirect_from": [], "allow": [], "strip_prefix": false, "affinity": false });
    spec["network"] = json!({ "links": {}, "allow": [] });
    spec["commit"] =
        json!({ "hash": "a".repeat(40), "subject": "Begin", "author": "Ann", "reference": "main" });
    let command = path.split('.').next().unwrap();
    let mut fields = match command {
        "deploy" => {
            let build = json!({ "context": context, "dockerfile": "Dockerfile", "timeout": 600_000 });
            json!({ "source": { "build": build }, "spec": spec, "supersede": false })
        }
        "set_variables" | "set_secrets" => json!({ "set": {}, "remove": [] }),
        "create_token" => json!({ "name": "ci", "hash": "bb" }),
        "access/add_person" => json!({ "name": "anna", "code": { "hash": "cc", "ttl": 1_000 } }),
        "access/set_person" => json!({ "person": 1 }),
        "database" => {
            let request = path.split(['/', '.']).nth(2).unwrap();
            let fields =
                json!({ "secret": "s".repeat(64), "context": context, "changes": { "extensions": [] } });
            json!({ "name": "db", "request": { request: fields } })
        }
        "put_certificate" => json!({
            "chain": "c", "key": "k", "not_before": 0, "not_after": 9_000_000, "renew_at": 0, "issuer": "i",
            "from": "uploaded",
        }),
        "set_acme" => {
            json!({ "acme": { "directory": "https://ca.test", "dns": { "provider": "p", "secret": "s" } } })
        }
        "add_channel" | "change_channel" => {
            let receiver = json!({
                "type": "email", "host": "mail.test", "port": 25, "security": "tls", "from": "a@b.test", "to": ["c@b.test"],
            });
            json!({
                "name": "mail", "receiver": receiver, "secret": "s", "projects": [], "topics": ["failed"],
                "allow_private": false,
            })
        }
        _ => json!({}),
    };
    if command != "put_certificate" {
        (fields["project"], fields["environment"]) = (json!("shop"), json!("production"));
    }
    command.rsplit('/').fold(fields, |content, name| json!({ name: content }))
}

fn job() -> Value {
    let schedule = json!({ "expression": "0 3 * * *", "timezone": "UTC" });
    json!({ "command": "./job", "schedule": schedule, "timeout": 1_000, "process": "p0" })
}

/// Returns different spellings of one capability.
fn capabilities(count: usize) -> Value {
    (0..count).map(|n| format!("{}CHOWN{}", " ".repeat(n / 50), " ".repeat(n % 50))).collect()
}

fn unset_parameters(count: usize) -> Value {
    let valid = temps_core::databases::parameters::names().collect::<Vec<_>>().join(" ");
    known(count, &valid).map(|name| (name, Value::Null)).collect()
}

/// Returns the only valid names, and then invalid ones.
fn known(count: usize, valid: &str) -> impl Iterator<Item = String> {
    valid.split(' ').map(str::to_owned).chain(names(count, "unknown#")).take(count)
}

pub(crate) fn names(count: usize, pattern: &str) -> impl Iterator<Item = String> {
    (0..count).map(move |n| pattern.replace('#', &n.to_string()))
}

fn list(count: usize, pattern: &str) -> Value {
    names(count, pattern).collect()
}

fn map(count: usize, pattern: &str, value: impl Into<Value>) -> Value {
    let value = value.into();
    names(count, pattern).map(|name| (name, value.clone())).collect()
}
