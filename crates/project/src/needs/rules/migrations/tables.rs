//! Creates the tables of an application that has no migration tool.

use super::repeatable::{is_repeatable, only_creates_tables};
use super::{MIGRATES, Migration};
use crate::detect::is_safe_path;
use crate::needs::code;
use crate::needs::project::{Project, Source};
use crate::needs::rules::{Findings, Store};
use crate::pattern::{Pattern, capture, capture_all, find_all, is_match};

pub(super) const CREATES_TABLES: Pattern = r"\bcreate_all\b|(?i:create table)";
/// For each driver, a command that loads FILE into the database at SOURCE, but only if that has no tables.
const SCHEMA_LOADERS: [(Pattern, &str); 2] = [
    (
        r"^pg$",
        "node -e 'const db = new (require(\"pg\").Client)(process.env.SOURCE); db.connect().then(async () => { \
         if (!(await db.query(\"TABLES\")).rowCount) await db.query(fs.readFileSync(\"FILE\", \"utf8\")); await db.end() })'",
    ),
    (
        r"^psycopg2",
        "python -c 'import os, psycopg2; db = psycopg2.connect(os.environ[\"SOURCE\"]); c = db.cursor(); \
         c.execute(\"TABLES\"); c.rowcount or c.execute(open(\"FILE\").read()); db.commit()'",
    ),
];
const LIST_TABLES: &str = "select 1 from pg_stat_user_tables";
/// The only calls that a Python function may make, if it is to create the tables at every deployment.
const PLAIN_CALL: Pattern = r"^(connect|get_(db|conn)(_?connection|ection)?|cursor|execute|executescript|commit|close|closing|app_context|print)$";
const MAX_CALLS: usize = 8;
const CREATE_FLASK_MODELS: &str = "python -c 'import os, flask.cli; flask.cli.load_dotenv(); \
    app = flask.cli.ScriptInfo(os.getenv(\"FLASK_APP\")).load_app(); \
    app.app_context().push(); db = app.extensions[\"sqlalchemy\"]; getattr(db, \"db\", db).create_all()'";

/// Finds a command that creates the missing tables and is safe to repeat.
pub(super) fn find_command(project: &Project<'_>, findings: &Findings) -> Option<Migration> {
    let found = [flask_models, main_block, setup_program].iter().find_map(|find| find(project));
    let (command, path) = found.or_else(|| schema_loader(project, findings))?;
    Some(Migration { command: project.command_in("", &command), evidence: path.to_owned() })
}

/// Returns the file with the tables, if the application does not create them when it starts.
pub(super) fn created_by_hand<'a>(project: &Project<'a>) -> Option<&'a str> {
    manual_creator(project).or_else(|| schema_file(project)).or_else(|| standalone_creator(project))
}

/// Returns the file with Flask code that adds rows after it has created the tables, and that no server runs.
pub(super) fn setup_with_rows<'a>(project: &Project<'a>) -> Option<&'a str> {
    project.package(r"^flask-sqlalchemy$").filter(|_| !is_match(MIGRATES, &project.startup))?;
    let mut calls = project.find_all(r"(?m)^ +(db\.create_all|upgrade)\(\)").take(MAX_CALLS);
    calls.find_map(|(source, found)| {
        let mut rest =
            source.code[found.range.end..].lines().take_while(|line| !is_match(r"^[^ ]|^ *(@|def )", line));
        let adds_rows = rest.any(|line| is_match(r"(?i)session\.add|(seed|insert|role|admin)\w*\(", line));
        (adds_rows && is_run_by_hand(project, source, found.range.end)).then_some(source.path)
    })
}

/// Returns a Python file that creates tables, if all such code runs only when someone starts it by hand.
fn manual_creator<'a>(project: &Project<'a>) -> Option<&'a str> {
    let calls = Vec::from_iter(project.find_all(CREATES_TABLES).take(MAX_CALLS));
    let is_manual = calls.iter().all(|(source, found)| {
        is_match(r"\.py$", source.path) && is_run_by_hand(project, source, found.range.start)
    });
    calls.first().filter(|_| is_manual).map(|(source, _)| source.path)
}

/// Returns whether the Python code at `position` is part of a command, or of a function that only commands use.
fn is_run_by_hand(project: &Project<'_>, source: &Source<'_>, position: usize) -> bool {
    let is_only_for_commands = |name: &str| {
        let uses = project
            .sources
            .iter()
            .flat_map(|source| source.code.match_indices(name).map(move |(start, _)| (source, start)));
        let uses = uses
            .take(4 * MAX_CALLS)
            .filter(|(source, start)| !is_match(r"\b(def|import) ", code::before(&source.code, *start)));
        let uses = Vec::from_iter(uses);
        !uses.is_empty() && uses.iter().all(|(source, start)| is_in_command(project, source, *start))
    };
    is_in_command(project, source, position)
        || capture(r"\bdef (\w*(?:db|database|tables)\w*)", &code::enclosing_blocks(&source.code, position))
            .is_some_and(is_only_for_commands)
}

fn is_in_command(project: &Project<'_>, source: &Source<'_>, position: usize) -> bool {
    let blocks = code::enclosing_blocks(&source.code, position);
    let commands = capture_all(r"@[\w.]+\.command\b.*\n(?:\s*@.*\n)*\s*(def \w+\()", &source.code);
    let is_program =
        blocks.contains("__main__") || is_match(r"(^|/)(scripts/|reset|seed|populate)", source.path);
    commands.iter().any(|head| blocks.contains(head))
        || (is_program && !project.startup.contains(source.path))
}

/// Finds a function in the served Flask module that does nothing but create tables, and that the production server
/// never calls.
fn main_block<'a>(project: &Project<'a>) -> Option<(String, &'a str)> {
    project.package(r"^flask")?;
    let path = manual_creator(project)?;
    let module = project.python_module(path);
    if !is_match(r"^[a-zA-Z_][\w.]*$", &module) || !project.startup.contains(&format!(" {module}:app")) {
        return None;
    }
    let text = project.tree.text(path);
    let functions =
        find_all(r"(?m)^[^@\n]*\ndef ((?:init|initialize|create|setup)_(?:db|database|tables))\(\)", text);
    let [function] = &functions[..] else { return None };
    // The lines of a SQL string need not be indented.
    let body = capture(r"(?s)^(.*?)(?:\n(?:def |class |if |@)|$)", &text[function.range.end..])?;
    // The first alternatives skip strings.
    let calls = capture_all(r#"(?s:"{3}.*?"{3}|'{3}.*?'{3})|"[^"\n]*"|'[^'\n]*'|(\w+)\("#, body);
    let is_plain = calls.iter().all(|name| name.is_empty() || is_match(PLAIN_CALL, name))
        && !is_match(r#"execute\w*\(\s*[^\s"']"#, body);
    let name = function.groups[0];
    let command = format!("python -c 'from {module} import app, {name}; app.app_context().push(); {name}()'");
    (is_plain && only_creates_tables(body)).then_some((command, path))
}

/// Returns the only file that creates tables, if it is a program that nothing imports or starts.
fn standalone_creator<'a>(project: &Project<'a>) -> Option<&'a str> {
    let mut creators = project.sources.iter().filter(|source| is_match(CREATES_TABLES, &source.code));
    let path = creators.next().filter(|_| creators.next().is_none())?.path;
    let stem = capture(r"(?:^|/)((?:db_)?(?:init|create|setup|populate)[\w-]*)\.(?:py|[cm]?[jt]s)$", path)?;
    let imports = |line: &str| line.contains(stem) && is_match(r"import|require|from", line);
    let is_used = project.startup.contains(stem)
        || path.contains("plugins/")
        || project.sources.iter().any(|source| source.path != path && source.code.lines().any(imports));
    (!is_used && is_safe_path(path)).then_some(path)
}

fn setup_program<'a>(project: &Project<'a>) -> Option<(String, &'a str)> {
    let path = standalone_creator(project)?;
    let script = project
        .scripts
        .package
        .iter()
        .find(|(name, line)| line.contains(path) && is_match(r"^[\w:-]+$", name));
    let command = match script {
        Some((name, _)) => format!("npm run {name}"),
        None if is_match(r"\.py$", path) => return None,
        None => format!("node {path}"),
    };
    is_repeatable(project, &command).then_some((command, path))
}

/// Returns the SQL file with the tables, unless the application loads it when it starts.
fn schema_file<'a>(project: &Project<'a>) -> Option<&'a str> {
    let files = project.paths.iter().copied().filter(|path| is_match(r"\.sql$", path)).take(8);
    let path = files
        .filter(|path| is_match(CREATES_TABLES, project.tree.text(path)))
        .min_by_key(|path| path.contains("migrat"))?;
    let mut loaders = project.find_all(r#"\.sql["'`]|(?i:create table)|create_all|migrations"#);
    let is_loaded = loaders.any(|(source, _)| {
        !source.path.starts_with("scripts/") && !is_match(r"\.command\(.init-?db", &source.code)
    });
    (!is_loaded).then_some(path)
}

fn schema_loader<'a>(project: &Project<'a>, findings: &Findings) -> Option<(String, &'a str)> {
    let path = schema_file(project).filter(|path| is_safe_path(path) && !is_match(r"migrat|\d", path))?;
    // These need psql or more privileges.
    let is_plain = !is_match(
        r"(?im)^\\|(create|drop) (database|role|user|schema)|owner to|^grant ",
        project.tree.text(path),
    );
    let is_in_image = project.dockerfile.inputs.contains("");
    let source = findings.remedies().find(|remedy| remedy.creates_value())?.variable()?;
    let (_, loader) = SCHEMA_LOADERS.iter().find(|(driver, _)| project.has_package(driver))?;
    (is_plain && is_in_image && findings.store == Some(Store::Postgres) && source.contains("DATABASE")).then(
        || (loader.replace("TABLES", LIST_TABLES).replace("SOURCE", source).replace("FILE", path), path),
    )
}

/// Creates the tables of the served application's models, without any of the project's own setup code.
fn flask_models<'a>(project: &Project<'a>) -> Option<(String, &'a str)> {
    project.package(r"^flask-sqlalchemy$")?;
    let path = if project.has_code(r"\bcreate_all\b") {
        manual_creator(project).or_else(|| standalone_creator(project))?
    } else {
        let has_other_schema =
            project.has_code(CREATES_TABLES) || project.file(r"versions/.*\.py$").is_some();
        project.find(r"\bdb\.Model\b").filter(|_| !has_other_schema)?.0.path
    };
    Some((CREATE_FLASK_MODELS.to_owned(), path))
}
