//! Warns about imported settings that are meant for local development, but does not change them.

use std::collections::BTreeSet;
use std::path::Path;

use toml::Value;

use super::draft::{Draft, process_section};
use super::files::read_small_file;
use super::limits::Budget;
use super::values::has_word;

/// Words and phrases that mark a command as a development server, a file watcher or a debugger.
const COMMANDS: [&str; 29] = [
    "runserver",
    "runserver_plus",
    "flask run",
    "fastapi dev",
    "--reload",
    "watchfiles",
    "watchmedo",
    "debugpy",
    "nodemon",
    "ts-node-dev",
    "tsx watch",
    "--watch",
    "--hot",
    "next dev",
    "nuxt dev",
    "astro dev",
    "vite dev",
    "ng serve",
    "react-scripts start",
    "webpack serve",
    "webpack-dev-server",
    "strapi develop",
    "artisan serve",
    "php -S",
    "jekyll serve",
    "cargo watch",
    "dotnet watch",
    "spring-boot:run",
    "bootRun",
];
/// Programs that start a development server when run without a subcommand, such as Rails's `bin/dev`.
const PROGRAMS: [&str; 3] = ["dev", "air", "vite"];
const SCRIPT_RUNNERS: [&str; 6] = ["npm", "yarn", "pnpm", "bun", "turbo", "make"];
/// Words that mark a script, build stage, Dockerfile or mode variable's value as meant for development.
const NAMES: &str = "dev develop development devcontainer local sail watch";
const MODE_VARIABLES: [&str; 8] = [
    "NODE_ENV",
    "RAILS_ENV",
    "RACK_ENV",
    "APP_ENV",
    "FLASK_ENV",
    "MIX_ENV",
    "ASPNETCORE_ENVIRONMENT",
    "DJANGO_SETTINGS_MODULE",
];
const DEBUG_VARIABLES: [&str; 4] = ["DEBUG", "APP_DEBUG", "DJANGO_DEBUG", "FLASK_DEBUG"];
const MAX_PACKAGE_BYTES: usize = 128 << 10;

/// Prepends a note that lists any development settings. `root` is the application's directory.
pub(super) fn warn(draft: &mut Draft, root: &Path) {
    let signs = [command_signs(draft, root), setting_signs(draft)].concat();
    if !signs.is_empty() {
        draft.notes.insert(0, format!(
            "This looks like a development setup, which is not fit for production: {}. Change that before you deploy, import a file for production, or start over with `temps init --force`.",
            signs.join("; ")
        ));
    }
}

fn setting_signs(draft: &Draft) -> Vec<String> {
    let rules: [(_, &[_], _); 3] = [
        ("build", &["context", "dockerfile", "target"], NAMES),
        ("env", &MODE_VARIABLES, NAMES),
        ("env", &DEBUG_VARIABLES, "1 true on yes"),
    ];
    let mut signs = Vec::new();
    for (section, keys, words) in rules {
        signs.extend(keys.iter().filter_map(|key| {
            let value = draft.get(section, key)?.as_str()?;
            has_word(value, words).then(|| format!("`{key}` in [{section}] is {value}"))
        }));
    }
    signs
}

fn command_signs(draft: &Draft, root: &Path) -> Vec<String> {
    let read_package = || {
        let path = draft.build_context(root).join("package.json");
        serde_json::from_str(&read_small_file(&path, MAX_PACKAGE_BYTES, &mut Budget::default())?).ok()
    };
    let is_built = draft.get("build", "image").is_none();
    let package: serde_json::Value = is_built.then(read_package).flatten().unwrap_or_default();
    let image = is_built.then(|| draft.read_image(root)).flatten().unwrap_or_default();
    let processes = draft.table.get("processes").and_then(Value::as_table).into_iter().flatten();
    let to_sign = |(name, process): (&String, &Value)| {
        let entrypoint = process.get("entrypoint").and_then(Value::as_array).into_iter().flatten();
        let parts: Vec<_> = entrypoint.chain(process.get("command")).filter_map(Value::as_str).collect();
        let line = if parts.is_empty() { image.command.clone() } else { parts.join(" ") };
        let sign = find_sign(&line, &package["scripts"])?;
        Some(format!("[{}] runs {sign}", process_section(name)))
    };
    processes.filter_map(to_sign).collect()
}

/// Searches `line`, and the package scripts that it runs, for a development command. Returns a short
/// description of the match. It never quotes the whole command, which may contain secrets.
fn find_sign(line: &str, scripts: &serde_json::Value) -> Option<String> {
    let mut seen_scripts = BTreeSet::new();
    line.split(['&', ';', '|', '\n']).find_map(|command| {
        let words = command.split(|c: char| c.is_whitespace() || "\"'[](),".contains(c));
        let words = words.filter(|word| !word.is_empty() && !word.contains('='));
        let words = words.map(|word| word.rsplit('/').next().unwrap_or(word));
        let words: Vec<_> =
            words.skip_while(|word| matches!(*word, "sh" | "bash" | "-c" | "exec" | "env" | "npx")).collect();
        let text = format!(" {} ", words.join(" "));
        let (program, arguments) = words.split_first()?;
        let is_bare = arguments.first().is_none_or(|word| word.starts_with('-'));
        let known = COMMANDS.into_iter().find(|known| text.contains(&format!(" {known} ")));
        if let Some(known) = known.or(PROGRAMS.into_iter().find(|known| known == program && is_bare)) {
            return Some(format!("`{known}`"));
        }
        let script = *arguments.iter().find(|word| **word != "run" && !word.starts_with('-'))?;
        if !SCRIPT_RUNNERS.contains(program) || !seen_scripts.insert(script) {
            return None;
        }
        let sign = scripts[script].as_str().and_then(|line| find_sign(line, &serde_json::Value::Null));
        sign.or_else(|| has_word(script, NAMES).then(|| format!("a development script with {program}")))
    })
}
