//! The `description` field of a setting in API responses and `--json` output.

use temps_core::model::Setting;

/// Returns the text that released versions returned, because their JSON output must not change. The dashboard
/// shows [`Setting::description`] instead.
pub(super) fn stable_description(setting: Setting) -> &'static str {
    match setting {
        Setting::HealthPath => "The path that health checks ask.",
        Setting::HealthInterval => "Time between two health checks of an instance.",
        Setting::HealthTimeout => "The longest time that an answer to a health check may take.",
        Setting::HealthyThreshold => "So many successes in a row make an instance ready.",
        Setting::UnhealthyThreshold => "So many failures in a row make an instance unready.",
        Setting::StartPeriod => "Time after the start of an instance in which failures do not count.",
        Setting::Expect => "The one HTTP status that counts as healthy.",
        Setting::HealthHost => "The Host header of health checks; the first domain where none is given.",
        Setting::Strategy => {
            "How a release takes the place of another: rolling, blue_green, canary or recreate."
        }
        Setting::MaxSurge => "So many instances may run beyond those wanted while a release is replaced.",
        Setting::MaxUnavailable => {
            "So many of the wanted instances may be missing while a release is replaced."
        }
        Setting::DrainTimeout => {
            "Time that requests in flight have after their instance was withdrawn, and that workers have for their last job."
        }
        Setting::Deadline => "How long a deployment may go on without a newly healthy instance.",
        Setting::ErrorRateFactor => "So many times as many failed requests as before take a release back.",
        Setting::ErrorRateFloor => "The part of requests that may fail in any case.",
        Setting::LatencyFloor => "How long half of the answers may take in any case.",
        Setting::MinRequests => "With fewer requests to a release nothing is judged by them.",
        Setting::CrashLimit => "So many exits of instances that were healthy take a release back.",
        Setting::Keep => "Of so many succeeded deployments everything stays stored for a way back.",
        Setting::Warm => "Whether the old instances stay until watching ends, for a return at once.",
        _ => setting.description(),
    }
}
