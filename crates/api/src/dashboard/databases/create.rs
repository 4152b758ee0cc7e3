//! The form that creates an empty database.

use temps_core::model::DatabaseEngine;
use temps_wire::proto::{CreateDatabaseRequest, DatabaseLink, DatabaseOptions};
use temps_wire::wording::databases as wording;

use super::options::{self, Memory, Settings};
use super::{get, links, page_path};
use crate::dashboard::choices::{Options, Target};
use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Refusal, form};
use crate::dashboard::session::Session;
use crate::operations::Operations;

const OPTIONS: &str = "Options";

form! {
    pub(super) struct CreateDatabase(
        engine: DatabaseEngine,
        applications: &[(String, String)],
        destinations: &[(String, String)],
    ) {
        engine: String = Field::hidden(engine.name().to_owned()),
        name: String = name_field("Name")
            .example(if engine == DatabaseEngine::Postgres { "shop-db" } else { "queue" }),
        target: Option<Target> = Field::choice("Application", with_default("None yet", applications)),
        variable: String = links::variable_field(engine)
            .hint("To replace a value that is in use, link the application once the database is ready."),
        pool: bool = links::pool_field(engine),
        cache: bool = Field::checkbox("Use it as a cache")
            .hint("A cache evicts keys when it is full, and has no files or backups.")
            .only_if(engine == DatabaseEngine::Valkey),
        copies: Option<u32> = options::copies_field(Some("3 if there are three nodes")).folded(OPTIONS),
        memory: Option<Memory> = options::memory_field()
            .example(if engine == DatabaseEngine::Postgres { "1G" } else { "512M" })
            .folded(OPTIONS),
        backups_to: Option<String> =
            options::destination_field(with_default("The cluster's default", destinations)).folded(OPTIONS),
        keep_days: Option<u32> = options::days_field().example("14").folded(OPTIONS),
        extensions: Vec<String> =
            options::extensions_field(&[]).folded(OPTIONS).only_if(engine == DatabaseEngine::Postgres),
        settings: Settings =
            options::settings_field().folded(OPTIONS).only_if(engine == DatabaseEngine::Postgres),
    } => Button::new("Create database").named(format!("Create database with {}", engine.title()))
}

impl Action for CreateDatabase {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        if self.pool && self.target.is_none() {
            return Err(Refusal::of_field(
                "target",
                "Choose the application that connects through the pool.",
            ));
        }
        let link = self
            .target
            .map(|target| DatabaseLink { pool: self.pool, ..links::link_to(target, self.variable) });
        let request = CreateDatabaseRequest {
            database: self.name.clone(),
            engine: self.engine,
            cache: self.cache,
            link: link.clone(),
            options: Some(DatabaseOptions {
                copies: self.copies,
                memory_bytes: self.memory.map(|memory| memory.0),
                extensions: self.extensions,
                backups_to: self.backups_to.unwrap_or_default(),
                keep_days: self.keep_days,
                settings: self.settings.0,
            }),
            ..CreateDatabaseRequest::default()
        };
        session.call(Operations::create_database, request).await.map_err(options::refusal)?;
        let mut text = format!("The database {} is being created.", self.name);
        if let Some(link) = link {
            text += &format!(" {}", wording::link_result(&get(session, &self.name).await?, &link, "restart"));
        }
        Ok(Done::new(text).at(page_path(&self.name)))
    }
}

pub(super) fn name_field(label: &str) -> Field<String> {
    Field::text(label).about(&["database's name", "database name", "already the name", "host name"])
}

fn with_default(label: &str, options: &[(String, String)]) -> Options {
    [(String::new(), label.to_owned())].into_iter().chain(options.iter().cloned()).collect()
}
