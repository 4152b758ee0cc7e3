//! Deployments, events and instances parsed from the CLI's JSON output.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::error::{Result, TestError};

/// A deployment as printed by `temps deployments show --json`.
#[derive(Clone, Debug, Default)]
pub struct Deployment {
    pub number: u64,
    /// The target release.
    pub release: u64,
    /// The Docker image ID, or empty if there is no image.
    pub image: String,
    /// The current phase, such as `succeeded`.
    pub phase: String,
    pub ended: bool,
    /// Why the deployment was rolled back.
    pub reason: String,
    /// The last log lines of the failing instance.
    pub log_tail: Vec<String>,
    /// Total duration of the deployment.
    pub seconds: f64,
    /// The timeline events, in order.
    pub events: Vec<Event>,
    pub instances: Vec<Instance>,
}

/// One line of a timeline.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Event {
    /// The event kind, such as `healthy`.
    pub kind: String,
    /// The message shown in the timeline.
    pub text: String,
    /// The instance ID, such as `i7`, if the event concerns an instance.
    pub instance: String,
    /// The node that the instance runs on.
    pub node: String,
    /// An RFC 3339 timestamp.
    pub time: String,
}

/// An instance as reported by the CLI.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instance {
    /// The instance ID, such as `i7`.
    pub id: String,
    pub node: String,
    pub process: String,
    pub slot: u64,
    pub release: u64,
    /// The instance state, such as `serving`.
    pub state: String,
    /// How the instance exited.
    pub exit: String,
}

impl Deployment {
    /// Parses a deployment from JSON.
    ///
    /// # Errors
    /// Fails if the number or the phase is missing.
    pub fn from_json(value: &Value) -> Result<Self> {
        let number = value.get("deployment").and_then(Value::as_u64);
        let phase = json_str(value, "phase");
        let (Some(number), false) = (number, phase.is_empty()) else {
            return Err(TestError::new(format!("the JSON does not describe a deployment: {value}")));
        };
        Ok(Self {
            number,
            release: value.get("release").and_then(Value::as_u64).unwrap_or(0),
            image: json_str(value, "image"),
            phase,
            ended: value.get("ended").and_then(Value::as_bool).unwrap_or(false),
            reason: json_str(value, "reason"),
            log_tail: json_list(value, "log_tail")
                .iter()
                .filter_map(|l| Some(l.as_str()?.to_owned()))
                .collect(),
            seconds: value.get("duration_ms").and_then(Value::as_f64).unwrap_or(0.0) / 1000.0,
            events: json_list(value, "events").iter().map(Event::from_json).collect(),
            instances: json_list(value, "instances").iter().map(Instance::from_json).collect(),
        })
    }

    /// Returns whether the timeline contains an event of this kind.
    #[must_use]
    pub fn has_event(&self, kind: &str) -> bool {
        self.events.iter().any(|event| event.kind == kind)
    }

    /// Returns the number of events of this kind in the timeline.
    #[must_use]
    pub fn count_events(&self, kind: &str) -> usize {
        self.events.iter().filter(|event| event.kind == kind).count()
    }

    /// Returns the instances that were started more than once.
    #[must_use]
    pub fn instances_started_twice(&self) -> Vec<String> {
        let mut start_counts: BTreeMap<&str, usize> = BTreeMap::new();
        for event in self.events.iter().filter(|event| event.kind == "starting") {
            *start_counts.entry(&event.instance).or_default() += 1;
        }
        start_counts.into_iter().filter(|(_, n)| *n > 1).map(|(instance, _)| instance.to_owned()).collect()
    }

    /// Returns the seconds from the start of the first instance to the end, which excludes the upload and the build.
    pub fn rollout_seconds(&self) -> Result<f64> {
        let time_of = |kind: &str| {
            let event = self.events.iter().find(|event| event.kind == kind);
            let time = event.and_then(|event| event.time.parse::<jiff::Timestamp>().ok());
            time.ok_or_else(|| TestError::new(format!("no {kind} event has a time: {}", self.timeline())))
        };
        Ok(time_of("ended")?.duration_since(time_of("starting")?).as_secs_f64())
    }

    /// Formats the timeline for a test failure message.
    #[must_use]
    pub fn timeline(&self) -> String {
        let lines = self.events.iter().map(|e| format!("  {} {} {}", e.text, e.instance, e.node));
        let header = format!("#{} {}: {}", self.number, self.phase, self.reason);
        std::iter::once(header).chain(lines).collect::<Vec<_>>().join("\n")
    }
}

impl Event {
    /// Parses an event from JSON. Missing fields are empty.
    #[must_use]
    pub fn from_json(value: &Value) -> Self {
        Self {
            kind: json_str(value, "kind"),
            text: json_str(value, "text"),
            instance: json_str(value, "instance"),
            node: json_str(value, "node"),
            time: json_str(value, "time"),
        }
    }
}

impl Instance {
    /// Parses an instance from JSON. Missing fields are empty or zero.
    #[must_use]
    pub fn from_json(value: &Value) -> Self {
        let u64_field = |name| value.get(name).and_then(Value::as_u64).unwrap_or(0);
        Self {
            id: json_str(value, "id"),
            node: json_str(value, "node"),
            process: json_str(value, "process"),
            slot: u64_field("slot"),
            release: u64_field("release"),
            state: json_str(value, "state"),
            exit: json_str(value, "exit"),
        }
    }
}

/// Extracts the deployment number from a command's JSON output.
///
/// # Errors
/// Fails if the output has no deployment number.
pub fn deployment_number(value: &Value) -> Result<u64> {
    let number = value.get("deployment").and_then(Value::as_u64);
    number.ok_or_else(|| TestError::new(format!("no deployment number in {value}")))
}

/// Returns the string field `name`, or an empty string if it is missing.
#[must_use]
pub fn json_str(value: &Value, name: &str) -> String {
    value.get(name).and_then(Value::as_str).unwrap_or_default().to_owned()
}

/// Returns the array field `name`, or an empty slice if it is missing.
#[must_use]
pub fn json_list<'a>(value: &'a Value, name: &str) -> &'a [Value] {
    value.get(name).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}
