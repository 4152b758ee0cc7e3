//! Classifies an instance's exit: whether the application or something external caused it.
//!
//! If the engine stops, or a user removes, restarts or stops a container, the application is not at fault.
//! The engine reports such causes with a slight lag, so an unexpected exit is classified after a short delay,
//! and only once.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use bollard::models::EventMessage;
use bollard::query_parameters::EventsOptionsBuilder;
use futures_util::TryStreamExt;
use jiff::Timestamp;
use nix::sys::signal::Signal;
use temps_core::model::{Exit, InstanceId, is_one_off_process};

use super::state_dir::{InstanceRecord, StateDir};
use crate::host::usage::machine_oom_kills;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::container::{Container, PROCESS_LABEL, State, container_log};
use crate::runtime::docker::engine::{EngineError, Outage, QUICK_TIMEOUT};

/// How long to wait for the engine to report the cause of an exit.
const EXIT_CAUSE_DELAY: Duration = Duration::from_secs(1);
/// An exit is attributed to an engine outage if it falls within these margins (before, after) of the outage.
/// An engine stops its containers before the outage is noticed, and kills any remaining containers when it
/// restarts.
const OUTAGE_MARGINS: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(5));
/// An exit within this many seconds of a stop signal is attributed to that signal.
const SIGNAL_WINDOW_SECS: i64 = 30;
/// The engine's events are fetched starting this many seconds before the exit.
const EVENT_HISTORY_SECS: i64 = 120;

const ENGINE_STOPPED: &str = "the container engine stopped";
const ENGINE_RESTARTED: &str = "the container engine was restarted";
const MACHINE_RESTARTED: &str = "the machine was restarted";
const CONTAINER_REMOVED: &str = "the container was removed outside of Temps";
const CONTAINER_RESTARTED: &str = "the container was restarted outside of Temps";
const CONTAINER_STOPPED: &str = "the container was stopped outside of Temps";
const CONTAINER_KILLED: &str = "the container was killed outside of Temps";

/// Exit description for a container that exited early with code 0, which usually means that it daemonized.
const DAEMONIZED_MESSAGE: &str = "exit code 0; a container stops when its main process exits, so run the application in the foreground (remove any trailing `&` or `daemon` setting)";

/// Determines and records the exit status and cause for an instance that is no longer running.
pub(in crate::runtime::docker) async fn classify_exit(
    runtime: &DockerRuntime,
    instance: InstanceId,
    last_inspection: Option<Container>,
) -> Exit {
    let state_dir = runtime.state_dir(instance);
    if let Ok(Some(exit)) = state_dir.exit() {
        return exit;
    }
    let exit = determine_exit(runtime, instance, &state_dir, last_inspection).await;
    // Concurrent callers must all return the same exit status, so the first status recorded wins.
    let _guard = runtime.exit_lock.lock().await;
    match state_dir.exit() {
        Ok(Some(recorded_exit)) => recorded_exit,
        Ok(None) | Err(_) => {
            if let Err(error) = state_dir.write_exit(&exit) {
                tracing::debug!(%instance, %error, "failed to record the instance's exit");
            }
            exit
        }
    }
}

async fn determine_exit(
    runtime: &DockerRuntime,
    instance: InstanceId,
    state_dir: &StateDir,
    last_inspection: Option<Container>,
) -> Exit {
    if state_dir.is_stop_requested() {
        return exit_after_stop_request(state_dir, last_inspection.as_ref());
    }
    // After a power loss, the engine dates every exit to its own start. Do not wait for a cause then, because the
    // edge's saved routing table lists the dead containers until their exits are known.
    let has_rebooted = state_dir.record().ok().flatten().is_some_and(|record| record.predates_boot());
    if !has_rebooted && last_inspection.as_ref().is_none_or(has_just_exited) {
        tokio::time::sleep(EXIT_CAUSE_DELAY).await;
    }
    let name = runtime.owner.container_name(instance);
    let record = state_dir.record().ok().flatten().unwrap_or_default();
    let inspect_result = Container::find(&runtime.engine, &runtime.owner, &name, QUICK_TIMEOUT).await;
    let external_exit = |reason: &str| Exit {
        error: Some(reason.to_owned()),
        external_cause: true,
        ..last_inspection.as_ref().filter(|c| c.state == State::Exited).map(raw_exit).unwrap_or_default()
    };
    let exit = match inspect_result {
        Err(_) => external_exit(ENGINE_STOPPED),
        Ok(None) => external_exit(CONTAINER_REMOVED),
        Ok(Some(other_container)) if other_container.instance != Some(instance) => {
            external_exit(CONTAINER_REMOVED)
        }
        Ok(Some(container))
            if container.state == State::Running || !record.matches_incarnation(&container.incarnation()) =>
        {
            external_exit(CONTAINER_RESTARTED)
        }
        Ok(Some(container)) => {
            let mut exit = raw_exit(&container);
            let events = recent_events(runtime, &container).await;
            if let Some(reason) = external_cause(runtime, &record, &container, events.as_deref().ok()) {
                exit.error = Some(reason.to_owned());
                exit.external_cause = true;
            } else if exit.signal == Some(Signal::SIGKILL as i32) {
                runtime.oom_kills.observe(machine_oom_kills(), Timestamp::now());
                exit.oom |= events.is_ok_and(|events| events.iter().any(|event| has_action(event, "oom")))
                    || container.finished_at.is_some_and(|at| runtime.oom_kills.explains_exit_at(at));
            } else if exit.code == Some(0)
                && container.exited_early()
                && !is_one_off_process(container.label(PROCESS_LABEL))
            {
                exit.error = Some(DAEMONIZED_MESSAGE.to_owned());
            }
            exit.log_tail = container_log::tail(&runtime.engine, &container.id).await;
            exit
        }
    };
    // If a stop was requested in the meantime, report the exit as requested, even if the container exited
    // first.
    if state_dir.is_stop_requested() {
        exit_after_stop_request(state_dir, last_inspection.as_ref())
    } else {
        exit
    }
}

fn has_just_exited(container: &Container) -> bool {
    let now = Timestamp::now().as_second();
    container.finished_at.is_none_or(|finished_at| (now - finished_at.as_second()).abs() <= 2)
}

/// Returns the exit status of an instance that was stopped on request.
fn exit_after_stop_request(state_dir: &StateDir, last_inspection: Option<&Container>) -> Exit {
    let status = last_inspection.filter(|c| c.state == State::Exited).map(raw_exit).unwrap_or_default();
    Exit { requested: true, killed_after_grace: state_dir.was_killed(), ..status }
}

/// Returns the exit status as the engine reports it, without determining the cause.
fn raw_exit(container: &Container) -> Exit {
    let signal = container.exit_code.map(|code| code - 128).filter(|signal| (1..=31).contains(signal));
    Exit { code: container.exit_code, signal, oom: container.oom_killed, ..Exit::default() }
}

fn external_cause(
    runtime: &DockerRuntime,
    record: &InstanceRecord,
    container: &Container,
    events: Option<&[EventMessage]>,
) -> Option<&'static str> {
    if record.predates_boot() {
        return Some(MACHINE_RESTARTED);
    }
    if is_near_outage(container.finished_at, &runtime.engine.outages()) {
        return Some(ENGINE_STOPPED);
    }
    match events {
        Some(events) => cause_from_events(events, container.exit_code, &container.stop_signal),
        None => Some(ENGINE_STOPPED),
    }
}

fn is_near_outage(exit_time: Option<Timestamp>, outages: &[Outage]) -> bool {
    outages.iter().any(|outage| {
        let start = outage.start.checked_sub(OUTAGE_MARGINS.0).unwrap_or(SystemTime::UNIX_EPOCH);
        let end = outage.end.and_then(|end| end.checked_add(OUTAGE_MARGINS.1));
        exit_time
            .and_then(|time| SystemTime::try_from(time).ok())
            .is_none_or(|finished_at| start <= finished_at && end.is_none_or(|end| finished_at <= end))
    })
}

/// Returns the engine's events for the container, from shortly before its exit until now.
async fn recent_events(
    runtime: &DockerRuntime,
    container: &Container,
) -> Result<Vec<EventMessage>, EngineError> {
    let now = Timestamp::now();
    let end_secs = container.finished_at.map_or(now, |finished_at| finished_at.min(now)).as_second();
    let filters = HashMap::from([
        ("container", vec![container.id.as_str()]),
        ("event", vec!["kill", "stop", "restart", "die", "oom"]),
    ]);
    let options = EventsOptionsBuilder::new()
        .since(&(end_secs - EVENT_HISTORY_SECS).to_string())
        .until(&format!("{}.{:09}", now.as_second(), now.subsec_nanosecond()))
        .filters(&filters)
        .build();
    runtime
        .engine
        .call(QUICK_TIMEOUT, |docker| async move { docker.events(Some(options)).try_collect().await })
        .await
}

fn has_action(event: &EventMessage, action: &str) -> bool {
    event.action.as_deref() == Some(action)
}

/// Searches the engine's events for an external cause of the exit. Ignores signals that the application
/// survived, such as a request to reload its configuration.
fn cause_from_events(events: &[EventMessage], code: Option<i32>, stop_signal: &str) -> Option<&'static str> {
    if events.iter().any(|event| has_action(event, "stop") || has_action(event, "restart")) {
        return Some(CONTAINER_STOPPED);
    }
    let Some(died_at) =
        events.iter().rev().find(|event| has_action(event, "die")).and_then(|event| event.time)
    else {
        // The engine keeps a `die` event for every exit since its own start, so a missing event means that
        // the engine has restarted.
        return Some(ENGINE_RESTARTED);
    };
    let cause_if_fatal = |event: &EventMessage| {
        let signal: i32 = event.actor.as_ref()?.attributes.as_ref()?.get("signal")?.parse().ok()?;
        let termination_signals = [Signal::SIGTERM as i32, Signal::SIGINT as i32, Signal::SIGQUIT as i32];
        let is_stop_signal = stop_signal.parse::<Signal>().is_ok_and(|stop| stop as i32 == signal);
        let is_recent = (0..=SIGNAL_WINDOW_SECS).contains(&(died_at - event.time?));
        let is_fatal = signal == Signal::SIGKILL as i32
            || code == Some(128 + signal)
            || (is_recent && (is_stop_signal || termination_signals.contains(&signal)));
        is_fatal.then_some(CONTAINER_KILLED)
    };
    events.iter().filter(|event| has_action(event, "kill")).find_map(cause_if_fatal)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use bollard::models::{EventActor, EventMessage};
    use jiff::Timestamp;

    use super::{CONTAINER_KILLED, CONTAINER_STOPPED, ENGINE_RESTARTED, cause_from_events, is_near_outage};
    use crate::runtime::docker::engine::Outage;

    fn event(time: i64, action: &str, signal: &str) -> EventMessage {
        EventMessage {
            action: Some(action.to_owned()),
            actor: Some(EventActor {
                id: None,
                attributes: Some([("signal".to_owned(), signal.to_owned())].into()),
            }),
            time: Some(time),
            ..EventMessage::default()
        }
    }

    fn assert_cause(events: &[(i64, &str, &str)], code: i32, expected: Option<&str>) {
        let messages: Vec<_> = events.iter().map(|(at, action, signal)| event(*at, action, signal)).collect();
        assert_eq!(cause_from_events(&messages, Some(code), "SIGUSR1"), expected, "{events:?}, code {code}");
    }

    #[test]
    fn only_fatal_signals_count_as_external_cause() {
        assert_cause(&[(100, "die", "")], 1, None);
        assert_cause(&[], 1, Some(ENGINE_RESTARTED));
        assert_cause(
            &[(90, "kill", "15"), (100, "kill", "9"), (100, "die", ""), (100, "stop", "")],
            137,
            Some(CONTAINER_STOPPED),
        );
        assert_cause(&[(100, "kill", "9"), (100, "die", "")], 137, Some(CONTAINER_KILLED));
        assert_cause(&[(95, "kill", "15"), (100, "die", "")], 0, Some(CONTAINER_KILLED));
        assert_cause(&[(95, "kill", "10"), (100, "die", "")], 0, Some(CONTAINER_KILLED));
        assert_cause(&[(20, "kill", "15"), (100, "die", "")], 1, None);
        assert_cause(&[(99, "kill", "1"), (100, "die", "")], 1, None);
        assert_cause(&[(99, "kill", "1"), (100, "die", "")], 129, Some(CONTAINER_KILLED));
        assert_cause(&[(99, "kill", "x"), (100, "die", "")], 1, None);
    }

    #[test]
    fn exit_near_an_outage_is_attributed_to_the_engine() {
        let at = |seconds: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let exit_time = |seconds: i64| Timestamp::from_second(seconds).ok();
        let outages = [Outage { start: at(100), end: Some(at(110)) }];
        for secs_in_margin in [98, 100, 105, 114] {
            assert!(is_near_outage(exit_time(secs_in_margin), &outages), "{secs_in_margin}");
        }
        for secs_outside_margin in [90, 96, 116, 500] {
            assert!(!is_near_outage(exit_time(secs_outside_margin), &outages), "{secs_outside_margin}");
        }
        assert!(is_near_outage(None, &outages));
        assert!(!is_near_outage(None, &[]));
        assert!(is_near_outage(exit_time(500), &[Outage { start: at(100), end: None }]));
    }
}
