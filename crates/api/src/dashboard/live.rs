//! The server-sent event stream that keeps a page up to date. After each change, it sends the log index.
//! Between changes, it sends heartbeats that carry the quorum status.

use std::convert::Infallible;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::stream::{StreamExt, unfold};
use http::HeaderMap;
use serde::Deserialize;
use temps_core::model::Index;
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior};

use super::session::Session;
use crate::context::ApiContext;
use crate::result::ApiStream;

/// How long changes are batched before the page is notified. More frequent refreshes would not help the user.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(400);
/// Interval between heartbeats, which carry the quorum status.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
pub(super) struct LiveQuery {
    /// The log index that the page reflects. Any node may have rendered the page.
    after: Option<u64>,
}

/// Streams change events. If the page is older than this node's state, the first event is sent immediately.
/// Otherwise, the first change event is sent once this node's state is newer than the page.
pub(super) async fn stream_changes(
    State(context): State<ApiContext>,
    Query(query): Query<LiveQuery>,
    headers: HeaderMap,
    session: Session,
) -> Response {
    let last_event_id = headers.get("last-event-id").and_then(|id| id.to_str().ok()?.parse().ok());
    let rendered_log_index = last_event_id.or(query.after).unwrap_or_else(|| context.ledger.state().index);
    let mut changes = context.ledger.changes();
    // Also report changes that happened before the subscription.
    changes.mark_changed();
    let mut heartbeat = tokio::time::interval(HEARTBEAT_INTERVAL);
    heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let feed = ChangeFeed { context: context.clone(), changes, heartbeat, rendered_log_index };
    let events = unfold(feed, |mut feed| async { Some((Ok(feed.next().await?), feed)) });
    let events: ApiStream<Event> = Box::pin(events);
    // Signing out closes the stream, and the browser then gets the sign-in page.
    let events = context.stream_while_authorized(&session.caller, events);
    let events = events.filter_map(|event| async { event.ok().map(Ok::<_, Infallible>) });
    ([("x-accel-buffering", "no")], Sse::new(events)).into_response()
}

/// The event stream of one page.
struct ChangeFeed {
    context: ApiContext,
    changes: watch::Receiver<Index>,
    heartbeat: Interval,
    rendered_log_index: Index,
}

impl ChangeFeed {
    async fn next(&mut self) -> Option<Event> {
        loop {
            tokio::select! {
                biased;
                changed = self.changes.changed() => {
                    changed.ok()?;
                    if *self.changes.borrow_and_update() > self.rendered_log_index {
                        break;
                    }
                }
                _ = self.heartbeat.tick() => {
                    // Quorum loss produces no log entry, so the heartbeat reports the quorum status. The
                    // event must have data, or browsers would drop it.
                    let has_quorum = self.context.read_best_effort().await.is_fresh;
                    return Some(Event::default().event("here").data(if has_quorum { "quorum" } else { "alone" }));
                }
            }
        }
        tokio::time::sleep(DEBOUNCE_DELAY).await;
        self.rendered_log_index = *self.changes.borrow_and_update();
        let index = self.rendered_log_index.to_string();
        Some(Event::default().event("changed").id(&index).data(index))
    }
}
