//! Imports `healthcheck`.

use super::images;
use super::service::Service;
use crate::import::draft::Draft;
use crate::import::node::Node;
use crate::import::{placeholder, values};

/// The URL that a health check requests.
pub(super) struct CheckUrl {
    pub(super) port: u16,
    path: String,
}

impl CheckUrl {
    pub(super) fn of(service: &Service<'_>) -> Option<Self> {
        let line = service.node["healthcheck"]["test"].all_text().join(" ");
        let hosts = ["localhost", "127.0.0.1", "0.0.0.0", "[::1]"];
        let (before, after) = hosts.into_iter().find_map(|host| line.split_once(host))?;
        let is_client = ["curl", "wget"].iter().any(|client| before.contains(client));
        if before.ends_with("https://") || !before.ends_with("http://") && !is_client {
            return None;
        }
        let rest = after.split([' ', '\n', '\'', '"', '|', ';', ')', '>', '\\']).next()?;
        let (port, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let port = if port.is_empty() { 80 } else { values::port(port.strip_prefix(':')?)? };
        let is_known = placeholder::first(path).is_none() && !path.contains('$');
        is_known.then(|| Self { port, path: if path.is_empty() { "/" } else { path }.to_owned() })
    }
}

/// Returns whether a check only requests one URL, and fails on an error status.
fn is_plain_request(test: &Node) -> bool {
    let line = test.all_text().join(" ");
    let words: Vec<_> = line.split_whitespace().collect();
    let is_neutral = |word: &&&str| match word.strip_prefix('-') {
        Some(option) => {
            !["H", "u", "X", "d", "-header", "-user", "-password", "-http-", "-post", "-data", "-method"]
                .iter()
                .any(|start| option.starts_with(start))
        }
        None => {
            ["CMD", "CMD-SHELL", "curl", "wget", "||", "exit", ">", "2>&1"].contains(word)
                || word.ends_with("/dev/null")
                || word.parse::<u16>().is_ok_and(|number| number > 0)
        }
    };
    let is_fail_option = |word: &&str| {
        word.starts_with("--fail") || word.starts_with('-') && !word.starts_with("--") && word.contains('f')
    };
    // The one other word is the URL.
    words.iter().filter(is_neutral).count() + 1 == words.len()
        && (words.contains(&"wget") || words.iter().any(is_fail_option))
}

fn is_disabled(check: &Node) -> bool {
    let is_disabled = check["disable"].flag() == Some(true) || check["test"].all_text() == ["NONE"];
    if is_disabled {
        check.mark_used();
    }
    is_disabled
}

/// Imports the check of a process without HTTP.
pub(super) fn import_command(draft: &mut Draft, section: &str, service: &Service<'_>) {
    let check = &service.node["healthcheck"];
    if is_disabled(check) {
        return;
    }
    let words: Vec<_> = check["test"].items().iter().filter_map(Node::template).map(str::to_owned).collect();
    let line = match &words[..] {
        [] => return,
        [kind, words @ ..] if kind == "CMD" => draft.command_from_words(words),
        [kind, line] if kind == "CMD-SHELL" => draft.command_from_line(line),
        [kind, words @ ..] if kind == "CMD-SHELL" => {
            draft.command_from_words(&[&["/bin/sh".to_owned(), "-c".to_owned()], words].concat())
        }
        [line] => draft.command_from_line(line),
        _ => return check["test"].skip("a list must start with CMD or CMD-SHELL"),
    };
    draft.set(section, "check", line);
}

/// Imports the check of the process that serves HTTP at `port`.
pub(super) fn import_request(draft: &mut Draft, service: &Service<'_>, port: Option<u16>) {
    let check = &service.node["healthcheck"];
    let url = CheckUrl::of(service).filter(|url| Some(url.port) == port && !is_disabled(check));
    match url.filter(|url| !draft.secrets.is_in_variable("", Some(&url.path))) {
        Some(url) => {
            check["test"].mark_used();
            draft.set("health", "path", url.path);
            if !is_plain_request(&check["test"]) {
                draft.add_note(format!(
                    "Only the URL in the health check of {} was imported: Temps sends a plain GET request, and expects status 200.",
                    service.name
                ));
            }
        }
        None => {
            check["test"]
                .or(&check["disable"])
                .skip("Temps checks an HTTP process by requesting `path` of [health], by default `/`");
            draft.set_some("health", "path", images::health_path(service.image_name));
        }
    }
}

/// Imports the times of a check. All processes of a project share them.
pub(super) fn import_times(draft: &mut Draft, service: &Service<'_>) {
    let check = &service.node["healthcheck"];
    if is_disabled(check) {
        return;
    }
    for key in ["interval", "timeout", "start_period"] {
        set_shared(draft, ("health", key), &check[key], check[key].parse(values::seconds));
    }
    set_shared(draft, ("health", "unhealthy_threshold"), &check["retries"], check["retries"].number());
}

/// Sets Compose's default timeout, which is much longer than that of Temps, if no check has its own.
pub(super) fn set_default_timeout(draft: &mut Draft, services: &[&Service<'_>]) {
    let mut checks = services.iter().map(|service| &service.node["healthcheck"]);
    if checks.any(|check| !check["test"].is_null() && !is_disabled(check)) {
        draft.section("health").entry("timeout").or_insert("30s".into());
    }
}

/// Sets a key that all processes of a project share. The first value counts.
pub(super) fn set_shared(
    draft: &mut Draft,
    (section, key): (&str, &str),
    node: &Node,
    value: Option<impl Into<toml::Value>>,
) {
    let Some(value) = value.map(Into::into) else { return };
    if *draft.section(section).entry(key).or_insert_with(|| value.clone()) != value {
        node.skip("the processes of a project share this setting, and another service has a different value");
    }
}
