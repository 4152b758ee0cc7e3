//! Rewrites the short forms of a service's keys to one long form, and merges files.

use std::collections::{BTreeMap, BTreeSet};

use crate::import::node::{Node, Tag, Value};
use crate::import::placeholder;
use crate::import::values::join_path;

/// Keys whose value a later file replaces, although it is a list.
const REPLACED_LISTS: [&str; 3] = ["command", "entrypoint", "test"];

/// Normalizes a service. `base` is the directory of its file, relative to the application.
pub(super) fn normalize_service(service: &mut Node, base: &str) {
    for (key, node) in service.map_mut().into_iter().flatten() {
        match key.as_str() {
            "environment" | "labels" | "depends_on" | "networks" | "sysctls" => to_map(node, pair),
            "extra_hosts" => to_map(node, host_entry),
            "secrets" | "configs" => to_map(node, file_entry),
            "volumes" => {
                to_map(node, mount_entry);
                for mount in
                    node.children_mut().into_iter().filter(|mount| mount["type"].peek() == Some("bind"))
                {
                    rebase(mount.get_mut("source"), base);
                }
            }
            "env_file" => {
                node.value =
                    Value::List(node.items().iter().map(|item| long_form(item.clone(), "path")).collect());
                node.children_mut().into_iter().for_each(|file| rebase(file.get_mut("path"), base));
            }
            "deploy" => node.get_mut("labels").into_iter().for_each(|labels| to_map(labels, pair)),
            "build" => {
                node.value = long_form(node.clone(), "context").value;
                rebase(node.get_mut("context"), base);
                node.get_mut("args").into_iter().for_each(|args| to_map(args, pair));
            }
            _ => {}
        }
    }
}

/// Makes a path relative to the application instead of `base`.
pub(super) fn rebase(path: Option<&mut Node>, base: &str) {
    if let Some(Node { value: Value::Scalar(path), .. }) = path {
        let relative_path = path.replacen(&placeholder::missing("PWD"), ".", 1);
        *path = join_path(base, &relative_path);
    }
}

/// Turns a list into a map. An item for which `entry` has no key gets its position.
fn to_map(node: &mut Node, entry: fn(&Node) -> Option<(String, Node)>) {
    if let Value::List(items) = &node.value {
        let to_entry = |(index, item): (usize, &Node)| {
            entry(item).unwrap_or_else(|| (format!("[{index}]"), item.clone()))
        };
        node.value = Value::Map(items.iter().enumerate().map(to_entry).collect());
    }
}

fn long_form(node: Node, key: &str) -> Node {
    if node.peek().is_some() { Node::new(Value::Map([(key.to_owned(), node)].into())) } else { node }
}

fn pair(item: &Node) -> Option<(String, Node)> {
    let text = item.peek()?;
    let (name, value) =
        text.split_once('=').map_or((text, Node::default()), |(name, value)| (name, Node::scalar(value)));
    Some((name.trim().to_owned(), value))
}

fn host_entry(item: &Node) -> Option<(String, Node)> {
    let (host, address) = item.peek()?.split_once([':', '='])?;
    Some((host.to_owned(), Node::scalar(address)))
}

fn file_entry(item: &Node) -> Option<(String, Node)> {
    let entry = long_form(item.clone(), "source");
    Some((entry["target"].or(&entry["source"]).peek()?.to_owned(), entry))
}

/// Returns a mount by its target.
fn mount_entry(item: &Node) -> Option<(String, Node)> {
    let mut fields = item.map().cloned().or_else(|| item.peek().map(short_mount))?;
    let target = join_path("/", fields.remove("target")?.peek()?.trim_start_matches('/'));
    fields.entry("type".to_owned()).or_insert_with(|| Node::scalar("volume"));
    let mut mount = Node::new(Value::Map(fields));
    mount.tag = Tag::Override;
    Some((target, mount))
}

/// Parses `[SOURCE:]TARGET[:OPTIONS]`.
fn short_mount(text: &str) -> BTreeMap<String, Node> {
    // The colon of a Windows drive is no separator.
    let start = if text.get(1..3) == Some(":\\") { 2 } else { 0 };
    let Some(colon) = text[start..].find(':').map(|index| start + index) else {
        return [("target".to_owned(), Node::scalar(text))].into();
    };
    let (source, rest) = (&text[..colon], &text[colon + 1..]);
    let (target, options) = rest.split_once(':').unwrap_or((rest, ""));
    let is_path = source.starts_with(['.', '~'])
        || source.contains(['/', '\\'])
        || placeholder::first(source).is_some();
    let options = options.split(',').filter_map(|option| match option {
        "ro" => Some(("read_only", "true")),
        // These concern only the host's file system.
        "" | "rw" | "z" | "Z" | "cached" | "delegated" | "consistent" => None,
        option => Some((option, "true")),
    });
    let fields = [("type", if is_path { "bind" } else { "volume" }), ("source", source), ("target", target)];
    options.chain(fields).map(|(key, value)| (key.to_owned(), Node::scalar(value))).collect()
}

/// Merges the normalized `other` into `base`.
pub(super) fn merge(base: &mut Node, other: Node) {
    match (&mut base.value, other.value) {
        (_, value) if matches!(other.tag, Tag::Reset | Tag::Override) => {
            (base.value, base.tag) = (value, other.tag)
        }
        (Value::Map(map), Value::Map(others)) => {
            for (key, node) in others {
                if REPLACED_LISTS.contains(&key.as_str()) && node.map().is_none() {
                    map.remove(&key);
                }
                merge(map.entry(key).or_default(), node);
            }
        }
        (Value::List(items), Value::List(others)) => {
            let known: BTreeSet<_> = items.iter().map(|item| item.all_text().join("\n")).collect();
            items.extend(others.into_iter().filter(|item| !known.contains(&item.all_text().join("\n"))));
        }
        (Value::Map(_) | Value::List(_), Value::Null) => {}
        (_, value) => (base.value, base.tag) = (value, other.tag),
    }
}

/// Removes the keys with `!reset`, after all files are merged.
pub(super) fn remove_reset(node: &mut Node) {
    if let Some(map) = node.map_mut() {
        map.retain(|_, child| child.tag != Tag::Reset);
    }
    node.children_mut().into_iter().for_each(remove_reset);
}
