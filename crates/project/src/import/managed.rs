//! The words with which every importer offers a managed database.

use temps_core::model::DatabaseEngine;

/// A managed database that can replace a service or an add-on.
pub(super) struct Offer<'a> {
    pub(super) engine: DatabaseEngine,
    pub(super) name: &'a str,
    /// The project that uses the database.
    pub(super) project: &'a str,
    /// The variable that gets the database's URL.
    pub(super) variable: &'a str,
    /// Further flags of `temps databases create`, each after a space.
    pub(super) flags: &'a str,
}

impl Offer<'_> {
    /// Returns text that continues a sentence such as "As an alternative, ".
    pub(super) fn describe(&self) -> String {
        let Self { engine, name, project, variable, flags } = *self;
        let (product, engine_flag, dumps) = match engine {
            DatabaseEngine::Postgres => ("PostgreSQL 17", "", "dumps and SQL scripts"),
            DatabaseEngine::Valkey => ("Valkey 8", " --engine valkey", "RDB files"),
        };
        let mut command =
            format!("temps databases create {name} --for {project} --replace{engine_flag}{flags}");
        if variable != engine.default_variable() {
            command.extend([" --variable ", variable]);
        }
        format!(
            "get managed {product} with `{command}`. That sets {variable}, with another user and password; `temps databases import` loads {dumps}."
        )
    }
}
