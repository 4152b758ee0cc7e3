//! `temps notifications`: manages the channels that receive event notifications.

mod add;
mod show;

use serde_json::json;
use temps_wire::client::Api;
use temps_wire::proto::{
    ListNotificationsRequest, RemoveNotificationRequest, TestNotificationRequest, TestNotificationResponse,
};

use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::json::text_or_null;
use crate::screen::escape;
use crate::settings::ConfirmArgs;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum NotificationsCommand {
    /// Add a notification channel
    #[command(after_help = add::HELP)]
    Add(Box<add::AddArgs>),
    /// List notification channels and their delivery status
    #[command(visible_alias = "ls")]
    List,
    /// Send a test message to a notification channel
    #[command(
        after_help = "Exit codes:\n  0  the message arrived\n  1  the message did not arrive, or there was no response within 15 s\n\n\
        Example:\n  temps notifications test 'Deploy Alerts'"
    )]
    Test {
        /// The name of the channel
        name: String,
    },
    /// Remove a notification channel and drop its pending messages
    #[command(visible_alias = "remove", after_help = "Example:\n  temps notifications rm 'Deploy Alerts'")]
    #[command(arg = ConfirmArgs::ignored())]
    Rm {
        /// The name of the channel
        name: String,
    },
}

pub(in crate::commands) async fn run(
    console: &mut Console,
    command: NotificationsCommand,
) -> Result<Code, Failure> {
    match command {
        NotificationsCommand::Add(args) => add::run(console, *args).await,
        NotificationsCommand::List => list(console).await,
        NotificationsCommand::Test { name } => send_test_message(console, name).await,
        NotificationsCommand::Rm { name } => remove(console, name).await,
    }
}

async fn list(console: &mut Console) -> Result<Code, Failure> {
    let channels =
        console.client()?.send(&ListNotificationsRequest {}, Api::list_notifications).await?.notifications;
    let values: Vec<_> = channels.iter().map(show::to_json).collect();
    console.print_result(&json!({ "notifications": values }), &show::render_table(&channels))
}

async fn send_test_message(console: &mut Console, name: String) -> Result<Code, Failure> {
    let request = TestNotificationRequest { name };
    let TestNotificationResponse { delivered, failure } =
        console.client()?.send(&request, Api::test_notification).await?;
    let name = request.name;
    let value = json!({ "name": name, "delivered": delivered, "failure": text_or_null(&failure) });
    let result = if delivered { "arrived.".to_owned() } else { format!("did not arrive: {failure}") };
    console.print_result(&value, &escape(&format!("The test message to {name} {result}")))?;
    Ok(if delivered { Code::Success } else { Code::Other })
}

async fn remove(console: &mut Console, name: String) -> Result<Code, Failure> {
    let request = RemoveNotificationRequest { name };
    console.client()?.send(&request, Api::remove_notification).await?;
    let text = format!("The notification channel {} was removed.", escape(&request.name));
    console.print_result(&json!({ "name": request.name, "removed": true }), &text)
}
