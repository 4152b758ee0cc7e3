//! `temps config`: shows the effective CLI settings, and the schema of `temps.toml`.

use serde_json::{Value, json};

use super::{Console, value_name};
use crate::exit::{Code, Failure};
use crate::screen::Table;
use crate::settings::Setting;
use temps_project::file;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum ConfigCommand {
    /// Show the effective settings for the current directory
    Show {
        /// Show where each setting comes from
        #[arg(long)]
        origin: bool,
    },
    /// Print the JSON Schema of temps.toml, for editors
    Schema,
}

struct SettingRow {
    name: &'static str,
    value: String,
    origin: String,
}

impl SettingRow {
    fn new<T>(name: &'static str, setting: Setting<T>, render: impl FnOnce(T) -> String) -> Self {
        Self { name, value: render(setting.value), origin: setting.origin.to_string() }
    }
}

pub(super) fn run(console: &mut Console, command: ConfigCommand) -> Result<Code, Failure> {
    match command {
        ConfigCommand::Show { origin } => show(console, origin),
        ConfigCommand::Schema => {
            console.screen.print(&file::json_schema())?;
            Ok(Code::Success)
        }
    }
}

fn show(console: &mut Console, origin: bool) -> Result<Code, Failure> {
    let rows = setting_rows(console)?;
    if console.screen.is_json() {
        let to_entry =
            |row: &SettingRow| (row.name.to_owned(), json!({ "value": row.value, "origin": row.origin }));
        let entries: serde_json::Map<String, Value> = rows.iter().map(to_entry).collect();
        console.screen.print_json(&entries)?;
        return Ok(Code::Success);
    }
    let text = if origin {
        let mut table = Table::new(["SETTING", "VALUE", "FROM"]);
        for row in rows {
            table.add_row([row.name.to_owned(), row.value, row.origin]);
        }
        table.render()
    } else {
        let mut table = Table::new(["SETTING", "VALUE"]);
        for row in rows {
            table.add_row([row.name.to_owned(), row.value]);
        }
        table.render()
    };
    console.screen.print(&text)?;
    Ok(Code::Success)
}

fn setting_rows(console: &Console) -> Result<Vec<SettingRow>, Failure> {
    let settings = &console.settings;
    settings.check_cluster()?;
    let unset_row = |name| SettingRow { name, value: "-".to_owned(), origin: "not set".to_owned() };
    let endpoints = settings.endpoints();
    Ok(vec![
        SettingRow::new("context", settings.context(), |name| name),
        if endpoints.value.is_empty() {
            unset_row("endpoints")
        } else {
            SettingRow::new("endpoints", endpoints, |e| e.join(", "))
        },
        settings
            .token()?
            .map_or(unset_row("token"), |token| SettingRow::new("token", token, |_| "***".to_owned())),
        console
            .selected_project(None)?
            .map_or(unset_row("project"), |project| SettingRow::new("project", project, |name| name)),
        SettingRow::new("environment", settings.environment(None), |name| name),
        SettingRow::new("color", settings.color(), value_name),
        SettingRow::new("utc", settings.utc(), |utc| utc.to_string()),
    ])
}
