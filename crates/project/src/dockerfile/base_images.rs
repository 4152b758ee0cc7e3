//! Finds and replaces the images that a build uses. The engine runs the `ONBUILD` instructions of each of them,
//! whether `FROM`, `COPY --from` or `RUN --mount` names it.
//!
//! The result has no variables in these names, and no images in unused stages. The engine therefore uses only the
//! replacements, even if it would have expanded a variable or chosen the stages differently.

use std::collections::{BTreeMap, BTreeSet};

use temps_core::model::BuildOptions;
use temps_core::text::sanitize;

use super::engine_requests::{EngineRequest, MAX_QUOTED_CHARS, check_instruction};
use super::{Instruction, readings, split};
use crate::pattern::{Pattern, capture, find, is_match};

const KEYWORD: Pattern = r"(?i)^(FROM|(?:ONBUILD\s+)?(?:COPY|RUN))\s";
const FLAG: Pattern = r#"(?s)^\s*(--(?:[^\s"'\\]|\\.|"(?:[^"\\]|\\.)*"|'[^']*')*)"#;
/// The arguments of `FROM` after its flags. Python's `from x import y` does not match.
const BASE: Pattern = r"(?i)^\s*(\S+)(?:\s+AS\s+(\S+))?$";
/// Engines differ in how they read escape characters in a flag, and take two bytes of UTF-8 text for spaces.
const UNCLEAR_FLAG: Pattern = r"[\\`<\x85\xa0]";
/// `$NAME`, or `${NAME}` with an optional operator and a word, which may contain simple variables.
const VARIABLE: Pattern = r"\$(?:(\w+)|\{(\w+)((?::?[-+?](?:[^{}]|\{\w+\})*)?)\})";
/// Maximum length of an expanded value. It keeps nested variables from growing exponentially.
const MAX_VALUE_BYTES: usize = 1 << 10;
const EMPTY_IMAGE: &str = "scratch";

/// An instruction that names images or stages, which are its sources.
struct Step<'a> {
    instruction: &'a Instruction,
    /// Each source, with the text before it.
    sources: Vec<(String, String)>,
    /// The text after the last source.
    end: String,
    /// For `FROM`, the name of the stage, which may be empty.
    stage_name: Option<String>,
    platform: Option<String>,
    /// Whether an engine may find other sources in it.
    is_unclear: bool,
}

/// Returns the Dockerfile with each image replaced by the result of `replacement`. Line numbers stay the same.
/// `architecture` is that of the node, as in `amd64`.
///
/// # Errors
/// Fails if an image is not certain, is for another platform, or comes from the machine itself.
pub fn replace(
    text: &str,
    options: &BuildOptions,
    architecture: &str,
    mut replacement: impl FnMut(&str) -> String,
) -> Result<String, EngineRequest> {
    let instructions = readings::usual(text)?;
    let mut steps: Vec<_> = instructions.iter().filter_map(Step::parse).collect();
    if let Some(instruction) = find_unclear(text, &steps)? {
        return Err(EngineRequest::UnclearImage(sanitize(&instruction, MAX_QUOTED_CHARS)));
    }
    let variables = global_arguments(&instructions, options, architecture);
    for step in steps.iter_mut().filter(|step| step.stage_name.is_some()) {
        for value in step.sources.iter_mut().map(|(_, source)| source).chain(&mut step.platform) {
            *value = expand(&value.replace(['"', '\''], ""), &variables);
        }
    }
    let stages = Stages::new(&steps);
    let used = stages.used_by(options.target.as_deref());
    let mut result: Vec<_> = text.split_inclusive('\n').map(str::to_owned).collect();
    for (index, step) in
        stages.steps.iter().enumerate().flat_map(|(i, steps)| steps.iter().map(move |s| (i, s)))
    {
        let is_used = used.contains(&index);
        if let Some(platform) = step.platform.as_ref().filter(|p| is_used && !is_native(p, architecture)) {
            return Err(EngineRequest::Platform(sanitize(platform, MAX_QUOTED_CHARS)));
        }
        let mut line = String::new();
        for (before, source) in &step.sources {
            line.push_str(before);
            if !is_used || source == EMPTY_IMAGE {
                line.push_str(EMPTY_IMAGE);
            } else if stages.find(index, step, source).is_some() {
                line.push_str(source);
            } else if is_match(r"^[\w\[][\w.:/@\[\]-]*$", source) {
                check_instruction(&format!("FROM {source}"))?;
                line.push_str(&replacement(source));
            } else {
                return Err(EngineRequest::UnclearImage(sanitize(&step.instruction.text, MAX_QUOTED_CHARS)));
            }
        }
        step.instruction.replace_in(&mut result, &(line + &step.end));
    }
    Ok(result.concat())
}

/// Whether the instruction names an image or a stage.
pub(super) fn has_source(instruction: &Instruction) -> bool {
    Step::parse(instruction).is_some()
}

impl<'a> Step<'a> {
    fn parse(instruction: &'a Instruction) -> Option<Self> {
        let keyword = capture(KEYWORD, &instruction.text)?;
        let (mut flags, mut rest) = (Vec::new(), &instruction.text[keyword.len()..]);
        while let Some(found) = find(FLAG, rest) {
            flags.push(found.groups[0]);
            rest = &rest[found.range.end..];
        }
        let unquote = |flag: &str| flag.replace(['"', '\''], "");
        let is_unclear = flags.iter().any(|flag| is_match(UNCLEAR_FLAG, flag))
            || !flags.is_empty() && is_match(r"^\S", rest);
        let (sources, end) = (Vec::new(), keyword.to_owned());
        let mut step = Self { instruction, sources, end, stage_name: None, platform: None, is_unclear };
        if keyword.eq_ignore_ascii_case("FROM") {
            // An engine also takes characters outside ASCII for spaces and for `AS`.
            step.is_unclear |= !rest.is_ascii();
            let Some(found) = find(BASE, rest) else { return step.is_unclear.then_some(step) };
            let [base, name, _] = found.groups;
            step.push_source(" ", base);
            step.end = if name.is_empty() { String::new() } else { format!(" AS {name}") };
            step.stage_name = Some(name.to_lowercase());
            step.platform =
                flags.iter().find_map(|flag| Some(unquote(flag).strip_prefix("--platform=")?.to_owned()));
            return Some(step);
        }
        for flag in flags {
            let plain = unquote(flag);
            step.end.push(' ');
            if !is_match(r"(?is)^--(mount=(.*,)?)?from=", &plain) {
                step.end.push_str(flag);
                continue;
            }
            step.is_unclear |= plain.contains(char::is_whitespace);
            for (index, field) in plain.split(',').enumerate() {
                step.end.push_str(if index == 0 { "" } else { "," });
                match capture(r"(?i)^((?:--|--mount=)?from=).", field) {
                    Some(key) => step.push_source(key, &field[key.len()..]),
                    None => step.end.push_str(field),
                }
            }
        }
        step.end.push_str(rest);
        (step.is_unclear || !step.sources.is_empty()).then_some(step)
    }

    fn push_source(&mut self, before: &str, source: &str) {
        self.sources.push((std::mem::take(&mut self.end) + before, source.to_owned()));
    }
}

/// The stages of a Dockerfile, in order.
struct Stages<'a> {
    steps: Vec<&'a [Step<'a>]>,
    names: BTreeSet<(&'a str, usize)>,
}

impl<'a> Stages<'a> {
    fn new(steps: &'a [Step<'a>]) -> Self {
        let steps: Vec<_> = steps.chunk_by(|_, next| next.stage_name.is_none()).collect();
        let names = steps
            .iter()
            .enumerate()
            .filter_map(|(index, &steps)| Some((steps.first()?.stage_name.as_deref()?, index)));
        Self { names: names.filter(|(name, _)| !name.is_empty()).collect(), steps }
    }

    /// Returns the stage that `source` names in a step of the stage `index`. `FROM` can name only an earlier one.
    fn find(&self, index: usize, step: &Step<'_>, source: &str) -> Option<usize> {
        match step.stage_name {
            Some(_) => self.named(source, index),
            None => source.parse().ok().or_else(|| self.named(source, usize::MAX)),
        }
    }

    fn named(&self, name: &str, before: usize) -> Option<usize> {
        let name = name.to_lowercase();
        self.names.range((name.as_str(), 0)..(name.as_str(), before)).next_back().map(|(_, index)| *index)
    }

    /// Returns the stages that the engine builds for `target`.
    fn used_by(&self, target: Option<&str>) -> BTreeSet<usize> {
        let target = target.and_then(|name| self.named(name, usize::MAX));
        let mut pending = Vec::from_iter(target.or(self.steps.len().checked_sub(1)));
        let mut used = BTreeSet::new();
        while let Some(index) = pending.pop() {
            let Some(steps) = self.steps.get(index).filter(|_| used.insert(index)) else { continue };
            for step in *steps {
                pending.extend(step.sources.iter().filter_map(|(_, source)| self.find(index, step, source)));
            }
        }
        used
    }
}

/// Returns a step that the engine may read differently.
fn find_unclear(text: &str, steps: &[Step<'_>]) -> Result<Option<String>, EngineRequest> {
    for reading in readings::all(text)? {
        let others: Vec<_> = reading.iter().filter(|instruction| has_source(instruction)).collect();
        for index in 0..others.len().max(steps.len()) {
            let (own, other) = (steps.get(index).map(|step| step.instruction), others.get(index).copied());
            if own != other {
                return Ok(other.or(own).map(|instruction| instruction.text.clone()));
            }
        }
    }
    // With an escape character at its end, the rewritten instruction would continue on the next line.
    let escapes = readings::escape_characters(text);
    let unclear = steps.iter().find(|step| step.is_unclear || step.instruction.text.ends_with(&*escapes));
    Ok(unclear.map(|step| step.instruction.text.clone()))
}

/// Returns the variables that `FROM` can use: those of the platform, and the arguments before the first stage.
fn global_arguments(
    instructions: &[Instruction],
    options: &BuildOptions,
    architecture: &str,
) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    let platform = format!("linux/{architecture}");
    for (suffix, value) in
        [("PLATFORM", &*platform), ("OS", "linux"), ("ARCH", architecture), ("VARIANT", "")]
    {
        for name in ["BUILD", "TARGET"].map(|prefix| format!("{prefix}{suffix}")) {
            let value = options.args.get(&name).map_or(value, String::as_str);
            variables.insert(name, value.to_owned());
        }
    }
    let declarations =
        instructions.iter().map_while(|instruction| capture(r"(?is)^ARG\s+(.*)", &instruction.text));
    for word in declarations.flat_map(split) {
        let (name, default) =
            word.split_once('=').map_or((&*word, None), |(name, value)| (name, Some(value)));
        let value = options.args.get(name).cloned().or_else(|| Some(expand(default?, &variables)));
        variables.extend(value.map(|value| (name.to_owned(), value)));
    }
    variables
}

/// Expands variables as the engine does. What cannot be expanded keeps a `$`, so it is no image's name.
fn expand(text: &str, variables: &BTreeMap<String, String>) -> String {
    let (mut result, mut rest) = (String::new(), text);
    while let Some(found) = find(VARIABLE, rest) {
        if text.len().max(result.len()) > MAX_VALUE_BYTES {
            return "$".to_owned();
        }
        let [plain, braced, modifier] = found.groups;
        let value = variables.get(if plain.is_empty() { braced } else { plain });
        let value = value.filter(|value| !value.is_empty() || !modifier.starts_with(':'));
        let modifier = modifier.strip_prefix(':').unwrap_or(modifier);
        result.push_str(&rest[..found.range.start]);
        match (modifier.split_at_checked(1), value) {
            (Some(("-", word)), None) | (Some(("+", word)), Some(_)) => {
                result.push_str(&expand(word, variables))
            }
            (Some(("?", _)), None) => result.push('$'),
            (_, value) => result.push_str(value.map_or("", String::as_str)),
        }
        rest = &rest[found.range.end..];
    }
    result + rest
}

fn is_native(platform: &str, architecture: &str) -> bool {
    let name = platform.trim_start_matches("linux/").trim_end_matches("/v8");
    name.replace("x86_64", "amd64").replace("aarch64", "arm64") == architecture
}

#[cfg(test)]
mod tests;
