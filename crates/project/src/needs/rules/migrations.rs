//! Finds the command that applies the project's migration files, and checks that the deployment runs it.
//!
//! The release command runs against production at every deployment, so only a migration tool's standard
//! command is enabled automatically. Any other script is only named.

use super::{Findings, Store};
use crate::needs::code::{self, parent};
use crate::needs::project::Clue::{self, Code, File, Package};
use crate::needs::project::Project;
use crate::needs::{Need, Remedy};
use crate::pattern::{Pattern, capture, is_match};

/// Matches a command line that runs migrations.
pub(super) const MIGRATES: Pattern = r"(?m)\bmigrate($|[^\w=-])|migrations?:(run|up)|run-?[mM]igrations|\b(db|database|alembic|aerich)\b.* upgrade|db:prepare|(db|drizzle-kit)[ :]push|flask deploy|\b(init|create)[-_]?db\b";
/// Matches application code that runs migrations at startup.
const MIGRATES_IN_CODE: Pattern = r#"drizzle-orm/[\w-]+/migrator|\.migrate\s*\.latest\(|migrateToLatest\(|[rR]un_?[mM]igrations\(|(migrationsRun|synchronize): true|(?i:sequelize|db)\s*\.sync\(|(umzug|migrator)\.up\(|command\.upgrade\(|await (ensure|apply)\w*Migrat\w*\(|\.migrate\(\)|\n\s+(flask_migrate\.)?upgrade\(\w|prodMigrations|migrate!\(|AutoMigrate\("#;
/// Matches a command line that only applies existing migration files.
const ONLY_MIGRATES: Pattern = r"(?x)
    ^((npx|bunx|bundle\ exec|(uv|poetry|pipenv|pdm)\ run|python3?|php|node|ts-node)\ )*([\w./-]*/)?
    (manage\.py\ migrate|(alembic|aerich|flask\ db)\ upgrade(\ heads?)?|(rails|rake|sequelize(-cli)?)\ db:migrate
    |artisan\ migrate\ --force|prisma\ migrate\ deploy|(drizzle-kit|payload)\ migrate|knex\ migrate:latest
    |(node-pg-migrate|db-migrate|dbmate)\ up|mikro-orm\ migration:up|typeorm[\w./-]*(\ -d\ [\w./-]+)?\ migration:run)
    (\ (--no-?input|(--config|--schema|--knexfile|-d)[\ =][\w./-]+))*$";
/// Tools that can be used without migration files, each with its command for generating those files.
const GENERATORS: [(Pattern, &str); 2] =
    [(r"^drizzle-kit$", "npx drizzle-kit generate"), (r"^prisma$", "npx prisma migrate dev")];
const GENERATED_FILE: Pattern = r"meta/_journal\.json$|/migration\.sql$|(^|/)0000_\w+\.sql$";
/// Patterns for the names of package scripts that run migrations, in order of preference.
const SCRIPT_NAMES: [Pattern; 3] = [
    r"^((db|database|drizzle|prisma|knex|typeorm)[:-])?(migrat(e|ions?)[:-](prod|production|deploy))$|^db:deploy$",
    r"^((db|database|drizzle|prisma|knex|typeorm)[:-])?(migrate|migrat(e|ions?)[:-](run|up|latest|apply|db))$",
    r"^(db[:-]init|init[:-]?db|create[:-]?tables)$",
];
/// For each migration tool: how it is recognized, a file that marks the directory to run in, and its command.
const TOOLS: [(&[Clue], Pattern, &str); 15] = [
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
    (&[Package(r"^drizzle-kit$"), File(GENERATED_FILE)], r"drizzle\.config\.", "npx drizzle-kit migrate"),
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
        "bundle exec rails db:migrate",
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
    let stated = project.platforms.commands.get("release");
    if project.spec.release.is_some()
        || (stated.is_none() && (findings.store.is_none() || migrates_at_startup(project, findings)))
    {
        return;
    }
    if let Some(need) = incomplete_record(project) {
        return findings.add(need);
    }
    let from_platform = stated.map(|stated| {
        let migration = Migration { command: stated.value.clone(), evidence: stated.path.to_owned() };
        (migration, is_match(ONLY_MIGRATES, &stated.value))
    });
    let (recognized, others): (Vec<_>, Vec<_>) = from_platform
        .into_iter()
        .chain(package_scripts(project))
        .partition(|(_, only_migrates)| *only_migrates);
    let first = |list: Vec<(Migration, bool)>| list.into_iter().next().map(|(migration, _)| migration);
    let certain = first(recognized).or_else(|| django(project)).or_else(|| known_tool(project));
    let Some(Migration { command, evidence }) = certain else {
        return suggest(project, findings, first(others));
    };
    if let Some(stated) = stated.filter(|stated| !stated.value.ends_with(&command)) {
        findings.note(format!(
            "the release command only migrates; if `{}` in {} does more that each deployment needs, use that",
            stated.value, stated.path
        ));
    }
    if let Some(dockerfile) = project.own_dockerfile().filter(|_| is_left_out_of_image(project, &command)) {
        let need = Need::new(Need::IMAGE, format!("an image that can run `{command}`"), dockerfile);
        findings.add(need.advise("keep the migrations and their tool in the last stage"));
    }
    let rehearsal = (findings.store == Some(Store::Postgres)).then(|| {
        Remedy::set("release", "rehearse", true)
            .waiting_for(findings.postgres_variable().or(Some("DATABASE_URL")))
    });
    let need = Need::new("migrations", "its migrations, which nothing runs", evidence);
    findings.add(need.with([Remedy::set("release", "command", project.with_port(&command))]).with(rehearsal));
}

/// Names `own`, the project's custom migration command, but leaves the release command to the user.
fn suggest(project: &Project<'_>, findings: &mut Findings, own: Option<Migration>) {
    let Some(Migration { command, evidence }) = own else {
        findings.report.migrates_concurrently =
            findings.store == Some(Store::Postgres) && project.has_code(r"\bcreate_all\b|(?i:create table)");
        return findings.note(
            "no migrations were found; unless the application creates its tables when it starts, create them once with `temps run`",
        );
    };
    let need = Need::new("migrations", "its migrations, which nothing runs", evidence);
    findings.add(need.advise(format!(
        "if `{command}` is safe at every deployment, make it the `command` in [release]; otherwise run it once with `temps run`, and dismiss this need"
    )));
}

/// Returns a need if the project's migration files would not create its tables.
fn incomplete_record(project: &Project<'_>) -> Option<Need> {
    if let Some(path) = revision_without_tables(project) {
        return Some(Need::new("migrations", "the tables from which its migrations start", path).advise(
            "run its setup command once with `temps run`, and then make `alembic upgrade head` the `command` in [release]",
        ));
    }
    let (evidence, command) = match project.django {
        Some(manage) => (project.has_code(r"\(models\.Model\)") && project.file(r"migrations/\d").is_none())
            .then(|| (manage.to_owned(), "python manage.py makemigrations APP"))?,
        None if project.file(GENERATED_FILE).is_some() => return None,
        None => GENERATORS.iter().find_map(|(tool, command)| Some((project.package(tool)?, *command)))?,
    };
    Some(Need::new("migrations", "recorded migrations, which create its tables", evidence).advise(format!(
        "run `{command}` on your computer and commit the files; `temps deploy --dry-run` then names the release command"
    )))
}

fn migrates_at_startup(project: &Project<'_>, findings: &mut Findings) -> bool {
    // Do not count a script that migrates only when a variable enables it.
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
        // Instances can safely migrate concurrently only with these tools, which take a database lock.
        findings.report.migrates_concurrently =
            !project.has_package(r"^(prisma|rails|ecto_sql|sqlx|kysely)$");
        findings.note("the application migrates when it starts; as the [release] command, migrations would be guarded and rehearsed");
    }
    migrates
}

fn django(project: &Project<'_>) -> Option<Migration> {
    let manage = project.django?;
    let command = project.command_in(parent(manage), "python manage.py migrate --noinput");
    Some(Migration { command, evidence: manage.to_owned() })
}

/// Returns the package scripts named like migrations. The flag is true if a script does nothing but migrate.
fn package_scripts(project: &Project<'_>) -> Vec<(Migration, bool)> {
    let all = &project.scripts.package;
    let scripts = SCRIPT_NAMES.iter().flat_map(|names| all.iter().filter(|(name, _)| is_match(names, name)));
    let scripts = scripts.filter(|(_, line)| !is_match(r"^\S+$|development|docker|wrangler", line));
    Vec::from_iter(scripts.map(|(name, line)| {
        let has_hooks = ["pre", "post"].iter().any(|hook| all.contains_key(&format!("{hook}{name}")));
        let command = project.command_in("", &format!("npm run {name}"));
        (
            Migration { command, evidence: format!("the `{name}` script") },
            !has_hooks && is_match(ONLY_MIGRATES, line),
        )
    }))
}

/// Returns the path of Alembic's first revision, if it relies on tables that the application's own code creates.
fn revision_without_tables<'a>(project: &Project<'a>) -> Option<&'a str> {
    let (source, _) = project.find(r"(?m)^down_revision\b.*= None")?;
    let upgrade = source.code.split("def downgrade").next()?;
    (!is_match(r"create_table|create_all|execute", upgrade) && project.has_code(r"create_all\b"))
        .then_some(source.path)
}

fn known_tool(project: &Project<'_>) -> Option<Migration> {
    // Propose no command for Drizzle Kit before 0.21, because those versions cannot apply migrations.
    if is_match(r#""drizzle-kit": *"[\^~]?0\.(1?\d|20)\."#, project.tree.text("package.json")) {
        return None;
    }
    TOOLS.iter().find_map(|(clues, marker, command)| {
        let evidence = project.evidence(clues)?;
        let path = project.file(marker)?;
        let directory = parent(path);
        // Run in the project's root if the paths in the configuration file are relative to the root. Alembic
        // and Drizzle resolve paths against the working directory.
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
        Some(Migration { command, evidence })
    })
}

/// Returns whether a JavaScript command needs dev dependencies or source files that the image omits.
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
