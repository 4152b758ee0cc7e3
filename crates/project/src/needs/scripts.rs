//! Follows a command into the shell scripts, package scripts and Make targets that it runs.

use std::collections::{BTreeMap, BTreeSet};

use super::code;
use crate::detect::{Tree, code_lines};
use crate::dockerfile::Dockerfile;
use crate::pattern::{capture_all, find_all, is_match};

/// A command is followed no further once it has expanded to this size.
const MAX_EXPANDED_BYTES: usize = 64 << 10;
const MAX_INSTALLED_SCRIPTS: usize = 32;

#[derive(Debug)]
pub(super) struct Scripts<'a> {
    tree: &'a Tree,
    /// The paths of the files that may be scripts, by their name. An image often has them in another directory.
    files: BTreeMap<&'a str, Vec<&'a str>>,
    make_targets: BTreeMap<&'a str, &'a str>,
    /// The text of the scripts that the Dockerfile renames or writes, by their name in the image.
    installed: BTreeMap<String, String>,
    /// The scripts of `package.json`.
    pub(super) package: BTreeMap<String, String>,
}

impl<'a> Scripts<'a> {
    pub(super) fn read(tree: &'a Tree, manifest: &serde_json::Value, dockerfile: &Dockerfile) -> Self {
        let mut files = BTreeMap::<_, Vec<_>>::new();
        let script = r"\.(ba)?sh$|(^|/)[a-z_-]+$|(supervisor[\w.]*\.conf|uwsgi[\w.-]*\.ini|gunicorn[\w.-]*\.py|entrypoint\.\w+|litefs\.yml)$";
        for path in tree.paths().filter(|path| is_match(script, path)) {
            files.entry(code::file_name(path)).or_default().push(path);
        }
        let scripts = manifest["scripts"].as_object().into_iter().flatten();
        let package =
            scripts.filter_map(|(name, line)| Some((name.clone(), line.as_str()?.to_owned()))).collect();
        let targets = find_all(r"(?m)^([\w-]+):.*\n((?:\t.*\n?)*)", tree.text("Makefile"));
        let make_targets = targets.iter().map(|target| (target.groups[0], target.groups[1])).collect();
        let mut installed = BTreeMap::<_, String>::new();
        for copy in dockerfile
            .image
            .copies
            .iter()
            .filter(|copy| is_match(script, &copy.source))
            .take(MAX_INSTALLED_SCRIPTS)
        {
            let text = tree.text(copy.source.trim_start_matches('/'));
            if !text.is_empty() && !is_match(r"/(bin|app|code|src)$", &copy.target) {
                installed.insert(code::file_name(&copy.target).to_owned(), text.to_owned());
            }
        }
        for found in find_all(r#"(?:printf|echo) ["'](.*?)["'] *>>? *([\w./-]+\.sh)"#, &dockerfile.steps) {
            let [text, path, _] = found.groups;
            installed
                .entry(code::file_name(path).to_owned())
                .or_default()
                .extend([&*text.replace("\\n", "\n"), "\n"]);
        }
        Self { tree, files, make_targets, installed, package }
    }

    /// Returns `command`, followed by the text of everything that it runs.
    pub(super) fn expand(&self, command: &str) -> String {
        let (mut text, mut seen) = (String::new(), BTreeSet::new());
        let mut pending = vec![command];
        while text.len() < MAX_EXPANDED_BYTES
            && let Some(script) = pending.pop()
        {
            let script = &script[..script.floor_char_boundary(MAX_EXPANDED_BYTES)];
            for line in code_lines(script).filter(|line| !is_match(r"^\s*(echo|printf) [^|&;]*$", line)) {
                text.extend([line, "\n"]);
                pending.extend(
                    line.split(['&', ';'])
                        .flat_map(|part| self.called_by(part))
                        .filter(|script| seen.insert(script.as_ptr())),
                );
            }
        }
        text
    }

    fn called_by(&self, line: &str) -> Vec<&str> {
        let mut scripts = Vec::new();
        if is_match(r"^\s*(chmod|chown|sed|cp|mv|ln|rm|mkdir|dos2unix|cat|echo|printf|install)\b", line) {
            return scripts;
        }
        for name in capture_all(r"\b(?:npm|pnpm|yarn|bun)(?: +run)?(?: +-\S+)* +([\w:.-]+)", line) {
            let hooks = ["pre", "", "post"].map(|hook| self.package.get(&format!("{hook}{name}")));
            scripts.extend(hooks.into_iter().flatten().map(String::as_str));
        }
        scripts.extend(
            capture_all(r"\bmake +([\w-]+)", line).iter().filter_map(|name| self.make_targets.get(name)),
        );
        for word in capture_all(r"([\w-]*[./][\w./-]+)", line) {
            let paths = self.files.get(code::file_name(word)).into_iter().flatten().take(8);
            let best = paths
                .min_by_key(|path| (!word.ends_with(**path), is_match(r"dev|local|test", path), path.len()));
            let installed = self.installed.get(code::file_name(word)).map(String::as_str);
            scripts.extend(installed.or(best.map(|path| self.tree.text(path))));
        }
        scripts
    }
}
