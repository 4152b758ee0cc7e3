//! The tab of the settings that override `temps.toml`.

use std::collections::BTreeMap;

use askama::Template;
use axum::extract::Path;
use temps_core::model;
use temps_wire::proto::{
    EnvironmentStatus, GetSettingsRequest, GetSettingsResponse, SetSettingsRequest, Setting,
};
use temps_wire::states::Standing;
use tonic::Status;

use super::lifecycle::{
    EndMaintenance, RemoveEnvironment, StartEnvironment, StartMaintenance, StartWithEmptyVolumes,
    StopEnvironment,
};
use super::{TAKES_EFFECT, load_environment, load_to_change};
use crate::dashboard::choices::Target;
use crate::dashboard::deployments::Restart;
use crate::dashboard::forms::{Action, Answer, Button, Done, Edit, Field, Question, Refusal, form};
use crate::dashboard::layout::Layout;
use crate::dashboard::session::Session;
use crate::dashboard::tabs::Tabs;
use crate::dashboard::{PageResult, format, render};
use crate::handlers::projects::settings::defaults;
use crate::operations::Operations;

/// The first part of the keys of each section, with its title and its description.
const SECTIONS: [(&str, &str, &str); 4] = [
    ("health", "Health checks", "When an instance is ready to receive requests"),
    ("deploy", "Rollout", "How a new release replaces the old one"),
    ("rollback", "Automatic rollback", "When Temps rolls back to the previous release"),
    ("assets", "Assets", "Old scripts and styles, kept so that open pages still work after a deployment"),
];

#[derive(Template)]
#[template(path = "settings.html")]
struct SettingsPage {
    layout: Layout,
    env: EnvironmentStatus,
    exists: bool,
    tabs: Tabs,
    target: Target,
    settings: GetSettingsResponse,
}

impl SettingsPage {
    fn override_count(&self) -> usize {
        self.settings.settings.iter().filter(|setting| setting.value.is_some()).count()
    }

    fn pending_count(&self) -> usize {
        self.settings.settings.iter().filter(|setting| is_pending(&self.settings, setting)).count()
    }
}

pub(in crate::dashboard) async fn settings_page(Path(target): Path<Target>, session: Session) -> PageResult {
    let tabs = target.tabs("settings");
    let (env, exists) = load_environment(&session, &tabs).await?;
    let settings = if exists { load(&session, &target).await? } else { defaults() };
    render(&SettingsPage { layout: Layout::new(&session, "/").await, env, exists, tabs, target, settings })
}

async fn load(session: &Session, target: &Target) -> Result<GetSettingsResponse, Status> {
    let Target { project, environment } = target.clone();
    let request = GetSettingsRequest { project, environment };
    session.call(Operations::get_settings, request).await
}

form! {
    pub(super) struct SaveSettings(target: &Target, stored: &GetSettingsResponse, may_change: bool) {
        target: Target = Field::hidden(target.clone()),
        settings: BTreeMap<String, Edit<Option<String>>> = Field::each(fields(stored)),
    } => Button::main("Save")
        .explained("Changes take effect with the next deployment.")
        .styled("settings")
        .only_if(may_change)
}

impl Action for SaveSettings {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let (_, exists) = load_to_change(session, &self.target).await?;
        let stored = if exists { load(session, &self.target).await? } else { defaults() };
        for Setting { key, value, .. } in &stored.settings {
            let (Some(edit), Some(setting)) = (self.settings.get(key), model::Setting::from_key(key)) else {
                continue;
            };
            let name = format!("settings.{key}");
            if let Some(Err(error)) =
                edit.value.as_ref().filter(|_| edit.is_changed).map(|text| setting.parse_value(text))
            {
                return Err(Refusal::of_field(name, error.to_string()));
            }
            edit.check_stored(name, value)?;
        }
        Ok(None)
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let Target { project, environment } = self.target.clone();
        let mut request = SetSettingsRequest { project, environment, ..SetSettingsRequest::default() };
        let mut changes = Vec::new();
        for (key, edit) in self.settings {
            match edit.changed() {
                Some(Some(value)) => {
                    changes.push(format!("{key} is {value}"));
                    request.set.insert(key, value);
                }
                Some(None) => {
                    changes.push(format!("{key} is no longer overridden"));
                    request.unset.push(key);
                }
                None => {}
            }
        }
        if changes.is_empty() {
            return Ok(Done::unchanged());
        }
        let response = session.call(Operations::set_settings, request).await?;
        let text =
            format!("The settings of {} were saved: {}. {TAKES_EFFECT}", self.target, changes.join(", "));
        Ok(Done::unless(response.no_change, text))
    }
}

/// Returns the key and the field of each setting, section by section.
fn fields(stored: &GetSettingsResponse) -> impl Iterator<Item = (&String, Field<Edit<Option<String>>>)> {
    let mut settings: Vec<_> = stored.settings.iter().collect();
    settings.sort_by_key(|setting| SECTIONS.iter().position(|(name, ..)| *name == split_key(setting).0));
    settings.into_iter().map(|setting| (&setting.key, field(stored, setting)))
}

fn field(stored: &GetSettingsResponse, setting: &Setting) -> Field<Edit<Option<String>>> {
    let (section, name) = split_key(setting);
    let (_, title, purpose) =
        SECTIONS.into_iter().find(|(name, ..)| *name == section).unwrap_or(("", section, ""));
    let description = model::Setting::from_key(&setting.key).map_or("", model::Setting::description);
    let (mark, origin) = if is_pending(stored, setting) {
        (" (pending)", format!("; running: {}", setting.running.as_deref().unwrap_or("none")))
    } else if setting.origin == "temps.toml" {
        ("", ", from temps.toml".to_owned())
    } else {
        ("", String::new())
    };
    // What applies if the field is empty. `file` is set only if the running release has an override.
    let without_override = match &setting.value {
        None => setting.next.as_ref(),
        Some(value) => {
            let running = setting.running.as_ref().filter(|running| *running != value);
            setting.file.as_ref().or(running).or(setting.default_value.as_ref())
        }
    };
    Field::text(format!("{}{mark}", label(name)))
        .value(setting.value.clone())
        .example(without_override.map_or("", String::as_str))
        .hint(format!("{description} ({}{origin})", setting.key))
        .under(title, purpose)
        .edited()
}

fn is_pending(stored: &GetSettingsResponse, setting: &Setting) -> bool {
    stored.pending && setting.running != setting.next
}

fn split_key(setting: &Setting) -> (&str, &str) {
    setting.key.split_once('.').unwrap_or(("", &setting.key))
}

/// Turns `drain_timeout` into `Drain timeout`.
fn label(name: &str) -> String {
    let name = name.replace('_', " ");
    let mut chars = name.chars();
    chars.next().map(|first| first.to_uppercase().chain(chars).collect()).unwrap_or_default()
}
