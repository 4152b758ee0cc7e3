//! The notifications page: channels and their delivery status.

mod actions;
mod channel;

use std::collections::BTreeMap;

use askama::Template;
use axum::Router;
use temps_core::command::NewChannel;
use temps_wire::proto::{ListNotificationsRequest, Notification};
use temps_wire::wording::responses;

use super::forms::{FormRoutes, FormView};
use super::layout::Layout;
use super::session::Session;
use super::{PageResult, choices, format, render};
use crate::context::ApiContext;
use crate::operations::Operations;
use actions::{RemoveChannel, TestChannel};
use channel::{Kind, SaveChannel};

pub(super) fn actions() -> Router<ApiContext> {
    Router::new().form::<SaveChannel>().form::<TestChannel>().form::<RemoveChannel>()
}

#[derive(Template)]
#[template(path = "notifications.html")]
struct NotificationsPage {
    layout: Layout,
    notifications: Vec<Notification>,
    /// The form that changes each channel, by name. The channel of a connected repository has none.
    change_forms: BTreeMap<String, FormView>,
    add_forms: Vec<FormView>,
}

pub(super) async fn notifications_page(session: Session) -> PageResult {
    let notifications = list(&session).await?;
    let layout = Layout::new(&session, "/notifications").await;
    let (mut change_forms, mut add_forms) = (BTreeMap::new(), Vec::new());
    if layout.is_admin() {
        let projects = choices::projects(&session).await?;
        for stored in session.state_for_admin()?.notifications.channels.values().map(NewChannel::from) {
            if let Some(kind) = Kind::named(stored.receiver.type_name()) {
                change_forms
                    .insert(stored.name.clone(), SaveChannel::show(&layout, kind, Some(&stored), &projects));
            }
        }
        add_forms.extend(Kind::ALL.map(|kind| SaveChannel::show(&layout, kind, None, &projects)));
    }
    render(&NotificationsPage { layout, notifications, change_forms, add_forms })
}

async fn list(session: &Session) -> Result<Vec<Notification>, tonic::Status> {
    Ok(session.call(Operations::list_notifications, ListNotificationsRequest {}).await?.notifications)
}
