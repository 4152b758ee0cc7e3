//! The options of a database as fields, and the form that changes them.

use std::collections::BTreeMap;

use temps_core::databases::IN_CLUSTER;
use temps_core::databases::spec::EXTENSIONS;
use temps_project::file::parse_memory;
use temps_wire::proto::{Database, DatabaseOptions, ListBackupPlacesRequest, UpdateDatabaseRequest};
use temps_wire::wording::databases as wording;

use super::get;
use crate::dashboard::choices::Options;
use crate::dashboard::forms::{Action, Answer, Button, Done, Edit, Field, Question, Refusal, Text, form};
use crate::dashboard::session::Session;
use crate::operations::Operations;
use crate::result::ApiResult;

/// A memory limit in bytes, which is written as `512M`.
pub(super) struct Memory(pub(super) u64);

/// Parameters of PostgreSQL, one `NAME=VALUE` on each line.
pub(super) struct Settings(pub(super) BTreeMap<String, String>);

form! {
    pub(super) struct UpdateDatabase(
        database: &Database,
        stored: &DatabaseOptions,
        destinations: &[(String, String)],
    ) {
        database: String = Field::hidden(database.name.clone()),
        copies: Edit<u32> = copies_field(None).value(stored.copies()).edited(),
        memory: Edit<Memory> = memory_field().value(Memory(stored.memory_bytes())).edited(),
        backups_to: Edit<Option<String>> = destination_field(destinations.to_vec())
            .value(Some(stored.backups_to.clone()))
            .only_if(!database.cache)
            .edited(),
        keep_days: Edit<Option<u32>> = days_field().value(stored.keep_days).only_if(!database.cache).edited(),
        extensions: Vec<String> =
            extensions_field(&stored.extensions).only_if(wording::is_postgres(database)),
        settings: Edit<Settings> = settings_field()
            .value(Settings(stored.settings.clone()))
            .only_if(wording::is_postgres(database))
            .edited(),
        rebuild: bool = Field::checkbox("Install the newest minor version").about(&["too old"]),
    } => Button::new("Update").folded("Change the options")
}

impl UpdateDatabase {
    /// Returns the options that differ from those that the page showed.
    fn changes(&self) -> Result<DatabaseOptions, Refusal> {
        fn changed<T>(field: &Edit<T>) -> Option<&T> {
            field.is_changed.then_some(&field.value)
        }
        if changed(&self.keep_days) == Some(&None) {
            return Err(Refusal::of_field("keep_days", "Enter a number of days."));
        }
        let shown = Settings::parse(&self.settings.shown.concat());
        let Settings(old) = shown.map_err(|message| Refusal::of_field("settings", message))?;
        let Settings(new) = &self.settings.value;
        let set = new.iter().filter(|(name, value)| old.get(*name) != Some(value));
        let unset =
            old.keys().filter(|name| !new.contains_key(*name)).map(|name| (name.clone(), String::new()));
        Ok(DatabaseOptions {
            copies: changed(&self.copies).copied(),
            memory_bytes: changed(&self.memory).map(|memory| memory.0),
            extensions: self.extensions.clone(),
            backups_to: changed(&self.backups_to).cloned().flatten().unwrap_or_default(),
            keep_days: changed(&self.keep_days).copied().flatten(),
            settings: set.map(|(name, value)| (name.clone(), value.clone())).chain(unset).collect(),
        })
    }
}

impl Action for UpdateDatabase {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let changes = self.changes()?;
        let risks = wording::update_risks(&get(session, &self.database).await?, &changes, self.rebuild);
        let question = Question::new(format!("Update {}", self.database))
            .detail(format!("Changes: {}.", describe(&changes, self.rebuild)));
        Ok((!risks.is_empty()).then(|| risks.into_iter().fold(question, Question::detail)))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let changes = self.changes()?;
        let text =
            format!("The update of {} has begun: {}.", self.database, describe(&changes, self.rebuild));
        let request =
            UpdateDatabaseRequest { database: self.database, options: Some(changes), rebuild: self.rebuild };
        let changed = session.call(Operations::update_database, request).await.map_err(refusal)?;
        Ok(Done::unless(changed.no_change, text))
    }
}

fn describe(changes: &DatabaseOptions, rebuild: bool) -> String {
    let options = [
        changes.copies.map(|count| format!("{count} {}", if count == 1 { "copy" } else { "copies" })),
        changes.memory_bytes.map(|bytes| format!("{} of memory", Memory(bytes).format())),
        (!changes.backups_to.is_empty()).then(|| format!("backups in {}", changes.backups_to)),
        changes.keep_days.map(|days| format!("backups kept for {days}d")),
        rebuild.then(|| "the newest minor version".to_owned()),
    ];
    let extensions = changes.extensions.iter().map(|name| format!("the extension {name}"));
    let settings = changes.settings.iter().map(|(name, value)| match value.as_str() {
        "" => format!("the default of {name}"),
        value => format!("{name}={value}"),
    });
    options.into_iter().flatten().chain(extensions).chain(settings).collect::<Vec<_>>().join(", ")
}

/// `default` labels an additional option that leaves the number to the cluster.
pub(super) fn copies_field<T: Text>(default: Option<&str>) -> Field<T> {
    let options = default.map(|label| ("", label)).into_iter().chain([("1", "1"), ("3", "3")]);
    Field::choice("Copies", options).about(&["1 or 3 copies"])
}

pub(super) fn memory_field<T: Text>() -> Field<T> {
    Field::text("Memory of each copy").about(&["of memory", "as much memory"])
}

pub(super) fn destination_field(destinations: Options) -> Field<Option<String>> {
    Field::choice("Backup destination", destinations)
        .about(&["backup destination", "the backups of a database"])
}

pub(super) fn days_field() -> Field<Option<u32>> {
    Field::text("Days to keep backups").about(&["backups are kept"])
}

pub(super) fn extensions_field(installed: &[String]) -> Field<Vec<String>> {
    let names = EXTENSIONS.into_iter().map(|(name, _)| name);
    let missing = names.filter(|name| !installed.iter().any(|own| own == name));
    Field::checkboxes("Extensions to add", missing.map(|name| (name, name)), Vec::new())
        .about(&["the extension"])
}

pub(super) fn settings_field() -> Field<Settings> {
    Field::lines("PostgreSQL settings")
        .example("work_mem=16MB")
        .hint("One NAME=VALUE on each line. A setting that is not listed has its default.")
        .about(&["cannot be set", "setting"])
}

/// Puts the refusal of a setting's value beside its field. The field's hint says how to unset it.
pub(super) fn refusal(status: tonic::Status) -> Refusal {
    match status.message().split_once(", or --unset ") {
        Some((problem, _)) => Refusal::of_field("settings", problem),
        None => status.into(),
    }
}

/// Returns the places that can hold the backups of a database. Buckets need a role in the cluster.
pub(super) async fn destinations(session: &Session) -> ApiResult<Options> {
    let mut options = Options::new();
    if session.caller.grant.global_role().is_some() {
        let request = ListBackupPlacesRequest::default();
        let places = session.call(Operations::list_backup_places, request).await?.places;
        let buckets =
            places.into_iter().filter(|place| place.endpoint.starts_with("https://") && !place.is_write_only);
        options.extend(buckets.map(|place| (place.name.clone(), place.name)));
    }
    options.push((IN_CLUSTER.to_owned(), "A volume in the cluster".to_owned()));
    Ok(options)
}

impl Text for Memory {
    fn parse(text: &str) -> Result<Self, String> {
        parse_memory(text).map(Self)
    }

    fn format(&self) -> String {
        wording::memory(&Some(self.0))
    }
}

impl Text for Settings {
    const IS_REQUIRED: bool = false;

    fn parse(text: &str) -> Result<Self, String> {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        let trim = |(name, value): (String, String)| (name.trim().to_owned(), value.trim().to_owned());
        let settings: Result<_, _> = lines.map(|line| wording::parse_setting(line).map(trim)).collect();
        wording::setting_changes(settings?, Vec::new()).map(Self)
    }

    fn format(&self) -> String {
        self.0.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("\n")
    }
}
