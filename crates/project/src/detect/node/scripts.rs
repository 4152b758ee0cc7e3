//! Reads the command lines of package scripts: what they run, and whether that is meant for development.

use std::collections::BTreeSet;

use super::package::Package;
use crate::detect::sign::Manifest;
use crate::detect::writer::split_args;

/// Programs that run package scripts, which are named in their arguments.
const SCRIPT_RUNNERS: [&str; 9] =
    ["npm", "yarn", "pnpm", "bun", "run-s", "run-p", "npm-run-all", "npm-run-all2", "concurrently"];
/// Programs that run the rest of their command line.
const WRAPPERS: [&str; 7] = ["cross-env", "env", "exec", "npx", "bunx", "yarn", "pnpm"];
/// Programs, and the subcommands with which they start a development or preview server. An empty text stands
/// for no subcommand.
const DEV_SERVERS: [(&str, &[&str]); 35] = [
    ("astro", &["dev", "preview"]),
    ("craco", &["start"]),
    ("docusaurus", &["start", "serve"]),
    ("ember", &["serve", "server", "s"]),
    ("expo", &["", "start"]),
    ("gatsby", &["develop", "serve"]),
    ("hexo", &["server", "s"]),
    ("hugo", &["server", "serve"]),
    ("nest", &["start"]),
    ("netlify", &["dev"]),
    ("next", &["", "dev"]),
    ("ng", &["serve", "s", "dev"]),
    ("nuxi", &["dev", "preview"]),
    ("nuxt", &["", "dev", "preview"]),
    ("nx", &["serve", "dev"]),
    ("quasar", &["dev"]),
    ("react-app-rewired", &["start"]),
    ("react-router", &["dev"]),
    ("react-scripts", &["start"]),
    ("remix", &["dev", "vite:dev"]),
    ("rsbuild", &["", "dev", "preview"]),
    ("rspack", &["serve", "dev"]),
    ("snowpack", &["dev"]),
    ("strapi", &["develop"]),
    ("svelte-kit", &["dev", "preview"]),
    ("umi", &["dev"]),
    ("vercel", &["dev"]),
    ("vinxi", &["dev"]),
    ("vite", &["", "dev", "serve", "preview"]),
    ("vitepress", &["", "dev", "preview", "serve"]),
    ("vue-cli-service", &["serve"]),
    ("vuepress", &["dev"]),
    ("webpack", &["serve", "server", "s"]),
    ("wrangler", &["dev", "pages"]),
    ("wmr", &["", "start", "serve"]),
];
/// Commands that restart a program when its files change, and the commands that run it once.
const WATCHERS: [(&str, &str); 8] = [
    ("nodemon", "node"),
    ("node --watch", "node"),
    ("tsx watch", "tsx"),
    ("tsx --watch", "tsx"),
    ("bun --hot", "bun"),
    ("bun --watch", "bun"),
    ("bun run --hot", "bun run"),
    ("bun run --watch", "bun run"),
];

/// Returns `line` followed by every script that it runs, one on each line.
pub(super) fn expand(package: &Package, line: &str) -> String {
    let (mut lines, mut seen) = (vec![line], BTreeSet::new());
    let mut next = 0;
    while let Some(line) = lines.get(next).copied() {
        next += 1;
        for command in line.split(['&', ';', '|']) {
            let arguments = words(command).skip_while(|word| !SCRIPT_RUNNERS.contains(word)).skip(1);
            let runs_several = words(command).any(|word| SCRIPT_RUNNERS[4..].contains(&word));
            let names = arguments.filter(|word| *word != "run" && !word.starts_with('-'));
            for name in names.take(if runs_several { usize::MAX } else { 1 }) {
                let name = name.trim_start_matches("npm:");
                let with_hooks = [format!("pre{name}"), name.to_owned(), format!("post{name}")];
                for name in with_hooks {
                    lines.extend(package.script(&name).filter(|_| seen.insert(name.clone())));
                }
            }
        }
    }
    lines.join("\n")
}

/// Returns the start script, the build script, and every script that they run.
pub(super) fn start_and_build(package: &Package) -> String {
    expand(package, "npm start") + "\n" + package.build_script()
}

pub(super) fn runs_bun(commands: &str) -> bool {
    words(commands).any(|word| matches!(word, "bun" | "bunx"))
}

/// Splits command lines into words, without quotes and operators.
pub(super) fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| c.is_whitespace() || "\"'&;|()".contains(c)).filter(|word| !word.is_empty())
}

/// Returns whether `line`, or a script that it runs, starts a development server.
pub(super) fn starts_dev_server(package: &Package, line: &str) -> bool {
    let lines = expand(package, line);
    lines.split(['&', ';', '|', '\n']).any(|command| {
        let mut words = words(command).skip_while(|word| word.contains('=') || WRAPPERS.contains(word));
        let program = words.next().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
        let subcommand = words.next().filter(|word| !word.starts_with('-')).unwrap_or_default();
        match program {
            "webpack-dev-server" | "live-server" | "lite-server" | "browser-sync" => true,
            "parcel" => subcommand != "build",
            "eleventy" => command.contains("--serve"),
            _ => DEV_SERVERS
                .iter()
                .any(|(name, subcommands)| *name == program && subcommands.contains(&subcommand)),
        }
    })
}

/// If `line` runs one file under a file watcher, returns the command that runs the file directly.
pub(super) fn without_watcher(package: &Package, line: &str) -> Option<String> {
    WATCHERS.iter().find_map(|(watcher, program)| {
        let file = line.strip_prefix(watcher)?.strip_prefix(' ')?.trim();
        // nodemon has its own rules for other file types, and a configuration can change what it runs.
        let is_configured =
            package.tree.has_file("nodemon.json") || package.json.get("nodemonConfig").is_some();
        let is_plain =
            *watcher != "nodemon" || !(is_configured || file.ends_with(".ts") || file.ends_with(".coffee"));
        let is_one_file = split_args(file).is_some_and(|words| words.len() == 1) && !file.starts_with('-');
        (is_plain && is_one_file).then(|| format!("{program} {file}"))
    })
}
