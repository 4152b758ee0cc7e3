//! Subscribes to the engine's event stream.
//!
//! An event is only a hint to inspect a container. Events can be dropped, so every waiter also polls.
//!
//! Each inspection puts load on the engine, and a rollout causes five events per instance. An event therefore
//! wakes only the waiters for its container, and an event that this node caused does not trigger a listing of
//! all containers.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bollard::errors::Error as BollardError;
use bollard::models::{EventMessage, EventMessageTypeEnum};
use bollard::query_parameters::{EventsOptions, EventsOptionsBuilder};
use futures_util::StreamExt;
use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};
use tokio::task::AbortHandle;

use super::Engine;
use crate::runtime::docker::container::{CLUSTER_LABEL, ResourceOwner};

/// Delay before reconnecting to an unavailable engine.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Capacity of each queue: dead containers, expected events and unread events.
const QUEUE_CAPACITY: usize = 256;
/// Events that change containers or their addresses. Exec events are excluded.
const WATCHED_ACTIONS: [&str; 9] =
    ["start", "die", "destroy", "stop", "restart", "rename", "unpause", "connect", "disconnect"];

#[derive(Debug)]
struct EventHub {
    changes: watch::Sender<u64>,
    /// Broadcasts the container ID of each event. `None` means that any container may have changed.
    events: broadcast::Sender<Option<Arc<str>>>,
    dead_containers: Mutex<VecDeque<String>>,
    /// Events that this node is about to cause, as container ID and action.
    expected_events: Mutex<VecDeque<(String, &'static str)>>,
}

/// Watches engine events. Dropping this value stops the watch.
#[derive(Debug)]
pub(in crate::runtime::docker) struct EventWatcher {
    hub: Arc<EventHub>,
    listener: AbortHandle,
}

impl EventWatcher {
    /// Spawns a task that listens for engine events.
    pub(in crate::runtime::docker) fn start(engine: Arc<Engine>, owner: ResourceOwner) -> Self {
        let hub = Arc::new(EventHub::new());
        let listener = tokio::spawn(listen(engine, owner, Arc::clone(&hub))).abort_handle();
        Self { hub, listener }
    }

    /// Returns a counter that increases whenever an unexpected change may have happened.
    pub(in crate::runtime::docker) fn changes(&self) -> watch::Receiver<u64> {
        self.hub.changes.subscribe()
    }

    /// Subscribes to future events.
    pub(in crate::runtime::docker) fn events(&self) -> EventSubscription {
        EventSubscription(self.hub.events.subscribe())
    }

    /// Registers events that the caller is about to cause, so that those events do not trigger a listing of
    /// all containers. Each registration matches one event.
    pub(in crate::runtime::docker) fn expect_events(&self, container: &str, actions: &[&'static str]) {
        for action in actions {
            push_bounded(&self.hub.expected_events, (container.to_owned(), *action));
        }
    }

    /// Returns whether a `die` event was received for the container.
    pub(in crate::runtime::docker) fn has_died(&self, container: &str) -> bool {
        self.hub.dead_containers.lock().iter().any(|dead_id| dead_id == container)
    }
}

impl Drop for EventWatcher {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

/// A subscription to container events.
pub(in crate::runtime::docker) struct EventSubscription(broadcast::Receiver<Option<Arc<str>>>);

impl EventSubscription {
    /// Waits for an event that may concern `container`, or for any event if `container` is `None`. Returns
    /// `false` if `timeout` elapses first.
    pub(in crate::runtime::docker) async fn wait(
        &mut self,
        container: Option<&str>,
        timeout: Duration,
    ) -> bool {
        let event_future = async {
            while let Ok(Some(changed_id)) = self.0.recv().await {
                if container.is_none_or(|id| *id == *changed_id) {
                    break;
                }
            }
        };
        tokio::time::timeout(timeout, event_future).await.is_ok()
    }
}

fn push_bounded<T>(queue: &Mutex<VecDeque<T>>, item: T) {
    let mut queue = queue.lock();
    if queue.len() == QUEUE_CAPACITY {
        queue.pop_front();
    }
    queue.push_back(item);
}

async fn listen(engine: Arc<Engine>, owner: ResourceOwner, hub: Arc<EventHub>) {
    let mut since = unix_time();
    loop {
        if let Ok(docker) = engine.docker().await {
            let mut events = docker.events(Some(events_options(since)));
            hub.on_connect();
            // Advance the start time now, so that an unparsable event is not requested again.
            since = unix_time();
            let stream_error = loop {
                match events.next().await {
                    Some(Ok(event)) => hub.on_event(&owner, &event),
                    Some(Err(error)) => break Some(error),
                    None => break None,
                }
                since = unix_time();
            };
            tracing::debug!(error = ?stream_error, "engine event stream ended");
            // A parse error does not indicate an outage.
            if !matches!(
                stream_error,
                Some(BollardError::JsonDataError { .. } | BollardError::JsonSerdeError { .. })
            ) {
                engine.mark_down();
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn events_options(since: Duration) -> EventsOptions {
    // Overlap with the previous stream; duplicate events are harmless.
    let since = since.saturating_sub(Duration::from_secs(2)).as_secs();
    let filters =
        HashMap::from([("type", vec!["container", "network"]), ("event", WATCHED_ACTIONS.to_vec())]);
    EventsOptionsBuilder::new().since(&since.to_string()).filters(&filters).build()
}

impl EventHub {
    fn new() -> Self {
        let changes = watch::Sender::new(0);
        let events = broadcast::Sender::new(QUEUE_CAPACITY);
        Self { changes, events, dead_containers: Mutex::default(), expected_events: Mutex::default() }
    }

    /// Wakes all waiters after connecting, since events may have been missed.
    fn on_connect(&self) {
        self.expected_events.lock().clear();
        let _ = self.events.send(None);
        self.changes.send_modify(|n| *n += 1);
    }

    fn on_event(&self, owner: &ResourceOwner, event: &EventMessage) {
        let Some(actor) = &event.actor else { return };
        let attributes = actor.attributes.as_ref();
        let attribute =
            |name: &str| attributes.and_then(|attributes| attributes.get(name)).map(String::as_str);
        let (is_ours, container) = match event.typ {
            Some(EventMessageTypeEnum::CONTAINER) => {
                (attribute(CLUSTER_LABEL) == Some(owner.cluster.as_str()), actor.id.as_deref())
            }
            Some(EventMessageTypeEnum::NETWORK) => (
                attribute("name").is_some_and(|name| name.starts_with(&owner.network_prefix())),
                attribute("container"),
            ),
            _ => (false, None),
        };
        if is_ours {
            self.publish(container, event.action.as_deref().unwrap_or_default());
        }
    }

    fn publish(&self, container: Option<&str>, action: &str) {
        if let Some(id) = container.filter(|_| action == "die") {
            push_bounded(&self.dead_containers, id.to_owned());
        }
        // There may be no receivers.
        let _ = self.events.send(container.map(Arc::from));
        let mut expected_events = self.expected_events.lock();
        match expected_events
            .iter()
            .position(|(id, expected_action)| Some(id.as_str()) == container && *expected_action == action)
        {
            Some(index) => _ = expected_events.remove(index),
            None => self.changes.send_modify(|n| *n += 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::{EventHub, EventWatcher, QUEUE_CAPACITY};

    fn test_watcher() -> EventWatcher {
        EventWatcher { hub: Arc::new(EventHub::new()), listener: tokio::spawn(async {}).abort_handle() }
    }

    #[tokio::test]
    async fn event_wakes_only_relevant_waiters() {
        let watcher = test_watcher();
        let wakes_waiter = |container, trigger: fn(&EventHub)| {
            let mut events = watcher.events();
            trigger(&watcher.hub);
            events.wait(container, Duration::from_secs(60)).now_or_never().is_some()
        };
        watcher.expect_events("a", &["die"]);
        assert!(wakes_waiter(Some("a"), |hub| hub.publish(Some("a"), "die")));
        assert!(!wakes_waiter(Some("a"), |hub| hub.publish(Some("b"), "die")));
        assert!(wakes_waiter(None, |hub| hub.publish(Some("b"), "die")));
        assert!(wakes_waiter(Some("a"), EventHub::on_connect));
        assert!(
            wakes_waiter(Some("a"), |hub| (0..=QUEUE_CAPACITY).for_each(|_| hub.publish(Some("b"), "start"))),
            "a waiter that has missed events is woken"
        );
    }

    #[tokio::test]
    async fn only_unexpected_events_trigger_a_listing() {
        let watcher = test_watcher();
        let triggers_listing = |container, action| {
            let changes = watcher.changes();
            watcher.hub.publish(Some(container), action);
            changes.has_changed().expect("the sender is alive")
        };
        watcher.expect_events("a", &["connect", "start"]);
        assert!(triggers_listing("b", "start") && triggers_listing("a", "disconnect"));
        assert!(!triggers_listing("a", "start"));
        assert!(triggers_listing("a", "start"), "a second start event was not expected");
        watcher.hub.on_connect();
        assert!(triggers_listing("a", "connect"), "reconnecting clears the expected events");
    }
}
