//! Expands a command into the text of the shell scripts, package scripts and Make targets that it runs.

use std::collections::{BTreeMap, BTreeSet};

use temps_core::container_data::is_within;

use super::code;
use crate::detect::{Tree, code_lines};
use crate::dockerfile::{Dockerfile, resolve};
use crate::pattern::{capture_all, find_all, is_match};

/// Maximum size of the text that `expand` collects.
const MAX_EXPANDED_BYTES: usize = 64 << 10;
/// Maximum number of `COPY` destinations that are recorded for one file.
const MAX_COPIES: usize = 4;

#[derive(Debug)]
pub(super) struct Scripts<'a> {
    tree: &'a Tree,
    working_dir: String,
    /// Maps the path in the image of each file that may be a script to its path in the project.
    files: BTreeMap<String, &'a str>,
    make_targets: BTreeMap<&'a str, &'a str>,
    /// The text of the scripts that the Dockerfile creates with `echo` or `printf`, by path in the image.
    written: BTreeMap<String, String>,
    /// The scripts of `package.json`.
    pub(super) package: BTreeMap<String, String>,
}

impl<'a> Scripts<'a> {
    pub(super) fn read(tree: &'a Tree, manifest: &serde_json::Value, dockerfile: &Dockerfile) -> Self {
        let working_dir = dockerfile.image.working_dir.clone();
        let mut files = BTreeMap::new();
        let script = r"\.(ba)?sh$|(^|/)[a-z_-]+$|(supervisor[\w.]*\.conf|uwsgi[\w.-]*\.ini|gunicorn[\w.-]*\.py|entrypoint\.\w+|litefs\.yml)$";
        for path in tree.paths().filter(|path| is_match(script, path)) {
            files.entry(format!("{working_dir}/{path}")).or_insert(path);
            let source = format!("/{path}");
            let copies = dockerfile.image.copies.iter().filter(|copy| !copy.is_from_stage);
            for copy in copies.filter(|copy| is_within(&source, &copy.source)).take(MAX_COPIES) {
                files.insert(format!("{}{}", copy.target, &source[copy.source.len()..]), path);
                // When a single file is copied, the target may be a directory, so also record `target/name`.
                if copy.source == source {
                    files.insert(format!("{}/{}", copy.target, code::file_name(path)), path);
                }
            }
        }
        let scripts = manifest["scripts"].as_object().into_iter().flatten();
        let package =
            scripts.filter_map(|(name, line)| Some((name.clone(), line.as_str()?.to_owned()))).collect();
        let targets = find_all(r"(?m)^([\w-]+):.*\n((?:\t.*\n?)*)", tree.text("Makefile"));
        let make_targets = targets.iter().map(|target| (target.groups[0], target.groups[1])).collect();
        let mut written = BTreeMap::<_, String>::new();
        for found in find_all(r#"(?:printf|echo) ["'](.*?)["'] *>>? *([\w./-]+\.sh)"#, &dockerfile.steps) {
            let [text, path, _] = found.groups;
            written
                .entry(resolve(&working_dir, path))
                .or_default()
                .extend([&*text.replace("\\n", "\n"), "\n"]);
        }
        Self { tree, working_dir, files, make_targets, written, package }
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
            let on_path = (!word.contains('/')).then(|| format!("/usr/local/bin/{word}"));
            scripts.extend([resolve(&self.working_dir, word)].into_iter().chain(on_path).find_map(|path| {
                let written = self.written.get(&path).map(String::as_str);
                written.or_else(|| Some(self.tree.text(self.files.get(&path)?)))
            }));
        }
        scripts
    }
}
