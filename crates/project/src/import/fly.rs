//! Imports `fly.toml`.

use std::path::Path;

use super::draft::{Draft, process_section};
use super::node::Node;
use super::values::{self, join_path};
use crate::invisible::Invisible;

/// The process group of an application without `[processes]`.
const DEFAULT_GROUP: &str = "app";

pub(super) fn parse(contents: &str, directory: &Path) -> Result<Draft, String> {
    let file: serde_json::Value = toml::from_str(contents).map_err(|error| {
        // The parser's own message would quote the line, which may hold a secret.
        let line = 1 + contents
            .bytes()
            .take(error.span().map_or(0, |span| span.start))
            .filter(|b| *b == b'\n')
            .count();
        Invisible::in_toml(contents, &error)
            .map_or_else(|| format!("line {line}: {}", error.message()), |found| found.to_string())
    })?;
    let file = Node::from(file);
    file.check_lengths()?;
    if file.entries().next().is_none() {
        return Err("it is empty".to_owned());
    }
    let mut draft = Draft::default();
    draft.set_project_name(file["app"].text(), directory);
    draft.add_variables(file["env"].items().iter().flat_map(Node::entries));
    import_build(&mut draft, &file["build"]);
    let mut groups: Vec<&str> = file["processes"].entries().map(|(name, _)| name).collect();
    if groups.is_empty() {
        groups.push(DEFAULT_GROUP);
    }
    let services: Vec<&Node> = file["http_service"].items().iter().chain(file["services"].items()).collect();
    let is_http = |service: &Node| std::ptr::eq(service, &file["http_service"]) || has_http_handler(service);
    // If a service names no group, prefer one whose name suggests it.
    groups.sort_by_key(|group| !["web", DEFAULT_GROUP].contains(group));
    let http = services
        .iter()
        .filter(|service| is_http(service))
        .find_map(|service| Some((*service, *groups.iter().find(|group| applies_to(service, group))?)));
    for group in &groups {
        let is_default = *group == DEFAULT_GROUP && !groups.contains(&"web");
        let process = draft.add_process(if is_default { "web" } else { group });
        let section = process_section(&process);
        let http_service = http.filter(|(_, http_group)| http_group == group).map(|(service, _)| service);
        draft.set_http(&process, http_service.is_some());
        import_command(&mut draft, &section, &file, group, directory);
        draft.set_some(&section, "stop_signal", file["kill_signal"].text());
        import_memory(&mut draft, &section, &file, group);
        if let Some(service) = http_service {
            import_http_service(&mut draft, &section, service, &file["checks"]);
        }
        let is_other = |service: &&&Node| {
            applies_to(service, group) && http.is_none_or(|(http, _)| !std::ptr::eq(**service, http))
        };
        for service in services.iter().filter(is_other) {
            import_private_service(&mut draft, &section, service);
        }
    }
    if http.is_none() {
        draft.add_note("No process serves HTTP, because fly.toml publishes no HTTP service. To change that, set `http = true`.");
    }
    import_deploy(&mut draft, &file, directory);
    for mount in file["mounts"].items().iter().chain(file["mount"].items()) {
        if let (Some(name), Some(path)) = (mount["source"].text(), mount["destination"].text()) {
            draft.add_volume(name, path);
            mount["processes"].skip("all processes share the volumes");
        }
    }
    draft.note_merged_volumes();
    draft.protect_volumes(false);
    for entry in file["files"].items() {
        let source =
            entry["local_path"].peek().map(|path| join_path("", path)).filter(|path| values::is_inside(path));
        if let Some(source) = source
            && let Some(target) = entry["guest_path"].text()
        {
            entry["local_path"].mark_used();
            draft.set("files", target, source);
        }
    }
    file["build"]["compose"].skip("import the Compose file itself");
    file["statics"].skip("the application must serve static files itself");
    file["primary_region"].skip("instances are spread over the machines of your cluster");
    draft.notes.extend(file.notes());
    draft.add_note("The secrets shown by `fly secrets list` are not stored in fly.toml. Set them with `temps secrets set`.");
    Ok(draft)
}

/// Returns whether a section is for this process group. It is for all if it names none.
fn applies_to(section: &Node, group: &str) -> bool {
    let groups = section["processes"].items();
    groups.is_empty() || groups.iter().any(|name| name.peek() == Some(group))
}

fn has_http_handler(service: &Node) -> bool {
    let is_http =
        |port: &Node| port["handlers"].all_text().contains(&"http") || port["port"].peek() == Some("80");
    service["ports"].items().iter().any(is_http)
}

fn import_build(draft: &mut Draft, build: &Node) {
    if let Some(image) = build["image"].text() {
        return draft.set("build", "image", image);
    }
    // Fly reads an absolute path as relative to the application.
    draft.set_some(
        "build",
        "dockerfile",
        build["dockerfile"].text().map(|path| path.trim_start_matches('/')),
    );
    draft.set_some("build", "target", build["build-target"].or(&build["build_target"]).text());
    draft.add_build_arguments(&build["args"]);
}

/// Uses a command. Fly splits it into words, and runs no shell.
fn words(node: &Node) -> Option<Vec<String>> {
    match node.peek() {
        Some(_) => node.parse(shlex::split),
        None => Some(node.texts().into_iter().map(str::to_owned).collect()),
    }
    .filter(|words| !words.is_empty())
}

fn import_command(draft: &mut Draft, section: &str, file: &Node, group: &str, directory: &Path) {
    let experimental = &file["experimental"];
    if let Some(program) = words(&experimental["exec"]) {
        return draft.set_invocation(section, Some(&[]), &program, directory);
    }
    let (entrypoint, line) = (words(&experimental["entrypoint"]), &file["processes"][group]);
    let command = words(line).or_else(|| words(&experimental["cmd"])).unwrap_or_default();
    draft.set_invocation(section, entrypoint.as_deref(), &command, directory);
}

fn import_memory(draft: &mut Draft, section: &str, file: &Node, group: &str) {
    let machines = file["vm"].items().iter().filter(|vm| applies_to(vm, group));
    // A section that names the group takes precedence.
    let Some(vm) = machines.min_by_key(|vm| vm["processes"].is_null()) else { return };
    vm["processes"].mark_used();
    // Fly treats a memory size without a unit as MiB.
    let size = |text: &str| {
        values::memory(&if text.parse::<u32>().is_ok() { format!("{text}m") } else { text.to_owned() })
    };
    draft.set_some(section, "memory", vm["memory"].or(&vm["memory_mb"]).parse(size));
}

fn import_http_service(draft: &mut Draft, section: &str, service: &Node, named_checks: &Node) {
    if service["processes"].items().len() == 1 {
        service["processes"].mark_used();
    }
    let port = service["internal_port"].number();
    draft.set_some(section, "port", port);
    draft.set_some(section, "instances", service["min_machines_running"].number().filter(|count| *count > 0));
    service["protocol"].parse(|protocol| (protocol == "tcp").then_some(()));
    let is_standard = |entry: &&Node| matches!(entry["port"].peek(), Some("80" | "443"));
    for entry in service["ports"].items().iter().filter(is_standard).chain([service]) {
        entry["port"].mark_used();
        for handler in entry["handlers"].items() {
            handler.parse(|name| ["http", "tls"].contains(&name).then_some(()));
        }
        if entry["force_https"].flag() == Some(false) && entry["port"].peek() != Some("443") {
            draft.set("routes", "https", "optional");
        }
        draft.set_some("routes", "compress", entry["http_options"]["compress"].flag());
        if entry["http_options"]["h2_backend"].flag() == Some(true) {
            draft.set(section, "protocol", "h2c");
        }
    }
    let mut plain_ports = service["ports"].items().iter().filter(|entry| entry["port"].peek() == Some("80"));
    let plain_port = if service["ports"].is_null() { Some(service) } else { plain_ports.next() };
    if plain_port.is_some_and(|entry| entry["force_https"].is_null()) {
        draft.note_https_redirect();
    }
    let port = port.map(|port| port.to_string());
    let named_checks = named_checks.entries().map(|(_, check)| check);
    let named_checks = named_checks
        .filter(|check| check["type"].peek() == Some("http") && check["port"].peek() == port.as_deref());
    let mut checks =
        service["checks"].items().iter().chain(service["http_checks"].items()).chain(named_checks);
    let Some(check) = checks.next() else { return };
    check.mark_keys_used(&["type", "port"]);
    check["method"].parse(|method| method.eq_ignore_ascii_case("get").then_some(()));
    check["protocol"].parse(|protocol| (protocol == "http").then_some(()));
    draft.set_some("health", "path", check["path"].text());
    draft.set_some("health", "host", check["headers"]["Host"].text());
    for (key, setting) in [("interval", "interval"), ("timeout", "timeout"), ("grace_period", "start_period")]
    {
        draft.set_some("health", setting, check[key].parse(values::milliseconds));
    }
}

/// Imports a service that visitors cannot reach in Temps.
fn import_private_service(draft: &mut Draft, section: &str, service: &Node) {
    service.skip("visitors reach only one HTTP service, and other projects need a link");
    let port = service["internal_port"].number().filter(|_| service["protocol"].peek() != Some("udp"));
    match draft.get(section, "port").and_then(toml::Value::as_integer) {
        None => draft.set_some(section, "port", port),
        Some(main_port) => {
            draft.extend(section, "extra_ports", port.filter(|port| i64::from(*port) != main_port))
        }
    }
}

fn import_deploy(draft: &mut Draft, file: &Node, directory: &Path) {
    let deploy = &file["deploy"];
    if let Some(command) = words(&deploy["release_command"]) {
        draft.set_invocation("release", None, &command, directory);
        if !file["experimental"]["entrypoint"].is_null() {
            draft.add_note("Check `command` in [release]: Fly appended it to `experimental.entrypoint`.");
        }
        draft.set_some("release", "timeout", deploy["release_command_timeout"].parse(values::seconds));
    }
    let strategy = deploy["strategy"].parse(|name| match name {
        "rolling" => Some("rolling"),
        "bluegreen" => Some("blue_green"),
        _ => None,
    });
    draft.set_some("deploy", "strategy", strategy);
    draft.set_some("deploy", "stop_grace", file["kill_timeout"].parse(values::seconds));
}
