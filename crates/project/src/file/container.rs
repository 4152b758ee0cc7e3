//! Reads the container options of `[processes.NAME]`, the build options of `[build]`, and `[files]`.

use std::collections::BTreeMap;

use temps_core::containers;
use temps_core::model::{BuildOptions, ContainerOptions, InjectedFiles, Redacted};

use super::amount;
use super::entry::Entry;
use crate::{Directory, text_file};

pub(super) fn parse_options(process: Entry<'_>) -> ContainerOptions {
    let options = ContainerOptions {
        entrypoint: process.get("entrypoint").and_then(parse_entrypoint),
        keep_entrypoint: process.at("keep_entrypoint").is_on(),
        user: process.at("user").read(),
        cap_add: process.at("cap_add").items().map(parse_capability).collect(),
        cap_drop: process.at("cap_drop").items().map(parse_capability).collect(),
        init: process.at("init").read(),
        shm: process.at("shm").memory(),
        tmpfs: process.at("tmpfs").items().map(parse_tmpfs).collect(),
        ulimits: process.at("ulimits").read().unwrap_or_default(),
        extra_hosts: process.at("extra_hosts").to_map(),
    };
    if let Err((key, reason)) = containers::check(&options) {
        let entry = process.at(key);
        // Point at an item of a list, so that an import drops only that item.
        let item = match key {
            "tmpfs" => entry.items().next(),
            "cap_add" | "cap_drop" => {
                entry.items().find(|name| containers::parse_capability(name.text()).is_err())
            }
            _ => None,
        };
        item.unwrap_or(entry).report(format!("{key}: {reason}"));
    }
    options
}

/// Reads a list of arguments, or a line that is split by the shell's rules.
fn parse_entrypoint(entry: Entry<'_>) -> Option<Vec<String>> {
    let Some(line) = entry.value()?.as_str() else { return entry.read() };
    let words = shlex::split(line);
    if words.is_none() {
        entry.report("the entry point has an unclosed quote");
    }
    words
}

fn parse_capability(entry: Entry<'_>) -> String {
    match entry.text() {
        "ALL" | "all" => "ALL".to_owned(),
        word => containers::parse_capability(word).unwrap_or_else(|reason| {
            entry.report(reason);
            word.to_owned()
        }),
    }
}

fn parse_tmpfs(entry: Entry<'_>) -> (String, Option<u64>) {
    let (path, size) = entry.text().split_once(':').unwrap_or((entry.text(), ""));
    let size = (!size.is_empty()).then(|| amount::parse_size(size.trim_start_matches("size=")));
    (
        path.trim_end_matches('/').to_owned(),
        size.and_then(|size| size.map_err(|reason| entry.report(reason)).ok()),
    )
}

pub(super) fn parse_build_options(build: Entry<'_>) -> BuildOptions {
    let args = build.at("args");
    let options = BuildOptions {
        args: args.to_map(),
        target: build.at("target").read(),
        secrets: build.at("secrets").read().unwrap_or_default(),
        pull: build.at("pull").is_on(),
        ..BuildOptions::default()
    };
    if let Err(reason) = containers::check_build(&options) {
        args.names().next().unwrap_or(args).report(reason);
    }
    options
}

/// Reads `[files]`, which maps container paths to files in the project directory.
pub(super) fn parse_files(section: Entry<'_>) -> BTreeMap<String, String> {
    for (path, source) in section.entries() {
        if !containers::is_container_path(path.text()) {
            let help = "use an entry such as \"/etc/nginx/nginx.conf\" = \"nginx.conf\"";
            path.report_with_help(format!("\"{}\" is not an absolute file path", path.text()), help);
        }
        if source.text().split('/').any(|part| matches!(part, "" | "..")) {
            source.report("the source must be a file inside the project directory, without `..`");
        }
    }
    section.to_map()
}

/// Reads the files that `[files]` lists, relative to the directory containing `temps.toml`.
///
/// # Errors
/// A user-facing message that names the file and the reason.
pub fn read_files(directory: &Directory, files: &BTreeMap<String, String>) -> Result<InjectedFiles, String> {
    let mut contents = InjectedFiles::new();
    for (path, source) in files {
        // With UTF-16 and Windows line endings, a file can be up to four times the size of its decoded text.
        let content = text_file::read_from_dir(directory, source, 4 * containers::MAX_FILES_BYTES as u64);
        let content =
            content.map_err(|reason| format!("{source} (listed in [files] of temps.toml): {reason}"))?;
        contents.insert(path.clone(), Redacted(content));
        containers::check_files(&contents).map_err(|reason| format!("[files] of temps.toml: {reason}"))?;
    }
    Ok(contents)
}
