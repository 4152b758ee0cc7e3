//! Decides whether a project's own command may run at every deployment. Each of its steps must be recognized:
//! whatever cannot be followed counts as unsafe.

use std::collections::BTreeSet;

use crate::detect::code_lines;
use crate::dockerfile::resolve;
use crate::needs::code::{file_name, parent};
use crate::needs::project::Project;
use crate::pattern::{Pattern, capture, capture_all, find_all, is_match};

/// Variables and launchers in front of a program.
const PREFIX: Pattern = r"^((?:(?:\w+=\S*|exec|npx|bunx|cross-env|(?:bundle|pnpm) exec|(?:uv|poetry|pipenv|pdm) run|dotenv(?: -e \S+)* --) +)*)";
/// Steps that change no data, or that skip the migrations which are already applied.
const KNOWN_STEPS: [Pattern; 6] = [
    r"^($|(set|cd|echo|export) )",
    r"^(python3? )?(\S*manage\.py|django-admin) (migrate|createcachetable|collectstatic|check)( +-\S+)*$",
    r"^(python3? -m )?(alembic|aerich|flask( --app \S+)? db)( (-c|--config) \S+)? upgrade\b",
    r"^(\S*/)?(rails|rake) db:(migrate|prepare)$|^php (\S*/)?(artisan|console|spark|yii) (doctrine:migrations:)?migrate( +-\S+)*$",
    r"^((yarn|pnpm|bun) )?(prisma (migrate deploy|generate)|drizzle-kit migrate|payload migrate|(node-pg-migrate|db-migrate|dbmate) up)( |$)",
    r"^((yarn|pnpm|bun|node|tsx|ts-node)( -\S+( \S+)?)* )?(\S*/)?(knex|kysely|sequelize|typeorm|mikro-orm|ace)\b[\w./-]*( -\S+( \S+)?)* (migrate[: ]latest|db:migrate|migration:(run|up))( |$)",
];
/// Arguments that make a known step unsafe, or that hide another command. With `VERSION`, Rails also migrates down.
const UNSAFE_ARGUMENTS: Pattern = r"(?i)seed|reset|fresh|drop|\bVERSION=|[$<]\(|[`>]|[^|]\|([^|]|$)";
/// A line of a shell script that is a comment, or that only prints a message.
const COMMENT_OR_MESSAGE: Pattern = r#"^\s*(#|(echo|printf) ("([^"`$]|\$[\w{])*"|'[^']*'|[^|&;>`("'])*$)"#;
/// A step that runs a JavaScript file, whose path is the capture group.
const RUNS_JAVASCRIPT: Pattern = r"^(?:node|tsx|ts-node|vite-node|bun(?: run)?)(?: --[\w-]+| --env-file[\w=.-]+| -r dotenv/config| --import[ =]tsx)* ([\w-]*[./][\w./-]+)(?: up| latest)?$";
/// An import whose path is computed.
const COMPUTED_IMPORT: Pattern = r#"\b(import|require)\(\s*([^\s"']|["'][^"']*["']\s*\+)"#;
/// Code that records which migrations it has applied.
const MIGRATOR: Pattern = r"drizzle-orm/[\w-]+/migrator|\.migrate\s*\.latest\(|migrateToLatest\(|\.runMigrations\(|(umzug|migrator)\.up\(|(?i:select .* from \W?\w*migrations)";
const CREATES_MISSING_TABLES: Pattern = r"(?i)table if not exists|\.sync\(\)";
/// Code that changes rows or removes something, or that starts another program. For an insert, the
/// capture group is the table.
const CHANGES_DATA: Pattern = r"(?i)\b(?:insert|replace|merge)(?: or \w+)?\s+into\s+(\S+)|\b(?:drop|truncate|seed|unlink|rmdir|rimraf|writeFile|flush(?:all|db)|undo|revert|rollback\(|migrateDown|migrateTo\()|\bdelete\s+from|\bupdate\s+(?:\S+\s+){1,3}set\s+\S+\s*=|\bupdate\s+\S+\s+set\b|\brename to\b|\.sync\([^)]|\bcopy \S+ .*from|\.(?:insert|upsert|update|delete|destroy|remove|clear|bulk|increment|decrement|findOrCreate|find\w+And)\w*\(|\b(?:create|createMany|save|reset|del|down|rm|rmSync)\(|\b(?:force|alter):|synchronize\(|child_process|execa|shelljs|\bspawn|\$`";
const MAX_STEPS: usize = 32;
const MAX_FILES: usize = 32;
/// The most text that is examined for one command. It is less than the size at which the tree truncates a file.
const MAX_BYTES: usize = 512 << 10;

/// Follows one command. All of its scripts share the limits, and a command that exceeds them counts as unsafe.
struct Review<'a> {
    project: &'a Project<'a>,
    steps: usize,
    bytes: usize,
}

pub(super) fn is_repeatable(project: &Project<'_>, command: &str) -> bool {
    Review { project, steps: 0, bytes: 0 }.is_safe_script(command)
}

/// Returns whether code creates the missing tables and changes no rows.
pub(super) fn only_creates_tables(code: &str) -> bool {
    is_match(CREATES_MISSING_TABLES, code) && !is_match(CHANGES_DATA, code)
}

impl<'a> Review<'a> {
    fn is_safe_script(&mut self, text: &str) -> bool {
        // In another directory, a name may refer to another script or file.
        let mut is_at_top = true;
        self.fits(text)
            && text.lines().filter(|line| !is_match(COMMENT_OR_MESSAGE, line)).all(|line| {
                let mut steps = line.split(['&', ';', '|']).map(str::trim).filter(|step| !step.is_empty());
                !is_match(UNSAFE_ARGUMENTS, line)
                    && steps.all(|step| {
                        let step = &step[capture(PREFIX, step).map_or(0, str::len)..];
                        is_at_top &= !step.starts_with("cd ");
                        self.steps += 1;
                        self.steps <= MAX_STEPS
                            && (self.is_known(step) || (is_at_top && self.is_safe_call(step)))
                    })
            })
    }

    fn is_known(&self, step: &str) -> bool {
        // `yarn knex` prefers a package script with that name to the tool.
        let name = capture(r"^(?:pnpm|yarn|bun) (\S+)", step);
        !name.is_some_and(|name| self.project.scripts.package.contains_key(name))
            && KNOWN_STEPS.iter().any(|known| is_match(known, step))
    }

    fn is_safe_call(&mut self, step: &str) -> bool {
        let project = self.project;
        if let Some(path) = capture(RUNS_JAVASCRIPT, step) {
            return self.read_program(path).is_some_and(|code| self.only_migrates(&code));
        }
        if step.starts_with("psql ") {
            return self.only_migrates(step);
        }
        if let Some(name) = capture(r"^(?:npm|pnpm|yarn|bun)(?: run)? ([\w:-]+)$", step) {
            let scripts =
                ["pre", "", "post"].map(|hook| project.scripts.package.get(&format!("{hook}{name}")));
            return scripts[1].is_some()
                && scripts.into_iter().flatten().all(|line| self.is_safe_script(line));
        }
        capture(r"^(?:(?:ba)?sh )?([\w-]*[./][\w./-]+)$", step).is_some_and(|path| {
            let path = path.strip_prefix(&format!("{}/", project.image_path(""))).unwrap_or(path);
            let text = project.tree.text(path.trim_start_matches("./"));
            !text.is_empty() && self.is_safe_script(text)
        })
    }

    fn only_migrates(&mut self, code: &str) -> bool {
        if is_match(MIGRATOR, code) {
            // A SQL file that the code loads by name runs every time, unlike a recorded migration.
            return find_all(CHANGES_DATA, code).iter().all(|change| change.groups[0].contains("migrations"))
                && !is_match(r#"\w\.sql["'`]"#, code);
        }
        !is_match(COMPUTED_IMPORT, code)
            && self.read_sql(code).is_some_and(|sql| only_creates_tables(&format!("{code}\n{sql}")))
    }

    /// Returns all of the project's SQL if `code` loads any file, or `None` if that file cannot be found.
    fn read_sql(&mut self, code: &str) -> Option<String> {
        if !is_match(r"\.sql\b|readFile", code) {
            return Some(String::new());
        }
        let tree = self.project.tree;
        let paths = Vec::from_iter(tree.paths().filter(|path| is_match(r"\.sql$", path)));
        let names = BTreeSet::from_iter(paths.iter().map(|path| file_name(path)));
        let loaded = capture_all(r#"(\w[\w.-]*\.sql)(?:["'` ]|$)"#, code);
        if paths.is_empty() || !loaded.iter().all(|name| names.contains(name)) {
            return None;
        }
        let texts: Option<Vec<_>> = paths.iter().map(|path| self.read(path)).collect();
        Some(texts?.join("\n"))
    }

    /// Returns the code of a JavaScript program and of the project's modules that it imports, if all can be found.
    fn read_program(&mut self, path: &str) -> Option<String> {
        let tree = self.project.tree;
        let top = if tree.paths_with_prefix("src/").next().is_some() { "/src" } else { "" };
        let mut code = String::new();
        let mut seen = BTreeSet::new();
        let mut pending = vec![resolve("", path)];
        while let Some(module) = pending.pop() {
            let stem = module.trim_start_matches('/').trim_end_matches(".js");
            let paths = [".js", ".ts", "", "/index.js", "/index.ts"].map(|ending| format!("{stem}{ending}"));
            let path = paths.into_iter().find(|path| tree.has_file(path) && seen.len() < MAX_FILES)?;
            if !seen.insert(path.clone()) {
                continue;
            }
            let text = self.read(&path)?;
            code.extend(code_lines(text).flat_map(|line| [line, "\n"]));
            for name in capture_all(r#"(?:from|import|require)[\s(]*["']([^"']*)"#, text) {
                if let Some(name) = capture(r"^(?:[@~]|src)/(.*)", name) {
                    pending.push(resolve(top, name));
                } else if name.starts_with('.') {
                    pending.push(resolve(&resolve("", parent(&path)), name));
                } else if self.is_own_package(name) {
                    return None;
                }
            }
        }
        Some(code)
    }

    /// Returns whether an import such as `@shop/db` names a workspace member or a path alias, and not a library.
    fn is_own_package(&self, import: &str) -> bool {
        let name = capture(r"^((?:@[^/]*/)?[^/]*)", import).unwrap_or(import);
        let manifest = &self.project.manifest;
        match manifest["dependencies"][name].as_str().or(manifest["devDependencies"][name].as_str()) {
            Some(version) => is_match(r"^(workspace|file|link):", version),
            None => name.starts_with(['@', '~', '#', '$']),
        }
    }

    fn read(&mut self, path: &str) -> Option<&'a str> {
        let text = self.project.tree.text(path);
        self.fits(text).then_some(text)
    }

    /// Counts `text` as examined, and returns whether the total is still within the limit.
    fn fits(&mut self, text: &str) -> bool {
        self.bytes += text.len();
        self.bytes <= MAX_BYTES
    }
}
