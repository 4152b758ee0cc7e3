//! Sessions on the edge's unix socket: with the server, a successor edge, and the previous edge.

use std::time::Duration;

use temps_core::routing::table::{EdgeReport, Table};
use tokio::net::UnixListener;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_local;
use tracing::warn;

use crate::process::frames::{self, Channel, MessageToEdge};
use crate::process::report::{SessionId, report_delta};

/// Accepts connections and identifies each as coming from a server or a successor edge.
pub(super) async fn accept_sessions(listener: UnixListener, events: mpsc::UnboundedSender<Event>) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        let events = events.clone();
        spawn_local(async move {
            let mut channel = frames::framed_channel(stream);
            let event = match tokio::time::timeout(HELLO_TIMEOUT, frames::receive(&mut channel)).await {
                Ok(Ok(Some(MessageToEdge::Hello))) => Event::ServerConnected(Box::new(channel)),
                Ok(Ok(Some(MessageToEdge::Takeover))) => Event::TakeoverRequested(Box::new(channel)),
                Ok(_) | Err(_) => return,
            };
            let _ = events.send(event);
        });
    }
}

/// Forwards a server's messages to the control thread and sends reports back, until the server disconnects or
/// is replaced.
pub(super) async fn serve_server(
    mut channel: Channel,
    session: SessionId,
    mut reports: watch::Receiver<EdgeReport>,
    events: mpsc::UnboundedSender<Event>,
) {
    let mut last_report = EdgeReport::default();
    // The last routing table received on this connection, even if it was not applied.
    let mut last_table = None;
    loop {
        tokio::select! {
            message = frames::receive::<MessageToEdge>(&mut channel) => match message {
                Ok(Some(mut message)) => {
                    if let MessageToEdge::Patch(patch) = message {
                        // If there is no routing table to patch, disconnect so that the next connection
                        // starts with a full table.
                        let Some(base) = last_table.take() else { break };
                        message = MessageToEdge::Table(Box::new(patch.apply(base)));
                    }
                    if let MessageToEdge::Table(table) = &message {
                        last_table = Some(Table::clone(table));
                    }
                    let _ = events.send(Event::Message(session, Some(message)));
                }
                Ok(None) => break,
                Err(error) => {
                    warn!(%error, "cannot read message from server");
                    break;
                }
            },
            change_result = reports.changed() => {
                if change_result.is_err() {
                    return;
                }
                let report = reports.borrow_and_update().clone();
                if frames::send(&mut channel, &report_delta(&report, &last_report)).await.is_err() {
                    break;
                }
                last_report = report;
            }
        }
    }
    let _ = events.send(Event::Message(session, None));
}

/// Sends routing tables to the previous edge and forwards its reports to the control thread.
pub(super) async fn serve_predecessor(
    mut channel: Channel,
    mut tables: mpsc::UnboundedReceiver<Table>,
    events: mpsc::UnboundedSender<Event>,
) {
    let on_report = |report| drop(events.send(Event::PredecessorReport(Some(Box::new(report)))));
    loop {
        tokio::select! {
            report = frames::receive::<EdgeReport>(&mut channel) => match report {
                Ok(Some(report)) => on_report(report),
                Ok(None) | Err(_) => break,
            },
            table = tables.recv() => {
                let Some(table) = table else { break };
                if frames::send_to_edge(&mut channel, &MessageToEdge::Table(Box::new(table)), on_report).await.is_err() {
                    break;
                }
            }
        }
    }
    let _ = events.send(Event::PredecessorReport(None));
}

/// How long a new connection may take to identify itself.
pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// An input to the control thread.
#[derive(Debug)]
pub(crate) enum Event {
    ServerConnected(Box<Channel>),
    TakeoverRequested(Box<Channel>),
    /// A message from a server, or `None` if it disconnected.
    Message(SessionId, Option<MessageToEdge>),
    /// A report from the previous edge, or `None` if it exited.
    PredecessorReport(Option<Box<EdgeReport>>),
    WorkerExited(usize),
}
