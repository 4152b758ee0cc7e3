//! Handlers for the environment settings stored in the cluster.

mod description;

use std::sync::LazyLock;

use temps_core::command::{Command, SettingsChange};
use temps_core::model::{Release, Setting, Settings, Spec, Value};
use temps_core::releasing::deployment_to_restart;
use temps_project::file::ProjectFile;
use temps_wire::proto::{
    self, GetSettingsRequest, GetSettingsResponse, SetSettingsRequest, SetSettingsResponse,
};
use tonic::Status;

use super::environments;
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::limits;
use crate::result::ApiResult;

/// What an empty `temps.toml` deploys.
static DEFAULTS: LazyLock<Spec> = LazyLock::new(|| {
    let mut file = ProjectFile::default();
    file.apply_overload_defaults();
    file.spec
});

pub(crate) async fn set(
    context: &ApiContext,
    caller: Caller,
    request: SetSettingsRequest,
) -> ApiResult<SetSettingsResponse> {
    let SetSettingsRequest { project, environment, set, unset } = request;
    limits::check_environment(&project, &environment)?;
    limits::check_names("setting", set.keys())?;
    limits::check_names("value", set.values())?;
    limits::check_names("setting", unset.iter())?;
    let mut values = Settings::default();
    for (key, text) in &set {
        let setting = parse_key(key)?;
        let value = setting.parse(text).map_err(|error| Status::invalid_argument(error.to_string()))?;
        values.0.insert(setting, value);
    }
    let settings_to_unset = unset.iter().map(|key| parse_key(key)).collect::<ApiResult<_>>()?;
    let (project_name, environment_name) = (project.clone(), environment.clone());
    let change = SettingsChange { project, environment, set: values, unset: settings_to_unset };
    let no_change = context.propose_change(&caller, Command::SetSettings(change)).await?;
    let state = context.read_best_effort().await.state;
    let updated_env = state.environment(&project_name, &environment_name);
    let deployment = updated_env.and_then(|environment| deployment_to_restart(&state, environment));
    Ok(SetSettingsResponse { no_change, deployment: deployment.map(|id| id.0) })
}

pub(crate) async fn get(
    context: &ApiContext,
    _: Caller,
    request: GetSettingsRequest,
) -> ApiResult<GetSettingsResponse> {
    limits::check_environment(&request.project, &request.environment)?;
    let state = context.read_best_effort().await.state;
    let environment = environments::find(&state, &request.project, &request.environment)?;
    let release = state.live_release(environment);
    let file_spec = release.map_or_else(|| DEFAULTS.clone(), Release::file_spec);
    let settings: Vec<_> = Setting::ALL
        .iter()
        .map(|s| to_proto(*s, environment.settings.0.get(s), release, &file_spec))
        .collect();
    Ok(GetSettingsResponse {
        pending: release.is_some() && settings.iter().any(|setting| setting.next != setting.running),
        settings,
        release: release.map(|release| release.id.0),
        deployment: deployment_to_restart(&state, environment).map(|id| id.0),
    })
}

/// Returns the default settings, shown for an environment that does not exist yet.
pub(crate) fn defaults() -> GetSettingsResponse {
    let settings = Setting::ALL.iter().map(|setting| to_proto(*setting, None, None, &DEFAULTS));
    GetSettingsResponse { settings: settings.collect(), ..GetSettingsResponse::default() }
}

fn parse_key(key: &str) -> ApiResult<Setting> {
    Setting::from_key(key).ok_or_else(|| {
        let keys: Vec<_> = Setting::ALL.iter().map(|setting| setting.key()).collect();
        Status::invalid_argument(format!("unknown setting {key:?}; valid settings: {}", keys.join(", ")))
    })
}

/// Converts a setting to its API message. `file_spec` is the running release's `temps.toml`, or the defaults
/// if nothing is running.
fn to_proto(
    setting: Setting,
    cluster_value: Option<&Value>,
    release: Option<&Release>,
    file_spec: &Spec,
) -> proto::Setting {
    let format_value = |value: &Value| setting.format(value);
    // Programs that follow 0.17 compare a running release with the defaults of a stored spec.
    let builtin_value = if release.is_some() { setting.of(&Spec::default()) } else { setting.of(&DEFAULTS) };
    let file_value = setting.of(file_spec);
    let origin = match cluster_value {
        Some(_) => "cluster",
        None if file_value == builtin_value => "default",
        None => "temps.toml",
    };
    let is_overridden = release.is_some_and(|release| release.overridden.settings.contains_key(&setting));
    proto::Setting {
        key: setting.key().to_owned(),
        value: cluster_value.map(format_value),
        running: release.and_then(|release| setting.of(&release.spec)).as_ref().map(format_value),
        file: file_value.as_ref().filter(|_| is_overridden).map(format_value),
        default_value: builtin_value.as_ref().map(format_value),
        description: description::stable_description(setting).to_owned(),
        next: cluster_value.or(file_value.as_ref()).map(format_value),
        origin: origin.to_owned(),
    }
}
