//! Reads `[deploy.canary]`: the share of traffic that a new release receives at each step.

use temps_core::model::{CanaryStep, DeployRules, Millis, Strategy};
use temps_core::rollout::strategy::{MAX_CANARY_STEPS, is_cookie_name};

use super::entry::Entry;

const DEFAULT_HOLD: Millis = 120_000;
/// The traffic percentages of the default steps.
const DEFAULT_WEIGHTS: [u32; 2] = [5, 25];

/// Reads the canary steps and the cookie that pins clients to one release.
pub(super) fn parse_canary(section: Entry<'_>, deploy: &mut DeployRules) {
    if deploy.strategy != Strategy::Canary {
        if section.value().is_some() {
            let help = "set `strategy = \"canary\"` in [deploy], or remove this section";
            section.report_with_help("[deploy.canary] requires the \"canary\" strategy", help);
        }
        return;
    }
    if let Some(cookie) = section.get("sticky").filter(|cookie| !is_cookie_name(cookie.text())) {
        cookie.report("`sticky` must be a cookie name of at most 64 characters");
    }
    deploy.sticky = section.at("sticky").read();
    deploy.canary = match section.get("steps") {
        Some(steps) => parse_steps(steps),
        None => DEFAULT_WEIGHTS.map(|weight| CanaryStep { weight, hold: DEFAULT_HOLD }).into(),
    };
}

fn parse_steps(list: Entry<'_>) -> Vec<CanaryStep> {
    if !(1..=MAX_CANARY_STEPS).contains(&list.items().count()) {
        list.report(format!("a canary must have 1 to {MAX_CANARY_STEPS} steps"));
    }
    let mut steps = Vec::<CanaryStep>::new();
    for step in list.items() {
        let entry = step.at("weight");
        let Some(weight) = entry.read() else {
            let help = "use a step such as `{ weight = 5, hold = \"2m\" }`";
            step.report_with_help("each canary step needs a weight (the percentage of requests)", help);
            continue;
        };
        let previous = steps.last().map_or(0, |step| step.weight);
        if !(1..=99).contains(&weight) {
            entry.report(
                "weight must be from 1 to 99 percent; after the last step, the release gets all requests",
            );
        } else if weight <= previous {
            entry
                .report(format!("weight must increase with each step, but the previous step has {previous}"));
        }
        steps.push(CanaryStep { weight, hold: step.at("hold").duration().unwrap_or(DEFAULT_HOLD) });
    }
    steps
}
