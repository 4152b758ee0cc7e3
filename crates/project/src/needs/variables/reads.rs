//! Finds the places where source code reads environment variables.

use std::collections::BTreeMap;

use super::Read;
use crate::needs::code;
use crate::needs::project::{CONFIGURATION_FILE, Source};
use crate::pattern::{Pattern, capture, find_all, is_match, look_up};

/// Ways to read a variable, as pairs: a pattern for file paths, and one that captures the variable's name.
const ACCESSORS: [(Pattern, Pattern); 7] = [
    ("", r#"\b\w*(?:env|Env|ENV)\w*(?:(?:\.|::)\w+)?!?[(\[]\s*["']([A-Z][A-Z0-9_]+)["']"#),
    (r"\.py$", r#"\bconfig\(\s*["']([A-Z][A-Z0-9_]+)["']"#),
    (
        CONFIGURATION_FILE,
        r#"[ (]_?(?:get_|read|require|must|optional|secret|parse)\w*\(\s*["']([A-Z][A-Z0-9_]+)["']"#,
    ),
    (r"\.([cm]?[jt]sx?|svelte|vue|astro)$", r"(?:\benv|Env)\??\.([A-Z][A-Z0-9_]+)\b"),
    (r"\.ts$", r#"\b(?:configService|config)\.get\w*(?:<\w+>)?\(\s*["']([A-Z][A-Z0-9_]+)["']"#),
    (r"\.go$", r#"\benv:"([A-Z][A-Z0-9_]+)"#),
    (r"\.(properties|ya?ml)$", r"\$\{([A-Z][A-Z0-9_]+)"),
];
/// Patterns, by language, for statements that fail if the variable is unset and has no fallback.
const FAILING_READS: [(Pattern, Pattern); 4] = [
    (
        r"\.py$",
        r#"environ\[|\b(env(\.(str|int|bool|list|url|json|\w*db\w*|cache\w*|email\w*))?|config|\w*require\w*|int|float)\(|["']\)\.(split|lower|replace|strip)"#,
    ),
    (r"\.(rb|yml|exs?)$", r#"(ENV\.fetch|fetch_env!)\(["']\w+["']\)\s*(%>|,|\.|$)|\braise\b"#),
    (r"\.(rs|prisma)$", r"\.expect\(|\.unwrap\(\)|[uU]rl += env"),
    (
        "",
        r"if \(![\w.]+\)\s*\{?\s*(throw|console.*\s*process\.exit)|\b(require\w+|must\w*|getOrThrow|invariant|new Stripe|new Resend)\(",
    ),
];
/// Matches the text after a variable's name, and captures the fallback value.
const FALLBACKS: [Pattern; 3] = [
    r"(?s)(?:\bor\b|\|\||\?\?|\?:|unwrap_or\w*\()[\s\\]*(.+)",
    r"(?s)\bdefault\w*\s*[=:(]\s*(.+)",
    r"(?s)^\s*,\s*((?:[^\w\s)]|\w+[^\w=]).*)",
];
/// Matches a variable declared in a validation schema of Zod, Joi, envalid, AdonisJS or a similar library.
const SCHEMA_FIELD: Pattern = r"(?m)^\s*([A-Z][A-Z0-9_]+):\s*(?:(?:z|v|Joi|joi|yup|Env\.schema|envField|Type)\s*\.|(?:str|num|bool|port|url|host|email)\()";

pub(super) fn find(source: &Source<'_>) -> Vec<(String, Read)> {
    let mut reads = Vec::new();
    if !is_match(r"(?i)env|config|settings|\$\{", &source.code) {
        return reads;
    }
    if is_match(r"\.py$", source.path) {
        settings_classes(source, &mut reads);
    } else if is_match(
        r"process\.env|\$env/|Bun\.env|Env\.schema|createEnv|envField|[eE]nv\w*Schema|class Env\w*",
        &source.code,
    ) {
        javascript_declarations(source, &mut reads);
    }
    accessors(source, &mut reads);
    reads
}

fn accessors(source: &Source<'_>, reads: &mut Vec<(String, Read)>) {
    let text = &source.code;
    // Collect django-environ's defaults, which are declared separately, as in `Env(DEBUG=(bool, False))`.
    let declarations = find_all(r"\b([A-Z][A-Z0-9_]+)=\(\s*\w+,\s*(.{1,200})", text);
    let defaults: BTreeMap<_, _> =
        declarations.iter().map(|found| (found.groups[0], found.groups[1])).collect();
    let patterns = ACCESSORS.iter().filter(|(files, _)| is_match(files, source.path));
    for found in patterns.flat_map(|(_, accessor)| find_all(accessor, text)) {
        let (name, start) = (found.groups[0], found.range.start);
        let (before, rest) = (code::before(text, start), code::statement(text, start));
        let after = rest.get(found.range.len()..).unwrap_or_default();
        let is_written = is_match(r"^\]?\s*=[^=]", after) || is_match(r"^\w+\.(setdefault|pop)", rest);
        // Skip assignments, and `import.meta.env.BASE_URL`, which Vite defines.
        if is_written || (name == "BASE_URL" && before.ends_with("meta.")) {
            continue;
        }
        let is_call = text[found.range.clone()].contains('(');
        let fallback =
            FALLBACKS[..if is_call { 3 } else { 1 }].iter().find_map(|pattern| capture(pattern, after));
        let fallback = fallback.or(defaults.get(name).copied()).filter(|text| !is_match(r"^(raise|!)", text));
        // Stop at the enclosing bracket: in `join(getenv("DATA", "data"), "app.db")`, the fallback is
        // `"data"`.
        let fallback = fallback.map(code::until_enclosing_bracket);
        let statement = format!("{before}{rest}");
        let blocks = code::enclosing_blocks(text, start);
        let is_required = fallback.is_none()
            && (look_up(&FAILING_READS, source.path).is_some_and(|pattern| is_match(pattern, &statement))
                || is_checked(&statement, &text[start + rest.len()..]))
            && !is_match(r"\) if | else |#", &statement[..statement.find(" #").unwrap_or(statement.len())])
            && !is_conditional(&blocks);
        let read = Read {
            place: source.path.to_owned(),
            statement,
            fallback: fallback.map(str::to_owned),
            is_required,
            is_behind_switch: is_match(r"(?m)^if \(?[^n!].*(ENABLE|USE_)", &blocks),
        };
        reads.push((name.to_owned(), read));
    }
}

/// Returns whether the code that follows `statement` (`after`) raises an error if the variable is unset.
fn is_checked(statement: &str, after: &str) -> bool {
    if is_match(r"^\s*if (\(![\w.]+\)|not [\w.]+\([^()]*\):)[ {]*$", statement) {
        return is_match(r"^\s*(throw|raise) ", after);
    }
    let checked = capture(r"^\s*if (?:\(!|not )(\w+)[):][\s{]*(?:throw|raise) ", after);
    checked.is_some()
        && checked == capture(r"^\s*(?:export )?(?:const )?(\w+) = [^|?]*$", statement)
        && !statement.contains(" or ")
}

/// Returns whether code inside `blocks` (one block header per line) might not run at startup in production.
fn is_conditional(blocks: &str) -> bool {
    blocks.lines().any(|head| {
        is_match(r"\b(if|elif|else|unless|try|except|defp?|function|case|when|async)\b|=>|^\)|\) \{$|^class (Dev|Test)", head)
            && !is_match(r#"^if (not DEBUG:|\S+ ===? ["':]prod\w*["']?\)?(:| do| \{))$|^def create_app"#, head)
    })
}

/// Finds variables in schemas, in destructuring of `process.env`, and in SvelteKit's `$env/static` imports.
fn javascript_declarations(source: &Source<'_>, reads: &mut Vec<(String, Read)>) {
    let mut add = |name: &str, statement: &str, fallback: Option<&str>, is_required| {
        let (place, statement) = (source.path.to_owned(), statement.to_owned());
        reads.push((
            name.to_owned(),
            Read { place, statement, fallback: fallback.map(str::to_owned), is_required, ..Read::default() },
        ));
    };
    // Find variables that are declared as decorated class fields, which is how NestJS validates them.
    for found in
        find_all(r"(?m)^\s+@\w+\(.*\n\s+([A-Z][A-Z0-9_]+)[?!]?(?::[^=;]*)?(?: ?= (.*))?;", &source.code)
    {
        add(found.groups[0], "", Some(found.groups[1]), false);
    }
    for found in find_all(SCHEMA_FIELD, &source.code) {
        let name = found.groups[0];
        let offset = source.code[found.range.clone()].find(name).unwrap_or_default();
        let field = code::statement(&source.code, found.range.start + offset);
        let is_optional = is_match(r"(?i)optional|nullish|\bdefault|catch\(|coerce\.boolean", field)
            || (is_match(r"\b(Joi|joi|yup)\b", field) && !field.contains("required("));
        add(name, field, capture(FALLBACKS[1], field).or(is_optional.then_some("")), !is_optional);
    }
    for found in
        find_all(r#"\{([^{}]+)\}\s*(?:=\s*(?:process\.)?env\s*[;\n]|from ["'](\$env/static))"#, &source.code)
    {
        let [list, module, _] = found.groups;
        for item in find_all(r"(?:^|,)\s*([A-Z][A-Z0-9_]+)(?:\s*=\s*([^,]+))?", list) {
            let [name, fallback, _] = item.groups;
            add(name, module, Some(fallback).filter(|text| !text.is_empty()), !module.is_empty());
        }
    }
}

/// Finds the variables that are declared as fields of Pydantic or django-configurations settings classes.
fn settings_classes(source: &Source<'_>, reads: &mut Vec<(String, Read)>) {
    let (text, place) = (&source.code, || source.path.to_owned());
    let classes =
        find_all(r"(?m)^class (\w+)\([^)]*Settings\b", if text.contains("BaseSettings") { text } else { "" });
    for class in classes.iter().filter(|class| !is_match(r"^(Test|Dev|Local)", class.groups[0])) {
        let body = code::block(text, class.range.start);
        let prefix = capture(r#"env_prefix["']?\s*[=:]\s*["'](\w{0,63})"#, body).unwrap_or_default();
        for found in find_all(r"(?m)^(?:    |\t)([A-Za-z]\w*): ", body) {
            let field = code::statement(body, found.range.start);
            let value = capture(r"(?s)(?:^[^=]*|\]) = (.*)", field);
            let fallback = value
                .filter(|value| !is_match(r"^Field\(\s*(\.\.\.|\w+=|\))", value))
                .or(capture(FALLBACKS[1], field));
            let alias = capture(r#"(?:alias|env)=(?:\w+\()?["'](\w+)"#, field);
            let name = alias.map_or_else(|| format!("{prefix}{}", found.groups[0]), str::to_owned);
            // Skip a field that reads its variable explicitly, because `ACCESSORS` already finds that read.
            if !is_match(
                r"ClassVar|model_config|Settings\b|getenv|environ\b|config\(|= f.(postgres|redis|mysql|\{)\S*\{",
                field,
            ) {
                let is_required = fallback.is_none() && !is_match(r"Optional\[|\| None", field);
                let fallback = fallback.map(str::to_owned);
                reads.push((
                    name.to_uppercase(),
                    Read {
                        place: place(),
                        statement: field.to_owned(),
                        fallback,
                        is_required,
                        ..Read::default()
                    },
                ));
            }
        }
    }
    for found in find_all(r"\b([A-Z_]+) = values\.(Secret|List|Boolean|)Value\((.*)", text) {
        let [name, kind, arguments] = found.groups;
        let read = Read {
            place: place(),
            statement: text[found.range].to_owned(),
            fallback: Some(arguments.to_owned()),
            is_required: kind == "Secret",
            ..Read::default()
        };
        reads.push((format!("DJANGO_{name}"), read));
    }
}
