//! The form that restores the backups of a database into a new one.

use jiff::civil::DateTime;
use temps_wire::proto::{CreateDatabaseRequest, RemovedDatabase};

use super::create::name_field;
use super::page_path;
use crate::dashboard::format;
use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Question, Refusal, Text, form};
use crate::dashboard::session::Session;
use crate::operations::Operations;

const UTC: &str = "UTC";

form! {
    /// Restores the database `source`, or else one of the `removed` ones.
    pub(super) struct RestoreDatabase(source: Option<&String>, removed: Option<&[RemovedDatabase]>) {
        source: String = match source {
            Some(name) => Field::hidden(name.clone()),
            None => {
                let ids = removed.unwrap_or_default().iter().map(|database| (&database.id, &database.id));
                Field::choice("Removed database", ids)
            }
        },
        name: String = name_field("Name of the new database"),
        time: Option<DateTime> = Field::time("Time")
            .hint("Leave it empty for the last moment that can be restored.")
            .about(&["that time", "--to"]),
        /// The page's script adds and selects the browser's zone, in which it also prints all times.
        time_zone: String = Field::choice("Time zone", [(UTC, UTC)]).value(UTC.to_owned()),
    } => Button::new("Restore").folded("Restore into a new database")
}

impl RestoreDatabase {
    /// Returns the chosen time in Unix milliseconds. A local time that occurs twice, or never, is refused.
    fn time_ms(&self) -> Result<Option<u64>, Refusal> {
        let Some(time) = self.time else { return Ok(None) };
        let zone = temps_schedule::find_zone(jiff::tz::db(), &self.time_zone).ok_or_else(|| {
            Refusal::of_field("time_zone", "Temps does not know this zone. Enter the time in UTC.")
        })?;
        let time = zone.to_ambiguous_timestamp(time);
        if time.is_ambiguous() {
            let message =
                "This time is in a change of daylight saving time. Enter it in UTC, and choose that zone.";
            return Err(Refusal::of_field("time", message));
        }
        let millis = time.unambiguous().ok().and_then(|time| u64::try_from(time.as_millisecond()).ok());
        millis.map(Some).ok_or_else(|| Refusal::of_field("time", "Enter a time that the backups cover."))
    }

    fn moment(&self) -> Result<String, Refusal> {
        Ok(match self.time.zip(self.time_ms()?) {
            None => "the last moment that can be restored".to_owned(),
            Some((_, millis)) if self.time_zone == UTC => format::time(millis).text(),
            Some((local, millis)) => {
                format!("{} in {} ({})", local.strftime("%F %T"), self.time_zone, format::time(millis).text())
            }
        })
    }
}

impl Action for RestoreDatabase {
    async fn question(&self, _: &Session) -> Result<Option<Question>, Refusal> {
        let Self { source, name, .. } = self;
        let question = Question::new(format!("Restore {source} into the new database {name}"))
            .detail(format!("{name} gets the data as of {}, without any later write.", self.moment()?))
            .detail(format!("{source} is not changed, and no application uses {name} until you link it."));
        Ok(Some(question))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let text = format!("{} is being restored from {} as of {}.", self.name, self.source, self.moment()?);
        let request = CreateDatabaseRequest {
            restore_to_ms: self.time_ms()?,
            database: self.name.clone(),
            restore_from: self.source,
            ..CreateDatabaseRequest::default()
        };
        session.call(Operations::create_database, request).await?;
        Ok(Done::new(text).at(page_path(&self.name)))
    }
}

impl Text for DateTime {
    fn parse(text: &str) -> Result<Self, String> {
        // A general parser would accept an offset and ignore it.
        let parsed = Self::strptime("%FT%T", text).or_else(|_| Self::strptime("%FT%R", text));
        parsed.map_err(|_| "Enter a date and a time, such as 2026-12-17T14:05:30.".to_owned())
    }

    fn format(&self) -> String {
        self.strftime("%FT%T").to_string()
    }
}
