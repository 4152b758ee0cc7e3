//! `temps projects set` and `show`: edits the settings stored in the cluster and shows an environment's
//! details.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use temps_core::model::Setting;
use temps_core::names::closest_match;
use temps_wire::client::Api;
use temps_wire::proto::{
    self, EnvironmentStatus, GetSettingsRequest, GetSettingsResponse, ListVariablesRequest,
    SetSettingsRequest, StatusRequest,
};

use super::super::Console;
use crate::exit::{Code, Failure};
use crate::json;
use crate::screen::{Table, escape};
use crate::settings::Target;

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  temps projects set my-app health.path=/api/health deploy.drain_timeout=10m\n  \
    temps projects set my-app -e staging --unset health.path\n\n\
    Keys and values are the same as in temps.toml. A value set here overrides temps.toml until you unset it.\n\
    Changes take effect with the next deployment, or with  temps deployments redeploy ID.\n\n\
    `temps projects show` lists all keys."
)]
pub struct SetArgs {
    /// The project; defaults to the one in ./temps.toml
    #[arg(value_name = "PROJECT")]
    first: Option<String>,
    /// Settings and their values
    #[arg(value_name = "KEY=VALUE")]
    rest: Vec<String>,
    /// Revert to the value in temps.toml; can be repeated
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    #[command(flatten)]
    target: Target,
}

#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Example:\n  temps projects show my-app -e production")]
pub struct ShowArgs {
    /// The project; defaults to the one in ./temps.toml
    #[arg(value_name = "PROJECT")]
    first: Option<String>,
    #[command(flatten)]
    target: Target,
}

pub(super) async fn set(console: &mut Console, args: SetArgs) -> Result<Code, Failure> {
    let SetArgs { first, rest, unset, target } = args;
    // The project is optional, so the first argument may already be a `KEY=VALUE` pair.
    let (project, first_pair) = match first {
        Some(arg) if arg.contains('=') => (None, Some(arg)),
        arg => (arg, None),
    };
    let mut overrides = BTreeMap::new();
    for pair in first_pair.into_iter().chain(rest) {
        let (key, text) = pair
            .split_once('=')
            .ok_or_else(|| Failure::usage(format!("write KEY=VALUE, not \"{}\"", escape(&pair))))?;
        let setting = find_setting(key)?;
        setting.parse(text).map_err(|error| Failure::usage(escape(&error.to_string())))?;
        if overrides.insert(key.to_owned(), text.to_owned()).is_some() {
            return Err(Failure::usage(format!("{key} is specified twice")));
        }
    }
    for key in &unset {
        find_setting(key)?;
    }
    if overrides.is_empty() && unset.is_empty() {
        return Err(Failure::usage("nothing to set")
            .help("for example:  temps projects set my-app health.path=/api/health"));
    }
    let (project, environment) = resolve_target(console, project, target)?;
    let request = SetSettingsRequest { project, environment, set: overrides, unset };
    let response = console
        .send_to_declared((&request.project, &request.environment), &request, Api::set_settings)
        .await?;
    let SetSettingsRequest { project, environment, set, unset } = request;
    let value = json!({
        "project": project, "environment": environment, "set": set, "unset": unset,
        "no_change": response.no_change, "deployment": response.deployment,
    });
    if response.no_change {
        return console
            .print_result(&value, &format!("{project} ({environment}) already has these settings."));
    }
    let mut lines = Vec::new();
    let pairs: Vec<_> = set.iter().map(|(key, text)| format!("{key} = {}", escape(text))).collect();
    if !pairs.is_empty() {
        lines.push(format!("Set {} for {project} ({environment}).", pairs.join(", ")));
    }
    if !unset.is_empty() {
        let keys = unset.join(", ");
        lines.push(format!(
            "Unset {keys} for {project} ({environment}): the values in temps.toml apply again."
        ));
    }
    let hint = pending_change_note(response.deployment, &project, &environment);
    console.print_with_hint(&value, &lines.join("\n"), &hint)
}

/// Returns a note that explains when a change takes effect.
fn pending_change_note(deployment: Option<u64>, project: &str, environment: &str) -> String {
    match deployment {
        Some(number) => format!(
            "Running instances keep their current settings until the next deployment. To apply the new settings now:  \
             temps deployments redeploy {number}"
        ),
        None => format!(
            "Nothing was deployed to {} ({}) yet; the settings take effect with the first deployment.",
            escape(project),
            escape(environment)
        ),
    }
}

pub(super) async fn show(console: &mut Console, args: ShowArgs) -> Result<Code, Failure> {
    let (project, environment) = resolve_target(console, args.first, args.target)?;
    let client = console.client()?;
    let request = GetSettingsRequest { project: project.clone(), environment: environment.clone() };
    let settings = client.send(&request, Api::get_settings).await?;
    let request = StatusRequest { project: project.clone(), environment: environment.clone() };
    let status =
        client.send(&request, Api::status).await?.environments.into_iter().next().unwrap_or_default();
    let request =
        ListVariablesRequest { project: project.clone(), environment: environment.clone(), values: false };
    let variables: Vec<_> = client.send(&request, Api::list_variables).await?.variables.into_keys().collect();
    if console.screen.is_json() {
        let mut value = json::environment(&status);
        value["project"] = json!(project);
        value["environment"] = json!(environment);
        value["release"] = json!(settings.release);
        value["deployment"] = json!(settings.deployment);
        value["variables"] = json!(variables);
        value["settings"] = settings.settings.iter().map(to_json).collect();
        value["pending"] = json!(settings.pending);
        console.screen.print_json(&value)?;
        return Ok(Code::Success);
    }
    console
        .screen
        .print(&format!("{project} ({environment})\n{}", render_details(&settings, &status, &variables)))?;
    console.screen.print(&format!("\n{}", render_table(&settings.settings)))?;
    if settings.pending {
        console.screen.note(&pending_change_note(settings.deployment, &project, &environment));
    }
    Ok(Code::Success)
}

fn render_details(
    settings: &GetSettingsResponse,
    status: &EnvironmentStatus,
    variables: &[String],
) -> String {
    let release = match (settings.release, settings.deployment) {
        (Some(release), Some(number)) => format!("r{release}, since deployment #{number}"),
        (Some(release), None) => format!("r{release}"),
        (None, _) => "none yet".to_owned(),
    };
    let instance_counts: Vec<_> =
        status.processes.iter().map(|p| format!("{}={}", p.name, p.wanted)).collect();
    let lines = [
        ("Release", release),
        ("Hosts", status.hosts.join(", ")),
        ("Scale", instance_counts.join(" ")),
        ("Variables", variables.join(", ")),
    ];
    let non_empty_lines = lines.iter().filter(|(_, value)| !value.is_empty());
    non_empty_lines
        .map(|(name, value)| format!("  {name:<10} {}", escape(value)))
        .collect::<Vec<_>>()
        .join("\n")
}

/// Renders a table with each setting's value for the next deployment, where that value comes from, and the
/// value currently in use.
fn render_table(settings: &[proto::Setting]) -> String {
    let mut table = Table::new(["SETTING", "VALUE", "FROM", "IN EFFECT", "IN TEMPS.TOML"]);
    for s in settings {
        let or_dash = |value: &Option<String>| value.clone().unwrap_or_else(|| "-".to_owned());
        // If the running release has no override, its value is the one from `temps.toml`.
        let file_value = s.file.clone().or_else(|| s.running.clone());
        let file_value = file_value.filter(|_| s.value.is_some()).unwrap_or_default();
        table.add_row([s.key.clone(), or_dash(&s.next), s.origin.clone(), or_dash(&s.running), file_value]);
    }
    table.render()
}

fn to_json(s: &proto::Setting) -> Value {
    json!({
        "key": s.key,
        "value": s.value,
        "running": s.running,
        "file": s.file,
        "default": s.default_value,
        "next": s.next,
        "origin": s.origin,
        "description": s.description,
    })
}

/// Resolves the project and environment from the positional argument and the flags.
fn resolve_target(
    console: &Console,
    positional: Option<String>,
    target: Target,
) -> Result<(String, String), Failure> {
    let project = match (positional, target.project) {
        (Some(first), Some(flag)) if first != flag => {
            return Err(Failure::usage(format!(
                "\"{}\" and -p {} both specify a project",
                escape(&first),
                escape(&flag)
            )));
        }
        (first, flag) => first.or(flag),
    };
    console.target(&Target { project, ..target })
}

/// Looks up a setting by key. The error suggests a similar key.
fn find_setting(key: &str) -> Result<Setting, Failure> {
    if let Some(setting) = Setting::from_key(key) {
        return Ok(setting);
    }
    let failure = Failure::usage(format!("there is no setting \"{}\"", escape(key)));
    let keys = || Setting::ALL.iter().map(|setting| setting.key());
    let suffix_match = keys().find(|candidate| candidate.rsplit('.').next() == Some(key));
    Err(match suffix_match.or_else(|| closest_match(key, keys())) {
        Some(suggestion) => failure.help(format!("did you mean `{suggestion}`?")),
        None => failure.help(format!("known settings: {}", keys().collect::<Vec<_>>().join(", "))),
    })
}
