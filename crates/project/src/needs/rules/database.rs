//! Decides which database an application uses, and which variables hold the database's address.

use temps_core::model::DatabaseEngine;

use super::connection::{Connection, Naming, SECONDARY_NAME, still_needed};
use super::{Findings, Store};
use crate::needs::project::Clue::{self, Code, NoCode, Package};
use crate::needs::project::Project;
use crate::needs::variables::Variable;
use crate::needs::{Need, Remedy};
use crate::pattern::{Pattern, capture, is_match};

const POSTGRES: [&[Clue]; 4] = [
    &[Package(
        r"^(pg|pg-promise|postgres|slonik|psycopg.*|asyncpg|pg8000|django(-on)?-heroku|postgrex|tokio-postgres|@(payloadcms|mikro-orm|fastify)/.*postgres.*)$|/lib/pq|/jackc/pgx|/driver/postgres",
    )],
    &[Package(r"prisma|drizzle-orm"), Code(r#"(provider += |dialect: )["']postgresql"#)],
    &[Package(r"^(sqlx|diesel|sea-orm)$"), Code(r"PgPool|PgConnection|Postgres")],
    &[Code(r#"["']django\.db\.backends\.postgresql"#), NoCode(r"sqlite")],
];
pub(super) const SQLITE: [&[Clue]; 2] = [
    &[Package(
        r"^sql\.js$|^(better-sqlite3.*|sqlite3?|aiosqlite|rusqlite|libsql|@libsql/client|ecto_sqlite3)$|/(go-|db-)?sqlite3?$",
    )],
    &[Code(
        r#"backends\.sqlite3|sqlite(\+\w+)?:/{3}|(bun|node):sqlite|sqlite3\.connect\(|provider += "sqlite|Sqlite(Pool|Database)"#,
    )],
];
/// Databases that Temps does not manage.
const OTHERS: [(&str, Pattern); 2] = [
    ("MySQL", r"^(mysql2?|mariadb|mysqlclient|pymysql|trilogy|mysql-connector.*)$|go-sql-driver/mysql"),
    ("MongoDB", r"^(mongoose|mongodb|pymongo|motor|mongoengine|mongoid|@payloadcms/db-mongodb)$"),
];
const EXTENSIONS: [(&str, Pattern); 2] = [
    ("vector", r"\bpgvector\b|\bvector\(.\w+., \{ dimensions"),
    ("postgis", r"backends\.postgis|\bgeoalchemy2\b"),
];
pub(super) const NAMING: Naming = Naming {
    url_name: r"(^|_)(DATABASE|DB|POSTGRES|POSTGRESQL|PG|SQLALCHEMY|MYSQL|MONGO|MONGODB)_(\w+_)?(URL|URI|DSN|STRING)$|^(DIRECT_URL|CONNECTION_STRING)$",
    url_value: r"^(postgres(ql)?|psql|sqlite)(\+\w+)?://.",
    part_name: r"(?:^|_)(?:DATABASE|DB|POSTGRESQL|POSTGRES|PG|PSQL|SQL|RDS)_?(\w+)$",
    part_statement: Some(r#"^\s*(?:["'](HOST|PORT|USER|PASSWORD|NAME)["']|(dbName|database)):"#),
    excluded_name: r"REDIS|CELERY|CLICKHOUSE|INFLUX|GEO|MAIL|MYSQL_DATABASE$",
};
/// Matches the name of a variable that selects the database engine, such as `DB_ENGINE`.
const SELECTOR: Pattern = r"(^|_)(DB|DATABASE|SQL|POSTGRES)_?(ENGINE|CLIENT|TYPE|DIALECT|DRIVER|CONNECTION|BACKEND|PROVIDER|ADAPTER|VENDOR)$";
const POSTGRES_NAME: Pattern = r"(?i)^([\w.]*postgres[\w+]*|pg|pgsql)$";
const POSTGRES_SPELLINGS: [&str; 4] = ["postgres", "postgresql", "pg", "pgsql"];

pub(super) fn check(project: &Project<'_>, findings: &mut Findings) {
    let connection = Connection::find(project, &NAMING);
    let evidence_of = |table: &[&[Clue]]| table.iter().find_map(|clues| project.evidence(clues));
    let has_sqlite = evidence_of(&SQLITE).is_some();
    // For Laravel, use `DB_CONNECTION` to identify the database, because Laravel includes all drivers.
    let chosen = project.variables.get("DB_CONNECTION").and_then(|variable| {
        variable.examples.first().map(|example| example.value.as_str()).or(variable.default_value())
    });
    let laravel = project.package(r"^laravel/framework$");
    let is_for_mysql = matches!(chosen, Some("mysql" | "mariadb"));
    let other = OTHERS
        .iter()
        .find_map(|(name, drivers)| Some((Store::Other, *name, project.package(drivers)?)))
        .or(laravel.clone().map(|package| (Store::Other, "MySQL", package)));
    // Accept a PostgreSQL URL in an example as evidence, because the driver may be an indirect dependency.
    let is_only_example = |url: &&&Variable<'_>| url.sample_like(r"^postgres").is_some() && !has_sqlite;
    let postgres = evidence_of(&POSTGRES)
        .or(laravel.filter(|_| !is_for_mysql))
        .or_else(|| connection.urls.iter().find(is_only_example).map(|_| "an example URL".to_owned()));
    // Assume SQLite if there is no other driver, because Django and SQLAlchemy need no package for it.
    let is_only_driver = postgres.is_none()
        && project.has_package(r"^(dj-database-url|django-environ|(flask-)?sqlalchemy|sqlmodel)$")
        && (other.is_none() || is_match(r"(?i)sqlite", project.tree.text("README.md")))
        && !connection.urls.is_empty();
    if (is_only_driver || has_sqlite) && (postgres.is_none() || prefers_sqlite(project, &connection)) {
        findings.store = Some(Store::Sqlite);
        return;
    }
    let Some((store, name, driver)) =
        postgres.map(|driver| (Store::Postgres, "PostgreSQL", driver)).or(other)
    else {
        return;
    };
    findings.store = Some(store);
    connection.claim(findings);
    let address = connection.addresses().next();
    let may_be_linked =
        !project.spec.network.links.is_empty() || (address.is_none() && project.is_set("DATABASE_URL"));
    if connection.is_configured(project) || may_be_linked {
        return;
    }
    let evidence = address.map_or(driver.clone(), |variable| format!("{driver}, {}", variable.evidence()));
    let need = Need::new("database", format!("a {name} database"), evidence);
    findings.add(match (store, address) {
        (_, None) => {
            need.advise("no variable for its address was found; make the application read DATABASE_URL")
        }
        (Store::Postgres, Some(_)) => {
            need.with(still_needed(project, postgres_remedies(project, &connection)))
        }
        (Store::Other | Store::Sqlite, Some(variable)) => need
            .advise(format!(
                "Temps does not manage {name}; use a hosted server, or deploy its image and link to it"
            ))
            .with([variable.ask()]),
    });
}

/// Returns whether to use SQLite for an application that also supports PostgreSQL. PostgreSQL is preferred,
/// because it allows several machines. SQLite is chosen only if the project is clearly deployed with it.
fn prefers_sqlite(project: &Project<'_>, connection: &Connection<'_>) -> bool {
    let is_sqlite = |value: &String| is_match(r"sqlite|\.db$", value);
    if project.spec.variables.values().any(|value| is_sqlite(&value.0)) {
        return true;
    }
    if connection.addresses().any(|variable| project.is_set(&variable.name)) {
        return false;
    }
    // Code that always passes `check_same_thread` needs SQLite, because PostgreSQL drivers reject the option.
    if project.find(r"check_same_thread").is_some_and(|(source, _)| {
        !is_match(r"(?i)\bif\b.*(sqlite|postgres|_url)", &source.code) && source.code.contains("connect_args")
    }) {
        return true;
    }
    let is_deployed_with_postgres = project.platforms.service(r"postg|pgvector").is_some();
    let has_volumes = !project.platforms.mounts.is_empty() || !project.dockerfile.image.volumes.is_empty();
    connection.addresses().all(|variable| variable.reads.is_empty() && !is_deployed_with_postgres)
        || project.dockerfile.image.variables.values().any(is_sqlite)
        || (has_volumes && !is_deployed_with_postgres)
        || project.spec.volumes.values().any(|path| !is_match(r"upload|media|files", path))
}

fn postgres_remedies(project: &Project<'_>, connection: &Connection<'_>) -> Vec<Remedy> {
    let urls = connection.urls.iter().filter(|variable| !variable.is_named(r"MYSQL|MONGO|SQLITE"));
    let urls: Vec<_> = urls.map(|variable| (variable, driver_scheme(project, variable))).collect();
    let is_taken = urls.iter().any(|(variable, scheme)| variable.name == "DATABASE_URL" && scheme.is_some());
    let source = connection.missing_source(project).unwrap_or(if is_taken {
        "MANAGED_DATABASE_URL"
    } else {
        "DATABASE_URL"
    });
    let extensions =
        EXTENSIONS.iter().filter(|(_, code)| project.has_code(code)).map(|(name, _)| *name).collect();
    let mut remedies =
        vec![Remedy::Database { engine: DatabaseEngine::Postgres, variable: source.to_owned(), extensions }];
    for (variable, scheme) in urls.into_iter().filter(|(variable, _)| variable.name != source) {
        remedies.push(variable.derive_from(&match scheme {
            Some(scheme) => format!("{scheme}://${{{source}.without_scheme}}"),
            None => format!("${{{source}}}"),
        }));
    }
    remedies.extend(connection.derive_parts(source));
    remedies.extend(project.variables.values().filter_map(|variable| select_postgres(project, variable)));
    remedies.into_iter().map(|remedy| remedy.waiting_for(Some(source))).collect()
}

/// Returns a URL scheme that names SQLAlchemy's driver, or `None` if plain `postgresql` works.
fn driver_scheme<'a>(project: &Project<'_>, variable: &'a Variable<'_>) -> Option<&'a str> {
    // Name psycopg2 in the URL if SQLAlchemy is not pinned, because version 2.1 changed the default driver.
    let is_pinned = project.file(r"(uv|poetry|Pipfile|pdm)\.lock$").is_some()
        || project
            .paths
            .iter()
            .filter(|path| is_match(r"requirements.*\.txt$|pyproject\.toml$", path))
            .take(8)
            .any(|path| is_match(r#"(?im)(^|")sqlalchemy(\[\w+\])? *==(1|2\.0)"#, project.tree.text(path)));
    if project.has_package(r"sqlalchemy|sqlmodel")
        && project.has_package(r"^psycopg2")
        && !project.has_package(r"^(asyncpg|psycopg|django)$")
        && !is_pinned
        && !project.has_code(r#"psycopg2\.connect|with\(+["']postgresql:"#)
        && !project.startup.contains(&variable.name)
    {
        return Some("postgresql+psycopg2");
    }
    if let Some(url) = variable.sample_like(r"^postgres(ql)?(\+\w+)?://") {
        return capture(r"^(\w+\+\w+):", url);
    }
    if !project.has_package(r"sqlalchemy|sqlmodel") || project.has_code(r"replace\([^)]*\+(asyncpg|psycopg)")
    {
        None
    } else if project.has_package(r"^asyncpg$") && !variable.is_named(r"(^|_)SYNC") {
        Some("postgresql+asyncpg")
    } else {
        (!project.has_package(r"^psycopg2") && project.has_package(r"^psycopg"))
            .then_some("postgresql+psycopg")
    }
}

/// Returns a remedy that changes `variable`, if its value would stop the application from using the managed
/// database.
fn select_postgres(project: &Project<'_>, variable: &Variable<'_>) -> Option<Remedy> {
    if variable.is_named(r"(^|_)(USE_(POSTGRES\w*|PG)|POSTGRES(_ENABLED)?)$") {
        return Some(variable.switch_on());
    }
    if variable.is_named(r"(^|_)USE_SQLITE3?$") && variable.is_on_by_default() {
        return Some(variable.switch_off());
    }
    let is_django_engine = variable.is_read_like(r#"^\s*["']ENGINE["']: *[\w.]+[(\[]"#);
    let is_compared = variable.is_read_like(r#"(?i)(==|\) in) *[(\[{]?["'](postgres(ql)?|pg)["']"#)
        && !variable.is_named(r"UR[LI]$");
    if !(variable.is_named(SELECTOR) || is_django_engine || is_compared)
        || variable.is_named(SECONDARY_NAME)
        || is_match(POSTGRES_NAME, variable.default_value().unwrap_or_default())
    {
        return None;
    }
    let known = if is_django_engine || variable.sample_like(r"^django\.").is_some() {
        Some("django.db.backends.postgresql")
    } else {
        project.has_package(r"^laravel/framework$").then_some("pgsql")
    };
    let compared = || {
        let own = variable
            .reads
            .iter()
            .find_map(|read| capture(r#"(?i)["'](postgres\w*|pg)["']"#, &read.statement));
        let elsewhere = [
            r#"(?:==|case| in) *[(\[{]?["']((?i:postgres(?:ql)?)|pg)["']"#,
            r#"(?m)^\s+["']?(pg|postgres(?:ql)?)["']?: \{"#,
        ];
        own.or_else(|| elsewhere.iter().find_map(|pattern| Some(project.find(pattern)?.1.groups[0])))
    };
    let usual = if project.django.is_some() { "postgresql" } else { "postgres" };
    let listed = POSTGRES_SPELLINGS.into_iter().find(|word| variable.samples().any(|value| value == *word));
    Some(variable.set_to(
        variable.public_sample_like(POSTGRES_NAME).or(listed).or(known).or_else(compared).unwrap_or(usual),
    ))
}
