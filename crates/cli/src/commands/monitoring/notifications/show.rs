//! Renders notification channels as a table or as JSON.

use serde_json::{Value, json};
use temps_wire::proto::Notification;
use temps_wire::proto::notification::Told;
use temps_wire::wording::responses;

use crate::json::{text_or_null, time};
use crate::screen::{Table, escape};

pub(super) fn render_table(channels: &[Notification]) -> String {
    let mut table = Table::new(["NAME", "TYPE", "TO", "EVENTS", "STATE"]);
    for channel in channels {
        table.add_row([
            escape(&channel.name),
            escape(&channel.r#type),
            escape(&channel.to),
            escape(&responses::subscription(channel)),
            escape(&responses::delivery_status(channel)),
        ]);
    }
    table.render()
}

pub(super) fn to_json(channel: &Notification) -> Value {
    let delivery = |delivery: &Option<Told>| {
        delivery.as_ref().map(|delivery| {
            json!({ "time": time(Some(delivery.wall_ms)), "title": delivery.title, "failure": text_or_null(&delivery.why) })
        })
    };
    json!({
        "id": channel.id,
        "name": channel.name,
        "type": channel.r#type,
        "to": channel.to,
        "projects": channel.projects,
        "events": channel.topics,
        "allow_private": channel.allow_private,
        "by": channel.by,
        "pending": channel.pending,
        "sent": channel.sent,
        "given_up": channel.given_up,
        "dropped": channel.dropped,
        "failing": channel.failing,
        "retry_in_ms": channel.retry_in_ms,
        "last_sent": delivery(&channel.last_sent),
        "last_failure": delivery(&channel.last_failure),
    })
}
