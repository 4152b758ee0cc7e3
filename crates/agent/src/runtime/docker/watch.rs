//! Listens to what the engine tells of its own accord.
//!
//! What is heard only says that it is time to look: events can be lost, with the engine or on the way, so
//! whoever waits for one also looks now and then.
//!
//! Each look is work for the engine, and a rollout has five events for each instance. So an event wakes only those who wait
//! for its container, and one that this node has caused is no reason to list all containers.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bollard::errors::Error as Answer;
use bollard::models::{EventMessage, EventMessageTypeEnum};
use bollard::query_parameters::{EventsOptions, EventsOptionsBuilder};
use futures_util::StreamExt;
use tokio::sync::{broadcast, watch};
use tokio::task::AbortHandle;

use super::container::{CLUSTER, Owner};
use super::engine::{Engine, lock};

/// How long until an engine that went away is asked again.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// How many deaths, expected events and events that somebody has not read yet are remembered, of each.
const REMEMBERED: usize = 256;
/// What changes containers or their addresses. Commands run in containers are not among it.
const ACTIONS: [&str; 9] =
    ["start", "die", "destroy", "stop", "restart", "rename", "unpause", "connect", "disconnect"];

#[derive(Debug)]
struct Heard {
    news: watch::Sender<u64>,
    /// The container of each event; `None`: anything may have happened.
    events: broadcast::Sender<Option<Arc<str>>>,
    deaths: Mutex<VecDeque<String>>,
    /// Containers, and what this node is about to make happen to each.
    expected: Mutex<VecDeque<(String, &'static str)>>,
}

/// Listens until it is dropped.
#[derive(Debug)]
pub(super) struct Watch {
    heard: Arc<Heard>,
    listening: AbortHandle,
}

impl Watch {
    /// Begins to listen.
    pub(super) fn start(engine: Arc<Engine>, owner: Owner) -> Self {
        let heard = Arc::new(Heard::new());
        let listening = tokio::spawn(listen(engine, owner, Arc::clone(&heard))).abort_handle();
        Self { heard, listening }
    }

    /// A number that grows whenever something may have changed that was not expected.
    pub(super) fn news(&self) -> watch::Receiver<u64> {
        self.heard.news.subscribe()
    }

    /// What is heard from now on.
    pub(super) fn events(&self) -> Events {
        Events(self.heard.events.subscribe())
    }

    /// The caller is about to cause these events, once each, and looks after the container itself.
    pub(super) fn expect(&self, container: &str, actions: &[&'static str]) {
        for action in actions {
            remember(&self.heard.expected, (container.to_owned(), *action));
        }
    }

    /// Whether the end of a container was heard.
    pub(super) fn has_died(&self, container: &str) -> bool {
        lock(&self.heard.deaths).iter().any(|dead| dead == container)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.listening.abort();
    }
}

/// What was heard since some moment.
pub(super) struct Events(broadcast::Receiver<Option<Arc<str>>>);

impl Events {
    /// Answers true once something may have happened to the container with this id, or to any where that is not known;
    /// false after `limit`.
    pub(super) async fn wait(&mut self, container: Option<&str>, limit: Duration) -> bool {
        let concerned = async {
            while let Ok(Some(heard)) = self.0.recv().await {
                if container.is_none_or(|id| *id == *heard) {
                    break;
                }
            }
        };
        tokio::time::timeout(limit, concerned).await.is_ok()
    }
}

fn remember<T>(all: &Mutex<VecDeque<T>>, new: T) {
    let mut all = lock(all);
    if all.len() == REMEMBERED {
        all.pop_front();
    }
    all.push_back(new);
}

async fn listen(engine: Arc<Engine>, owner: Owner, heard: Arc<Heard>) {
    let mut since = since_epoch();
    loop {
        if let Ok(docker) = engine.docker().await {
            let mut events = docker.events(Some(options(since)));
            heard.begin();
            // Whatever is not understood must not be asked for again.
            since = since_epoch();
            let broken = loop {
                match events.next().await {
                    Some(Ok(event)) => heard.take(&owner, &event),
                    Some(Err(error)) => break Some(error),
                    None => break None,
                }
                since = since_epoch();
            };
            tracing::debug!(error = ?broken, "the engine's events broke off");
            // What is not understood is no sign of absence.
            if !matches!(broken, Some(Answer::JsonDataError { .. } | Answer::JsonSerdeError { .. })) {
                engine.gone();
            }
        }
        tokio::time::sleep(ASK_AGAIN).await;
    }
}

fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn options(since: Duration) -> EventsOptions {
    // Hearing something twice does no harm.
    let since = since.saturating_sub(Duration::from_secs(2)).as_secs();
    let filters = HashMap::from([("type", vec!["container", "network"]), ("event", ACTIONS.to_vec())]);
    EventsOptionsBuilder::new().since(&since.to_string()).filters(&filters).build()
}

impl Heard {
    fn new() -> Self {
        let (news, events) = (watch::Sender::new(0), broadcast::Sender::new(REMEMBERED));
        Self { news, events, deaths: Mutex::default(), expected: Mutex::default() }
    }

    /// What happened while nobody listened is to be looked for.
    fn begin(&self) {
        lock(&self.expected).clear();
        let _ = self.events.send(None);
        self.news.send_modify(|n| *n += 1);
    }

    fn take(&self, owner: &Owner, event: &EventMessage) {
        let Some(actor) = &event.actor else { return };
        let attributes = actor.attributes.as_ref();
        let attribute = |name: &str| attributes.and_then(|all| all.get(name)).map(String::as_str);
        let (is_ours, container) = match event.typ {
            Some(EventMessageTypeEnum::CONTAINER) => {
                (attribute(CLUSTER) == Some(owner.cluster.as_str()), actor.id.as_deref())
            }
            Some(EventMessageTypeEnum::NETWORK) => (
                attribute("name").is_some_and(|name| name.starts_with(&owner.networks())),
                attribute("container"),
            ),
            _ => (false, None),
        };
        if is_ours {
            self.tell(container, event.action.as_deref().unwrap_or_default());
        }
    }

    fn tell(&self, container: Option<&str>, action: &str) {
        if let Some(id) = container.filter(|_| action == "die") {
            remember(&self.deaths, id.to_owned());
        }
        // Nobody may be waiting.
        let _ = self.events.send(container.map(Arc::from));
        let mut expected = lock(&self.expected);
        match expected.iter().position(|(id, caused)| Some(id.as_str()) == container && *caused == action) {
            Some(at) => _ = expected.remove(at),
            None => self.news.send_modify(|n| *n += 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::{Heard, REMEMBERED, Watch};

    fn watch() -> Watch {
        Watch { heard: Arc::new(Heard::new()), listening: tokio::spawn(async {}).abort_handle() }
    }

    #[tokio::test]
    async fn an_event_wakes_those_whom_it_may_concern() {
        let watch = watch();
        let wakes = |container, happens: fn(&Heard)| {
            let mut events = watch.events();
            happens(&watch.heard);
            events.wait(container, Duration::from_secs(60)).now_or_never().is_some()
        };
        watch.expect("a", &["die"]);
        assert!(wakes(Some("a"), |heard| heard.tell(Some("a"), "die")));
        assert!(!wakes(Some("a"), |heard| heard.tell(Some("b"), "die")));
        assert!(wakes(None, |heard| heard.tell(Some("b"), "die")));
        assert!(wakes(Some("a"), Heard::begin));
        assert!(
            wakes(Some("a"), |heard| (0..=REMEMBERED).for_each(|_| heard.tell(Some("b"), "start"))),
            "some were missed"
        );
    }

    #[tokio::test]
    async fn everything_is_news_but_what_this_node_has_caused() {
        let watch = watch();
        let is_news = |container, action| {
            let news = watch.news();
            watch.heard.tell(Some(container), action);
            news.has_changed().expect("the sender lives")
        };
        watch.expect("a", &["connect", "start"]);
        assert!(is_news("b", "start") && is_news("a", "disconnect"));
        assert!(!is_news("a", "start"));
        assert!(is_news("a", "start"), "somebody else has started it again");
        watch.heard.begin();
        assert!(is_news("a", "connect"), "the expected one may have been missed");
    }
}
