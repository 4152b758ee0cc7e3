//! What is said on an edge's unix socket: with a server, with an edge that takes over, and with the one before.

use std::time::Duration;

use temps_core::table::{EdgeReport, Table};
use tokio::net::UnixListener;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_local;
use tracing::warn;

use crate::process::control::{Event, INTRODUCTION};
use crate::process::frames::{self, ToEdge, Wire};
use crate::process::report::{Session, news};

/// Accepts whoever connects, and finds out what it is.
pub(super) async fn greet(listener: UnixListener, events: mpsc::UnboundedSender<Event>) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        let events = events.clone();
        spawn_local(async move {
            let mut wire = frames::wire(stream);
            let event = match tokio::time::timeout(INTRODUCTION, frames::receive(&mut wire)).await {
                Ok(Ok(Some(ToEdge::Hello))) => Event::Server(Box::new(wire)),
                Ok(Ok(Some(ToEdge::Takeover))) => Event::Successor(Box::new(wire)),
                Ok(_) | Err(_) => return,
            };
            let _ = events.send(event);
        });
    }
}

/// Passes on what a server says, and reports to it, until it is gone or another is heard.
pub(super) async fn converse(
    mut wire: Wire,
    session: Session,
    mut reports: watch::Receiver<EdgeReport>,
    events: mpsc::UnboundedSender<Event>,
) {
    let mut told = EdgeReport::default();
    // The last table on this connection, whether it was served or not.
    let mut last = None;
    loop {
        tokio::select! {
            said = frames::receive::<ToEdge>(&mut wire) => match said {
                Ok(Some(mut said)) => {
                    if let ToEdge::Patch(patch) = said {
                        // The next connection begins with a whole table.
                        let Some(before) = last.take() else { break };
                        said = ToEdge::Table(Box::new(patch.apply(before)));
                    }
                    if let ToEdge::Table(table) = &said {
                        last = Some(Table::clone(table));
                    }
                    let _ = events.send(Event::Said(session, Some(said)));
                }
                Ok(None) => break,
                Err(error) => {
                    warn!(%error, "what the server says is not understood");
                    break;
                }
            },
            changed = reports.changed() => {
                if changed.is_err() {
                    return;
                }
                let report = reports.borrow_and_update().clone();
                if frames::send(&mut wire, &news(&report, &told)).await.is_err() {
                    break;
                }
                told = report;
            }
        }
    }
    let _ = events.send(Event::Said(session, None));
}

/// Sends tables to the edge before this one, and passes on its reports.
pub(super) async fn feed(
    mut wire: Wire,
    mut tables: mpsc::UnboundedReceiver<Table>,
    events: mpsc::UnboundedSender<Event>,
) {
    let hear = |report| drop(events.send(Event::Predecessor(Some(report))));
    loop {
        tokio::select! {
            report = frames::receive::<EdgeReport>(&mut wire) => match report {
                Ok(Some(report)) => hear(report),
                Ok(None) | Err(_) => break,
            },
            table = tables.recv() => {
                let Some(table) = table else { break };
                if frames::tell(&mut wire, &ToEdge::Table(Box::new(table)), hear).await.is_err() {
                    break;
                }
            }
        }
    }
    let _ = events.send(Event::Predecessor(None));
}
