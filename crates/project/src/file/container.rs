//! Reads the container options of `[processes.NAME]`, the build options of `[build]`, and `[files]`.

use std::collections::BTreeMap;

use temps_core::containers;
use temps_core::model::{BuildOptions, ContainerOptions, InjectedFiles, Redacted};
use toml::Spanned;

use super::raw::CommandLine;
use super::validate::Problems;
use super::{amount, raw};
use crate::{Directory, text_file};

pub(super) fn parse_options(raw: &raw::Process, problems: &mut Problems) -> ContainerOptions {
    let entrypoint = raw.entrypoint.as_ref().map(|value| match value.get_ref() {
        CommandLine::Line(line) => shlex::split(line).unwrap_or_else(|| {
            problems.report(value.span(), "the entry point has an unclosed quote");
            Vec::new()
        }),
        CommandLine::Args(words) => words.clone(),
    });
    let mut parse_capabilities = |value: &raw::OptionalList| {
        let parse_capability = |name: &Spanned<String>| match name.get_ref().as_str() {
            "ALL" | "all" => "ALL".to_owned(),
            word => containers::parse_capability(word).unwrap_or_else(|reason| {
                problems.report(name.span(), reason);
                word.to_owned()
            }),
        };
        value.iter().flatten().map(parse_capability).collect()
    };
    let (cap_add, cap_drop) = (parse_capabilities(&raw.cap_add), parse_capabilities(&raw.cap_drop));
    let tmpfs = raw.tmpfs.iter().flatten().map(|value| {
        let (path, size) = value.get_ref().split_once(':').unwrap_or((value.get_ref(), ""));
        let size = (!size.is_empty()).then(|| amount::parse_size(size.trim_start_matches("size=")));
        let size = size.transpose().unwrap_or_else(|reason| {
            problems.report(value.span(), reason.to_string());
            None
        });
        (path.trim_end_matches('/').to_owned(), size)
    });
    let options = ContainerOptions {
        entrypoint,
        keep_entrypoint: raw.keep_entrypoint,
        user: raw.user.as_ref().map(|user| user.get_ref().clone()),
        cap_add,
        cap_drop,
        init: raw.init.as_ref().map(|init| *init.get_ref()),
        shm: raw.shm.as_ref().map(|shm| shm.get_ref().0),
        tmpfs: tmpfs.collect(),
        ulimits: raw.ulimits.iter().flatten().map(|(name, n)| (name.clone(), *n)).collect(),
        extra_hosts: raw.extra_hosts.iter().flatten().map(clone_host_entry).collect(),
    };
    if let Err((key, reason)) = containers::check(&options) {
        let spans_by_key = [
            ("entrypoint", raw.entrypoint.as_ref().map(Spanned::span)),
            ("user", raw.user.as_ref().map(Spanned::span)),
            ("shm", raw.shm.as_ref().map(Spanned::span)),
            ("tmpfs", raw.tmpfs.iter().flatten().next().map(Spanned::span)),
        ];
        let span = spans_by_key.into_iter().find(|(name, _)| *name == key).and_then(|(_, span)| span);
        problems.0.push(super::problem::Problem::new(span, format!("{key}: {reason}")));
    }
    options
}

fn clone_host_entry((host, address): (&String, &String)) -> (String, String) {
    (host.clone(), address.clone())
}

pub(super) fn parse_build_options(raw: &raw::Build, problems: &mut Problems) -> BuildOptions {
    let args =
        raw.args.iter().flatten().map(|(name, value)| (name.get_ref().clone(), value.get_ref().0.clone()));
    let options = BuildOptions {
        args: args.collect(),
        target: raw.target.as_ref().map(|target| target.get_ref().clone()),
        secrets: raw.secrets.iter().flatten().map(|name| name.get_ref().clone()).collect(),
        pull: raw.pull.as_ref().is_some_and(|pull| *pull.get_ref()),
        ..BuildOptions::default()
    };
    if let Err(reason) = containers::check_build(&options) {
        let first_arg_span = raw.args.iter().flatten().next().map(|(name, _)| name.span());
        problems.0.push(super::problem::Problem::new(first_arg_span, reason));
    }
    options
}

/// Reads `[files]`, which maps container paths to files in the project directory.
pub(super) fn parse_files(raw: &raw::StringMap, problems: &mut Problems) -> BTreeMap<String, String> {
    let mut mounts = BTreeMap::new();
    for (path, source) in raw {
        if !containers::is_container_path(path.get_ref()) {
            let message = format!("\"{}\" is not an absolute file path", path.get_ref());
            problems.report_with_help(
                path.span(),
                message,
                "use an entry such as \"/etc/nginx/nginx.conf\" = \"nginx.conf\"",
            );
        }
        let is_valid_segment = |part: &str| !part.is_empty() && part != "..";
        if !source.get_ref().split('/').all(is_valid_segment) {
            problems.report(
                source.span(),
                "the source must be a file inside the project directory, without `..`",
            );
        }
        mounts.insert(path.get_ref().clone(), source.get_ref().clone());
    }
    mounts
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
