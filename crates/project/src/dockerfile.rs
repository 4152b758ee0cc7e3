//! Parses a Dockerfile for facts about its image. Settings that come from a base image are not known here.

pub mod base_images;
pub mod engine_requests;
pub mod local_sources;
mod readings;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use temps_core::container_data::is_within;

use crate::detect::nginx::DOCUMENT_ROOT;
use crate::pattern::{find_all, is_match};
use crate::{Directory, text_file};

const MAX_BYTES: u64 = 1 << 20;
/// Maximum number of stages to read. It bounds memory, because a stage may clone an earlier stage's settings.
const MAX_STAGES: usize = 64;
/// Maximum number of words per instruction, and of paths and variables per stage.
const MAX_ENTRIES: usize = 500;
/// Maximum length of an expanded variable's value. It keeps nested variables from growing exponentially.
const MAX_VALUE_BYTES: usize = 200;

#[derive(Clone, Debug, Default)]
pub struct Dockerfile {
    /// The stage that becomes the image.
    pub(crate) image: Stage,
    /// The names in all `ARG` instructions.
    pub arguments: BTreeSet<String>,
    /// The `RUN` instructions of all stages, one per line.
    pub(crate) steps: String,
    /// The paths that any stage copies from the build context.
    pub(crate) inputs: BTreeSet<String>,
}

/// The settings of a stage, including those that it inherits from an earlier stage.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stage {
    pub(crate) base: String,
    /// The `WORKDIR` without a trailing slash, so `/` is the empty string.
    pub(crate) working_dir: String,
    pub(crate) user: Option<String>,
    pub(crate) variables: BTreeMap<String, String>,
    pub(crate) volumes: BTreeSet<String>,
    pub(crate) ports: BTreeSet<u16>,
    pub(crate) copies: Vec<CopiedPath>,
    pub(crate) entrypoint: String,
    pub(crate) command: String,
}

#[derive(Clone, Debug)]
pub(crate) struct CopiedPath {
    /// The path to copy from, normalized by [`resolve`]. The root of the build context is the empty string.
    pub(crate) source: String,
    pub(crate) target: String,
    pub(crate) is_from_stage: bool,
}

/// An instruction without comments, on one line.
#[derive(Debug, PartialEq, Eq)]
struct Instruction {
    text: String,
    /// The indexes of its lines in the Dockerfile.
    lines: Range<usize>,
}

impl Instruction {
    /// Puts `text` in place of the instruction. The other lines keep their numbers.
    fn replace_in(&self, lines: &mut [String], text: &str) {
        lines[self.lines.clone()].fill("\n".to_owned());
        lines[self.lines.start] = format!("{text}\n");
    }
}

/// Returns the text of a Dockerfile, which is empty if the file cannot be read.
#[must_use]
pub fn read(directory: &Directory, path: &str) -> String {
    text_file::read_from_dir(directory, path, MAX_BYTES).unwrap_or_default()
}

impl Dockerfile {
    /// Parses the instructions up to the end of the stage `target`, or all of them if there is no target.
    #[must_use]
    pub fn parse(text: &str, target: Option<&str>) -> Self {
        Self::parse_with_arguments(text, target, &BTreeMap::new())
    }

    /// Like [`Self::parse`], with values that replace the defaults of `ARG` instructions.
    pub(crate) fn parse_with_arguments(
        text: &str,
        target: Option<&str>,
        values: &BTreeMap<String, String>,
    ) -> Self {
        let mut file = Self::default();
        let (mut stages, mut defaults) = (BTreeMap::new(), BTreeMap::new());
        let mut stage_name = String::new();
        let mut stage_count = 0;
        for Instruction { text: line, .. } in instructions(text) {
            let Some((instruction, arguments)) = line.split_once(char::is_whitespace) else { continue };
            let words = split(&substitute(arguments, [&file.image.variables, values, &defaults]));
            match instruction.to_ascii_uppercase().as_str() {
                // Do not mistake Python's `from x import y` in a here-document for a `FROM` instruction.
                "FROM" if arguments.contains(" import ") => {}
                "FROM" if target == Some(&stage_name) || stage_count == MAX_STAGES => break,
                "FROM" => {
                    stage_count += 1;
                    stages.insert(stage_name, file.image);
                    let base = words.first().map(|word| word.to_lowercase()).unwrap_or_default();
                    file.image = stages.get(&base).cloned().unwrap_or(Stage { base, ..Stage::default() });
                    stage_name = words.get(2).map(|word| word.to_lowercase()).unwrap_or_default();
                }
                "ARG" => {
                    file.arguments
                        .extend(words.iter().filter_map(|word| word.split('=').next()).map(str::to_owned));
                    defaults.extend(assignments(&words));
                }
                other => file.add_instruction(other, arguments.trim(), &words),
            }
        }
        file
    }

    fn add_instruction(&mut self, instruction: &str, arguments: &str, words: &[String]) {
        let image = &mut self.image;
        match (instruction, words) {
            ("RUN", _) => self.steps.extend([arguments, "\n"]),
            ("CMD", _) => image.command = command_line(arguments),
            ("ENTRYPOINT", _) => image.entrypoint = command_line(arguments),
            ("USER", [user]) => image.user = Some(user.clone()),
            ("WORKDIR", [path]) => {
                let path = resolve(&image.working_dir, path);
                path[..path.floor_char_boundary(MAX_VALUE_BYTES)].clone_into(&mut image.working_dir);
            }
            _ if image.copies.len() + image.variables.len() + image.volumes.len() > MAX_ENTRIES => {}
            ("VOLUME", _) => {
                image.volumes.extend(words.iter().map(|path| path.trim_end_matches('/').to_owned()))
            }
            ("EXPOSE", _) => {
                image.ports.extend(
                    words.iter().filter_map(|port| port.trim_end_matches("/tcp").parse::<u16>().ok()),
                );
            }
            ("ENV", [name, value @ ..]) if !name.contains('=') => {
                image.variables.insert(name.clone(), value.join(" "));
            }
            ("ENV", _) => image.variables.extend(assignments(words)),
            ("COPY" | "ADD", [sources @ .., target]) if target.len() <= MAX_VALUE_BYTES => {
                let is_from_stage = arguments.contains("--from=");
                for source in sources.iter().filter(|source| !is_match(r"^<<|://", source)) {
                    let source = resolve("", source);
                    self.inputs.extend((!is_from_stage).then(|| source.clone()));
                    let target = resolve(&image.working_dir, target);
                    image.copies.push(CopiedPath { source, target, is_from_stage });
                }
            }
            _ => {}
        }
    }
}

impl Stage {
    /// Returns the directory that has the application's code: the working directory if files are copied there, or
    /// else the directory that gets the whole build context or a static site.
    pub(crate) fn code_directory(&self) -> Option<&str> {
        let copies = || self.copies.iter().filter(|copy| !copy.target.is_empty());
        let directory = &self.working_dir;
        let is_filled =
            |copy: &CopiedPath| is_within(&copy.target, directory) || is_within(directory, &copy.target);
        if !directory.is_empty() && copies().any(is_filled) {
            return Some(directory);
        }
        let is_code = |copy: &&CopiedPath| {
            copy.source.is_empty() && !copy.is_from_stage || copy.target == DOCUMENT_ROOT
        };
        copies().rfind(is_code).map(|copy| copy.target.as_str())
    }
}

/// Returns the instructions. The lines of a here-document count as instructions.
fn instructions(text: &str) -> Vec<Instruction> {
    let escape = escape_character(text);
    join_lines(text, |line| line.strip_suffix(escape))
}

/// `continued` returns a line without its escape character, if the instruction continues on the next line.
fn join_lines(text: &str, continued: impl Fn(&str) -> Option<&str>) -> Vec<Instruction> {
    let (mut instructions, mut pending) = (Vec::new(), None);
    let is_code = |(_, line): &(usize, &str)| line.trim_start().starts_with(|first| first != '#');
    for (index, line) in lines(text).enumerate().filter(is_code) {
        let start = continued(line.trim_end_matches([' ', '\t']));
        let instruction = pending.get_or_insert(Instruction { text: String::new(), lines: index..index });
        instruction.text.push_str(start.unwrap_or(line));
        instruction.lines.end = index + 1;
        instructions.extend(pending.take_if(|_| start.is_none()));
    }
    instructions.extend(pending);
    for instruction in &mut instructions {
        instruction.text = instruction.text.trim().to_owned();
    }
    instructions
}

/// Returns the character that continues a line. BuildKit reads directives only up to the first line that is none.
fn escape_character(text: &str) -> char {
    let is_directive = |line: &&str| is_match(r"(?i)^\s*#\s*(syntax|escape|check)\s*=\s*\S", line);
    let mut header = lines(text).take_while(is_directive);
    if header.any(|line| directives(line, "escape").eq(["`"])) { '`' } else { '\\' }
}

/// Returns the values of a parser directive such as `# syntax=`, from the comments before the first instruction.
fn directives<'a>(text: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    let comments = lines(text).map(str::trim).filter(|line| !line.is_empty());
    let comments = comments.map_while(|line| line.strip_prefix('#').or_else(|| line.strip_prefix("//")));
    let pairs = comments.filter_map(|comment| comment.split_once('='));
    pairs.filter(move |(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

fn lines(text: &str) -> impl Iterator<Item = &str> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    text.lines().map(|line| line.trim_end_matches('\r'))
}

/// Returns the absolute form of `path`, without `.`, `..` or a trailing slash. Returns `""` for `/`.
pub(crate) fn resolve(directory: &str, path: &str) -> String {
    let directory = if path.starts_with('/') { "" } else { directory };
    let mut parts = Vec::new();
    for part in directory.split('/').chain(path.split('/')) {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    parts.into_iter().flat_map(|part| ["/", part]).collect()
}

/// Splits an instruction's arguments, and leaves out its flags.
fn split(arguments: &str) -> Vec<String> {
    let words: Vec<String> =
        serde_json::from_str(arguments).ok().or_else(|| shlex::split(arguments)).unwrap_or_default();
    let words = words.iter().filter(|word| !word.starts_with("--")).take(MAX_ENTRIES);
    words.map(|word| word.trim_matches(['[', ']', ',']).to_owned()).collect()
}

fn assignments(words: &[String]) -> impl Iterator<Item = (String, String)> {
    words
        .iter()
        .filter_map(|word| word.split_once('='))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
}

fn substitute(text: &str, scopes: [&BTreeMap<String, String>; 3]) -> String {
    let (mut result, mut position) = (String::new(), 0);
    for found in find_all(r"\$\{(\w+)(?::-([^}]*))?\}|\$(\w+)", text) {
        let [braced, default, plain] = found.groups;
        let name = if braced.is_empty() { plain } else { braced };
        let value = scopes.iter().find_map(|scope| scope.get(name)).map_or(default, String::as_str);
        if !value.is_empty() && value.len() <= MAX_VALUE_BYTES && result.len() < text.len() + MAX_VALUE_BYTES
        {
            result.extend([&text[position..found.range.start], value]);
            position = found.range.end;
        }
    }
    result + &text[position..]
}

/// Returns the arguments of `CMD` or `ENTRYPOINT` as a line for a shell.
fn command_line(arguments: &str) -> String {
    match serde_json::from_str::<Vec<String>>(arguments) {
        Ok(words) => join_command(&Vec::from_iter(words.iter().map(String::as_str))),
        Err(_) => arguments.to_owned(),
    }
}

/// Returns a program and its arguments as a line for a shell.
pub(crate) fn join_command(words: &[&str]) -> String {
    match words {
        ["sh" | "/bin/sh", "-c", line] => (*line).to_owned(),
        _ => shlex::try_join(words.iter().copied()).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::Dockerfile;

    #[test]
    fn finds_argument_names() {
        let text = "FROM busybox\narg ONE\n# ARG NOT\nARG TWO=2 THREE=\"x\" \\\n  FOUR\nRUN echo ARG FIVE\nENV SIX=$ONE\n";
        assert_eq!(Vec::from_iter(Dockerfile::parse(text, None).arguments), ["FOUR", "ONE", "THREE", "TWO"]);
    }

    #[test]
    fn escape_directive_counts_only_at_the_top() {
        for (header, expected) in [("# syntax=a", "A"), ("# A comment", "A B"), ("", "A B")] {
            let text = format!("{header}\n# escape=`\nARG A\nRUN echo `\nARG B");
            assert_eq!(
                Vec::from_iter(Dockerfile::parse(&text, None).arguments).join(" "),
                expected,
                "{header}"
            );
        }
    }

    #[test]
    fn follows_stages_and_variables() {
        let text = "ARG HOME=/srv\nFROM a AS base\nENV APP ${HOME}/shop\nWORKDIR $APP\nFROM base AS web\n\
                    WORKDIR api/\nEXPOSE ${PORT:-3000}/tcp\nCMD [\"node\", \"a b\"]\nFROM b\nCMD other";
        let image = Dockerfile::parse(text, Some("web")).image;
        assert_eq!([image.working_dir, image.command], ["/srv/shop/api", "node 'a b'"]);
        assert_eq!(image.ports, [3000].into());
    }
}
