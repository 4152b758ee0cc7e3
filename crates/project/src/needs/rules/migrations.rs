//! Finds the command that creates and migrates the database's tables, and checks that something runs it.

mod repeatable;
mod tables;

use self::repeatable::is_repeatable;
use super::{Findings, Store};
use crate::detect::is_safe_path;
use crate::needs::code::{self, parent};
use crate::needs::project::Clue::{self, Code, File, Package};
use crate::needs::project::Project;
use crate::needs::{Need, Remedy};
use crate::pattern::{Pattern, capture, is_match};

/// A command line that migrates.
pub(super) const MIGRATES: Pattern = r"(?m)\bmigrate($|[^\w=-])|migrations?:(run|up)|run-?[mM]igrations|\b(db|database|alembic|aerich)\b.* upgrade|db:prepare|(db|drizzle-kit)[ :]push|flask deploy|\b(init|create)[-_]?db\b";
/// Code by which an application migrates when it starts.
const MIGRATES_IN_CODE: Pattern = r#"drizzle-orm/[\w-]+/migrator|\.migrate\s*\.latest\(|migrateToLatest\(|[rR]un_?[mM]igrations\(|(migrationsRun|synchronize): true|(?i:sequelize|db)\s*\.sync\(|(umzug|migrator)\.up\(|command\.upgrade\(|await (ensure|apply)\w*Migrat\w*\(|\.migrate\(\)|\n\s+(flask_migrate\.)?upgrade\(\w|prodMigrations|migrate!\(|AutoMigrate\("#;
/// `temps run` cannot create tables for an application that crashes without them, because it needs a live release.
const RUN_ONCE: &str = "the `command` in [release]; unless it is safe to repeat, remove it after the first deployment and deploy again";
const SEED_FILE: Pattern = r"(^|/)seed(s|ers)?[/.]";
/// The names of package scripts that migrate, with the best first.
const SCRIPT_NAMES: [Pattern; 3] = [
    r"^((db|database|drizzle|prisma|knex|typeorm)[:-])?(migrat(e|ions?)[:-](prod|production|deploy))$|^db:deploy$",
    r"^((db|database|drizzle|prisma|knex|typeorm)[:-])?(migrate|migrat(e|ions?)[:-](run|up|latest|apply|db))$",
    r"^(db[:-]init|init[:-]?db|create[:-]?tables)$",
];
/// For each migration tool: how it is recognized, a file that marks the directory to run in, and its command.
const TOOLS: [(&[Clue], Pattern, &str); 17] = [
    (&[Package(r"^flask-migrate$"), File(r"versions/.*\.py$")], r"^[^/]+$", "flask db upgrade"),
    (
        &[Package(r"^litestar"), File(r"versions/.*\.py$"), Code(r"advanced_alchemy")],
        r"^[^/]+$",
        "litestar database upgrade --no-prompt",
    ),
    (&[Package(r"^alembic$"), File(r"versions/.*\.py$")], r"(^|/)alembic\.ini$", "alembic upgrade head"),
    (&[Package(r"^aerich$")], r"pyproject\.toml$", "aerich upgrade"),
    (&[Package(r"^@adonisjs/lucid$")], r"(^|/)ace(\.js)?$", "node ace migration:run --force"),
    (&[Package(r"^payload$"), File(r"migrations/index\.ts$")], r"package\.json$", "npx payload migrate"),
    (
        &[Package(r"^prisma$"), File(r"migrations/.*/migration\.sql$")],
        r"package\.json$",
        "npx prisma migrate deploy",
    ),
    (&[Package(r"^prisma$"), File(r"\.prisma$")], r"package\.json$", "npx prisma db push"),
    (
        &[
            Package(r"^drizzle-(kit|orm)$"),
            File(r"meta/_journal\.json$|/migration\.sql$|(^|/)0000_\w+\.sql$"),
        ],
        r"drizzle\.config\.|package\.json$",
        "npx drizzle-kit migrate",
    ),
    (&[Package(r"^drizzle-kit$")], r"drizzle\.config\.", "npx drizzle-kit push"),
    (&[Package(r"^knex$"), File(r"migrations/")], r"knexfile\.", "npx knex migrate:latest"),
    (
        &[Package(r"^sequelize-cli$"), File(r"migrations/.*js$")],
        r"package\.json$",
        "npx sequelize-cli db:migrate",
    ),
    (&[Package(r"^node-pg-migrate$"), File(r"migrations/")], r"package\.json$", "npx node-pg-migrate up"),
    (
        &[Package(r"^(rails|railties)$"), File(r"^db/(migrate/|\w*schema\.rb)")],
        r"^Gemfile$",
        "bundle exec rails db:prepare",
    ),
    (
        &[Package(r"^laravel/framework$"), File(r"^database/migrations/")],
        r"^artisan$",
        "php artisan migrate --force",
    ),
    (
        &[Package(r"doctrine-migrations-bundle$"), File(r"migrations/.*php$")],
        r"^composer\.json$",
        "php bin/console doctrine:migrations:migrate --no-interaction",
    ),
    (&[Package(r"^ecto_sql$"), File(r"^rel/overlays/bin/migrate$")], r"^mix\.exs$", "bin/migrate"),
];

struct Migration {
    command: String,
    evidence: String,
}

pub(super) fn check(project: &Project<'_>, findings: &mut Findings) {
    if project.spec.release.is_some() {
        return;
    }
    let stated = project.platforms.commands.get("release");
    if stated.is_some_and(|stated| stated.value.contains("alembic "))
        && let Some(path) = revision_without_tables(project)
    {
        let need = Need::new("migrations", "the tables from which its migrations start", path);
        return findings.add(need.advise(
            "for a new database, make its setup command the `command` in [release]; from the second deployment on, use `alembic upgrade head`",
        ));
    }
    if stated.is_none() && (findings.store.is_none() || migrates_at_startup(project, findings)) {
        return;
    }
    let stated =
        stated.map(|stated| Migration { command: stated.value.clone(), evidence: stated.path.to_owned() });
    let (adopted, unverified) = match stated {
        Some(stated) if is_repeatable(project, &stated.command) => (Some(stated), None),
        other => (None, other),
    };
    let found =
        adopted.or_else(|| [django, package_script, known_tool].iter().find_map(|find| find(project)));
    let Some(Migration { command, evidence }) = found.or_else(|| tables::find_command(project, findings))
    else {
        return advise(project, findings, unverified);
    };
    findings.report.notes.extend(unverified.map(|Migration { command, evidence }| {
        format!("`{command}` in {evidence} is not used, because it may delete or duplicate data when it runs again")
    }));
    if let Some(dockerfile) = project.own_dockerfile().filter(|_| is_left_out_of_image(project, &command)) {
        let need = Need::new(Need::IMAGE, format!("an image that can run `{command}`"), dockerfile);
        findings.add(need.advise("keep the migrations and their tool in the last stage"));
    }
    if let Some(seeds) = project.file(SEED_FILE) {
        findings.note(format!(
            "nothing loads the seeds in {seeds}; if the application needs them, do that once with `temps run`"
        ));
    }
    let rehearsal =
        (findings.store == Some(Store::Postgres)).then(|| Remedy::set("release", "rehearse", true));
    let need = Need::new("migrations", "its migrations, which nothing runs", evidence);
    findings.add(need.with([Remedy::set("release", "command", project.with_port(&command))]).with(rehearsal));
}

/// Reports a command that may be unsafe to repeat, or missing tables, without writing a release command.
fn advise(project: &Project<'_>, findings: &mut Findings, stated: Option<Migration>) {
    let script = || migration_scripts(project).next().map(|(name, line)| run_script(project, name, line));
    if let Some(Migration { command, evidence }) = stated.or_else(script) {
        let advice = format!("check whether `{command}` deletes or adds data, and make it {RUN_ONCE}");
        findings.add(Need::new("migrations", "its migrations, which nothing runs", evidence).advise(advice));
    } else if let Some(path) = tables::created_by_hand(project) {
        let need = Need::new("migrations", "its tables, which nothing creates", path);
        findings.add(need.advise(format!("create them with {RUN_ONCE}")));
    } else {
        findings.report.migrates_concurrently =
            findings.store == Some(Store::Postgres) && project.has_code(tables::CREATES_TABLES);
    }
}

/// Nobody can sign up if a user refers to a role that only the seeds create.
pub(super) fn check_seeds(project: &Project<'_>, findings: &mut Findings) {
    let release = project.spec.release.as_ref().map_or("", |release| &release.command);
    let creators = Vec::from_iter(
        project.find_all(r"(?i)\brole\.(create|upsert|updateOrCreate)|insert(\(| into )\W?roles?\b"),
    );
    if let Some((source, _)) = creators.first()
        && creators.iter().all(|(source, _)| is_match(SEED_FILE, source.path))
        && !format!("{}{}", project.startup, project.scripts.expand(release)).contains("seed")
        && !project.has_code(r"(?m)^(import|from) .*[/.]seeds?\b")
    {
        let need = Need::new("seeds", "the roles that only its seeds create", source.path);
        findings.add(need.advise(
            "check the seeds for demo accounts, load them once with `temps run`, and dismiss this need",
        ));
    } else if let Some(path) = tables::setup_with_rows(project)
        && (release.is_empty() || is_match(r"create_all|db upgrade$", release))
    {
        let need = Need::new("seeds", "the rows that only its setup code adds", path);
        findings.add(need.advise("check that code for demo accounts and deletions, run it once with `temps run`, and dismiss this need"));
    }
}

fn migrates_at_startup(project: &Project<'_>, findings: &mut Findings) -> bool {
    // A script may migrate only if a variable tells it to.
    let is_optional = |line: &str| {
        is_match(r"\bif .*\$\{?\w*MIGRAT", line) && !is_match(r"(?i)!=|skip|disable|:-(true|1|yes)", line)
    };
    let in_command = is_match(MIGRATES, &project.startup) && !project.startup.lines().any(is_optional);
    let is_loaded = |path: &str| {
        !is_match(r"(?i)migrat|seed|scripts/|(^|/)(cli|commands|alembic)\b|setup|reset", path)
            || path.contains("plugins/")
            || code::file_name(path)
                .split_inclusive('.')
                .next()
                .is_some_and(|stem| project.startup.contains(stem))
    };
    let imports =
        project.find_all(r#"(from |import[ (]|require\()["'][.$@~#][^"']*/migrat(e|or|ions?)(\.\w+)?["']"#);
    let imports = imports.filter(|_| !project.has_package(r"^payload$"));
    let in_code = || {
        project.django.is_none()
            && project.find_all(MIGRATES_IN_CODE).chain(imports).any(|(source, _)| is_loaded(source.path))
    };
    let migrates = in_command || in_code();
    if migrates && findings.store == Some(Store::Postgres) {
        // These tools take a lock, so several instances can start at once.
        findings.report.migrates_concurrently =
            !project.has_package(r"^(prisma|rails|ecto_sql|sqlx|kysely)$");
        findings.note("the application migrates when it starts; as the [release] command, migrations would be guarded and rehearsed");
    }
    migrates
}

fn django(project: &Project<'_>) -> Option<Migration> {
    let manage = project.django?;
    let lacks_migrations = project.has_code(r"\(models\.Model\)") && project.file(r"migrations/\d").is_none();
    let flag = if lacks_migrations { " --run-syncdb" } else { "" };
    let mut command =
        project.command_in(parent(manage), &format!("python manage.py migrate --noinput{flag}"));
    if project.has_code(r"db\.DatabaseCache") {
        let next = project.command_in(parent(manage), "python manage.py createcachetable");
        command = format!("{command} && {}", next.rsplit("&& ").next()?);
    }
    Some(Migration { command, evidence: manage.to_owned() })
}

fn package_script(project: &Project<'_>) -> Option<Migration> {
    // AdonisJS asks before it migrates in production, and Drizzle's script does nothing without migration files.
    if known_tool(project).is_some_and(|tool| is_match(r"node ace|drizzle-kit push", &tool.command)) {
        return None;
    }
    let (name, line) =
        migration_scripts(project).find(|(name, _)| is_repeatable(project, &format!("npm run {name}")))?;
    Some(run_script(project, name, line))
}

fn migration_scripts<'a>(project: &'a Project<'_>) -> impl Iterator<Item = (&'a String, &'a String)> {
    let scripts = SCRIPT_NAMES
        .iter()
        .flat_map(|names| project.scripts.package.iter().filter(|(name, _)| is_match(names, name)));
    scripts.filter(|(_, line)| !is_match(r"^\S+$|development|docker|wrangler", line)).take(4)
}

fn run_script(project: &Project<'_>, name: &str, line: &str) -> Migration {
    // The image has no `.env`, and Node refuses to start without a file that it is told to load.
    let command = match capture(r"( --env-file[= ]\S+)", line) {
        Some(flag) => format!("PATH=node_modules/.bin:$PATH; {}", line.replace(flag, "")),
        None => project.command_in("", &format!("npm run {name}")),
    };
    Migration { command, evidence: format!("the `{name}` script") }
}

/// Returns Alembic's first revision, if it starts from tables that the application's own code creates.
fn revision_without_tables<'a>(project: &Project<'a>) -> Option<&'a str> {
    let (source, _) = project.find(r"(?m)^down_revision\b.*= None")?;
    let upgrade = source.code.split("def downgrade").next()?;
    (!is_match(r"create_table|create_all|execute", upgrade) && project.has_code(r"create_all\b"))
        .then_some(source.path)
}

fn known_tool(project: &Project<'_>) -> Option<Migration> {
    if revision_without_tables(project).is_some() {
        return None;
    }
    TOOLS.iter().find_map(|(clues, marker, command)| {
        let evidence = project.evidence(clues)?;
        let path = project.file(marker)?;
        let directory = parent(path);
        // These tools resolve the paths in their configuration against the directory in which they run.
        let is_for_top = !directory.is_empty()
            && is_match(r"(alembic|drizzle)[^/]*$", path)
            && project.tree.text(path).contains(directory)
            && !["package.json", "pyproject.toml", "requirements.txt"]
                .iter()
                .any(|name| project.tree.has_file(&format!("{directory}/{name}")));
        let command = match command.strip_prefix("alembic ") {
            _ if !is_for_top => project.command_in(directory, command),
            Some(arguments) => project.command_in("", &format!("alembic --config {path} {arguments}")),
            None => project.command_in("", &format!("{command} --config {path}")),
        };
        // With `strict`, Drizzle waits for a confirmation of every change. Without, it still asks before it deletes data.
        let command = if command.contains("drizzle-kit push")
            && project.tree.text(path).contains("strict: true")
            && is_safe_path(project.image_path(path).trim_start_matches('/'))
        {
            format!("sed -i 's/strict: true/strict: false/' {} && {command}", project.image_path(path))
        } else {
            command
        };
        Some(Migration { command, evidence })
    })
}

/// Returns whether a JavaScript command needs development packages or sources that the image evidently lacks.
fn is_left_out_of_image(project: &Project<'_>, command: &str) -> bool {
    let text = project.scripts.expand(command);
    let Some(tool) = capture(r"\b(drizzle-kit|prisma|tsx|ts-node|vite-node|knex|sequelize-cli)\b", &text)
    else {
        return false;
    };
    let dockerfile = &project.dockerfile;
    let is_pruned = project.manifest["dependencies"][tool].is_null()
        && is_match(r"--omit.dev|--prod|only.prod", &dockerfile.steps);
    let copies = |pattern| dockerfile.image.copies.iter().any(|copy| is_match(pattern, &copy.source));
    let has_sources = copies(r"^(/app|/usr/src/app)?$|drizzle|prisma|migrat|/(src|db)$");
    let is_self_contained = copies(r"\.next/standalone|\.output") && !copies(r"node_modules");
    ((is_pruned || is_self_contained) && !dockerfile.steps.contains(tool)) || !has_sources
}
