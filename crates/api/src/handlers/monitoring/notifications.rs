//! Handlers that add, change, remove, test and list notification channels.

use std::collections::BTreeSet;
use std::time::Duration;

use aws_lc_rs::{hmac, rand};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use temps_core::command::{Command, NewChannel};
use temps_core::model::{
    Channel, ChannelId, ChannelSecret, ClusterState, EventId, FailedNotification, MailSecurity, Millis,
    Receiver, SentNotification, Topic,
};
use temps_identity::seal::CHANNEL_PURPOSE;
use temps_wire::proto::add_notification_request::Receiver as RequestedReceiver;
use temps_wire::proto::notification::Told;
use temps_wire::proto::{
    AddNotificationRequest, AddNotificationResponse, ChangeNotificationResponse, EmailReceiver,
    ListNotificationsRequest, ListNotificationsResponse, Notification, RemoveNotificationRequest,
    RemoveNotificationResponse, SlackReceiver, TestNotificationRequest, TestNotificationResponse,
    WebhookReceiver,
};
use tonic::Status;
use url::Url;

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::handlers::merge;
use crate::limits;
use crate::result::ApiResult;

/// Maximum size of a URL, password or signing secret.
const MAX_SECRET_BYTES: usize = 2_048;
/// Maximum size of a root certificate.
const MAX_PEM_BYTES: usize = 64 << 10;
/// How long to wait for the delivery result of a test notification.
const TEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Prefix and allowed key sizes of a signing secret, as defined by Standard Webhooks.
const SIGNING_SECRET_PREFIX: &str = "whsec_";
const SIGNING_KEY_BYTES: std::ops::RangeInclusive<usize> = 24..=64;

/// A validated notification receiver and its secrets.
struct Destination {
    receiver: Receiver,
    secret: ChannelSecret,
    /// The signing secret if the server generated it, or empty if the user supplied one.
    generated_secret: String,
}

pub(crate) async fn add(
    context: &ApiContext,
    caller: Caller,
    request: AddNotificationRequest,
) -> ApiResult<AddNotificationResponse> {
    let (channel, signing_secret) = parse_channel(context, &caller, request, None)?;
    context.propose(&caller, Command::AddChannel(channel)).await?;
    Ok(AddNotificationResponse { signing_secret })
}

pub(crate) async fn change(
    context: &ApiContext,
    caller: Caller,
    mut request: AddNotificationRequest,
) -> ApiResult<ChangeNotificationResponse> {
    limits::check_text_length("the name", &request.name)?;
    let state = context.read_fresh().await?;
    let (_, stored) = state.notifications.channel(&request.name).ok_or_else(|| {
        let name = &request.name;
        Status::not_found(format!(
            "there is no notification channel {name:?}; see `temps notifications list`"
        ))
    })?;
    keep_secrets(context, &mut request, stored)?;
    let (channel, generated_secret) = parse_channel(context, &caller, request, Some(stored))?;
    if !generated_secret.is_empty() && matches!(stored.receiver, Receiver::Webhook { .. }) {
        return Err(invalid_argument("the stored signing secret cannot be read; give a new signing secret"));
    }
    // The command may switch the log format, which a request that changes nothing must not do.
    let no_change = channel == NewChannel::from(stored)
        || context.propose_change(&caller, Command::ChangeChannel(channel)).await?;
    Ok(ChangeNotificationResponse { no_change })
}

/// Fills the request's empty secrets with the stored ones. A password goes only to the server it was given for.
fn keep_secrets(
    context: &ApiContext,
    request: &mut AddNotificationRequest,
    stored: &Channel,
) -> ApiResult<()> {
    let secret: ChannelSecret = merge::open(context, CHANNEL_PURPOSE, &stored.secret).unwrap_or_default();
    let keep = |given: &mut String, stored: Option<String>| {
        if given.is_empty() {
            *given = stored.unwrap_or_default();
        }
    };
    match (&mut request.receiver, &stored.receiver) {
        (Some(RequestedReceiver::Slack(slack)), _) => keep(&mut slack.url, secret.url),
        (Some(RequestedReceiver::Webhook(webhook)), _) => {
            keep(&mut webhook.url, secret.url);
            keep(&mut webhook.signing_secret, secret.signing_key);
        }
        (Some(RequestedReceiver::Email(email)), Receiver::Email { host, user: Some(user), .. })
            if !email.user.is_empty() && email.password.is_empty() =>
        {
            let is_same_root = request.root.is_empty()
                || stored.root_cert.as_ref().is_some_and(|root| root.trim() == request.root.trim());
            if email.host != *host || email.user != *user || !is_same_root {
                return Err(invalid_argument(
                    "the stored password is not used with another server, user or root certificate; give the password again",
                ));
            }
            keep(&mut email.password, secret.password);
        }
        _ => {}
    }
    Ok(())
}

/// Validates a request. Also returns the signing secret, if one was generated.
fn parse_channel(
    context: &ApiContext,
    caller: &Caller,
    request: AddNotificationRequest,
    stored: Option<&Channel>,
) -> ApiResult<(NewChannel, String)> {
    let AddNotificationRequest { name, receiver, projects, topics, allow_private, root } = request;
    limits::check_text_length("the name", &name)?;
    limits::check_names("project name", projects.iter())?;
    limits::check_max_len("the root certificate", &root, MAX_PEM_BYTES)?;
    let destination = match receiver {
        Some(RequestedReceiver::Slack(slack)) => slack_destination(slack, allow_private)?,
        Some(RequestedReceiver::Email(email)) => email_destination(email, allow_private)?,
        Some(RequestedReceiver::Webhook(webhook)) => {
            webhook_destination(context, caller, webhook, allow_private)?
        }
        None => {
            return Err(invalid_argument(
                "a notification channel needs a destination: Slack, email or a webhook",
            ));
        }
    };
    let secret = serde_json::to_string(&destination.secret).map_err(|e| Status::internal(e.to_string()))?;
    let channel = NewChannel {
        name,
        receiver: destination.receiver,
        secret: merge::seal(context, CHANNEL_PURPOSE, &secret, stored.map(|stored| &stored.secret))?,
        root_cert: Some(root).filter(|root| !root.is_empty()),
        projects: projects.into_iter().collect(),
        topics: parse_topics(&topics)?,
        allow_private,
    };
    Ok((channel, destination.generated_secret))
}

fn invalid_argument(message: impl Into<String>) -> Status {
    Status::invalid_argument(message)
}

fn parse_topics(names: &[String]) -> ApiResult<BTreeSet<Topic>> {
    let parse_topic = |name: &String| {
        Topic::from_name(name).ok_or_else(|| {
            let valid_names: Vec<_> = Topic::ALL.iter().map(|topic| topic.as_str()).collect();
            let name: String = name.chars().take(40).collect();
            invalid_argument(format!("unknown event {name:?}; expected one of {}", valid_names.join(", ")))
        })
    };
    names.iter().map(parse_topic).collect()
}

/// Validates a URL and returns its host. The full URL is treated as a secret and is never shown.
fn url_host(url: &str, allow_private: bool) -> ApiResult<String> {
    limits::check_max_len("the URL", url, MAX_SECRET_BYTES)?;
    let parsed_url = Url::parse(url).map_err(|e| invalid_argument(format!("the URL is invalid: {e}")))?;
    if !matches!((parsed_url.scheme(), allow_private), ("https", _) | ("http", true)) {
        return Err(invalid_argument(
            "the URL must begin with https:// (to use http:// on a private network, add --allow-private)",
        ));
    }
    if !parsed_url.username().is_empty() || parsed_url.password().is_some() {
        return Err(invalid_argument("the URL must not contain a user name or password"));
    }
    let host = parsed_url.host_str().ok_or_else(|| invalid_argument("the URL has no host"))?;
    Ok(parsed_url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}")))
}

fn slack_destination(slack: SlackReceiver, allow_private: bool) -> ApiResult<Destination> {
    let host = url_host(&slack.url, allow_private)?;
    limits::check_text_length("the channel", &slack.channel)?;
    Ok(Destination {
        receiver: Receiver::Slack {
            host,
            channel: Some(slack.channel).filter(|channel| !channel.is_empty()),
        },
        secret: ChannelSecret { url: Some(slack.url), ..ChannelSecret::default() },
        generated_secret: String::new(),
    })
}

fn webhook_destination(
    context: &ApiContext,
    caller: &Caller,
    webhook: WebhookReceiver,
    allow_private: bool,
) -> ApiResult<Destination> {
    let WebhookReceiver { url, signing_secret } = webhook;
    let host = url_host(&url, allow_private)?;
    let new_secret =
        if signing_secret.is_empty() { generate_signing_secret(context, caller) } else { String::new() };
    let signing_key = if signing_secret.is_empty() { new_secret.clone() } else { signing_secret };
    let key = signing_key.strip_prefix(SIGNING_SECRET_PREFIX).filter(|key| key.len() <= MAX_SECRET_BYTES);
    let key = key.and_then(|key| STANDARD.decode(key).ok());
    if !key.is_some_and(|key| SIGNING_KEY_BYTES.contains(&key.len())) {
        return Err(invalid_argument(format!(
            "a signing secret must be `{SIGNING_SECRET_PREFIX}` followed by {} to {} bytes in base64; omit the secret to generate a random one",
            SIGNING_KEY_BYTES.start(),
            SIGNING_KEY_BYTES.end()
        )));
    }
    let secret = ChannelSecret { url: Some(url), signing_key: Some(signing_key), password: None };
    Ok(Destination { receiver: Receiver::Webhook { host }, secret, generated_secret: new_secret })
}

/// Generates a signing secret. With an idempotency key the secret is deterministic, so that a retry returns
/// the secret that the first attempt stored.
fn generate_signing_secret(context: &ApiContext, caller: &Caller) -> String {
    let mut bytes = [0; 32];
    match caller.ledger_idempotency_key() {
        Some(key) => {
            let ca_key = hmac::Key::new(hmac::HMAC_SHA256, context.identity.ca_key_pem.as_bytes());
            bytes.copy_from_slice(
                hmac::sign(&ca_key, format!("{SIGNING_SECRET_PREFIX} {key}").as_bytes()).as_ref(),
            );
        }
        None => rand::fill(&mut bytes).expect("the operating system should provide random bytes"),
    }
    format!("{SIGNING_SECRET_PREFIX}{}", STANDARD.encode(bytes))
}

fn email_destination(email: EmailReceiver, allow_private: bool) -> ApiResult<Destination> {
    let EmailReceiver { host, port, security, user, password, from, to } = email;
    limits::check_names("address", to.iter())?;
    for (label, text) in [("the mail server", &host), ("the SMTP user name", &user), ("the sender", &from)] {
        limits::check_text_length(label, text)?;
    }
    limits::check_max_len("the password", &password, MAX_SECRET_BYTES)?;
    let port =
        u16::try_from(port).map_err(|_| invalid_argument("the port must be a number from 1 to 65535"))?;
    let security = match (security.as_str(), port) {
        ("tls", _) | ("", 465) => MailSecurity::Tls,
        ("starttls" | "", _) => MailSecurity::Starttls,
        ("none", _) => MailSecurity::None,
        _ => {
            return Err(invalid_argument(
                "the mail server's security mode must be `starttls`, `tls` or `none`",
            ));
        }
    };
    let port = match (port, security) {
        (0, MailSecurity::Tls) => 465,
        (0, MailSecurity::Starttls | MailSecurity::None) => 587,
        (port, _) => port,
    };
    if security == MailSecurity::None && !allow_private {
        return Err(invalid_argument(
            "mail without TLS needs --allow-private; use this option only if the mail server is on a private network",
        ));
    }
    if user.is_empty() != password.is_empty() {
        return Err(invalid_argument("specify both a user and a password for the mail server, or neither"));
    }
    if host.is_empty() {
        return Err(invalid_argument("an email channel needs a mail server"));
    }
    for address in [&from].into_iter().chain(&to) {
        check_email_address(address)?;
    }
    let password = Some(password).filter(|password| !password.is_empty());
    Ok(Destination {
        receiver: Receiver::Email {
            host,
            port,
            security,
            user: Some(user).filter(|user| !user.is_empty()),
            from,
            to,
        },
        secret: ChannelSecret { password, ..ChannelSecret::default() },
        generated_secret: String::new(),
    })
}

/// Checks that `text` looks like an email address, with or without a display name. The mail server does the
/// full validation.
fn check_email_address(text: &str) -> ApiResult<()> {
    let address =
        text.strip_suffix('>').and_then(|rest| rest.rsplit_once('<')).map_or(text, |(_, address)| address);
    let is_valid = address.bytes().all(|b| b.is_ascii_graphic() && !b"<>,;\"()".contains(&b))
        && address
            .split_once('@')
            .is_some_and(|(user, domain)| !user.is_empty() && !domain.is_empty() && !domain.contains('@'));
    if is_valid && !text.chars().any(char::is_control) {
        return Ok(());
    }
    Err(invalid_argument(format!("{text:?} is not a valid email address")))
}

pub(crate) async fn remove(
    context: &ApiContext,
    caller: Caller,
    request: RemoveNotificationRequest,
) -> ApiResult<RemoveNotificationResponse> {
    limits::check_text_length("the name", &request.name)?;
    context.propose(&caller, Command::RemoveChannel { name: request.name }).await?;
    Ok(RemoveNotificationResponse {})
}

pub(crate) async fn test(
    context: &ApiContext,
    caller: Caller,
    request: TestNotificationRequest,
) -> ApiResult<TestNotificationResponse> {
    let name = request.name;
    limits::check_text_length("the name", &name)?;
    let mut changes = context.ledger.changes();
    let reply = context.propose(&caller, Command::TestChannel { name: name.clone() }).await?;
    // The test message is the only notification that this log entry produces, so its position is 0.
    let notification_id = EventId { index: reply.index, position: 0 };
    let wait_for_result = async {
        loop {
            let state = context.ledger.state();
            if let Some(result) = test_result(&state, &name, notification_id) {
                return result;
            }
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    };
    let failure = match tokio::time::timeout(TEST_TIMEOUT, wait_for_result).await {
        Ok(failure) => failure,
        Err(_) => Some("the test has no result yet; check again with `temps notifications list`".to_owned()),
    };
    Ok(TestNotificationResponse { delivered: failure.is_none(), failure: failure.unwrap_or_default() })
}

/// Returns `None` while the test is pending, `Some(None)` on success, and `Some(Some(reason))` on failure.
fn test_result(state: &ClusterState, name: &str, notification: EventId) -> Option<Option<String>> {
    let Some((_, channel)) = state.notifications.channel(name) else {
        return Some(Some("the channel was removed during the test".to_owned()));
    };
    if let Some(test) = channel.last_test.as_ref().filter(|test| test.notification == notification) {
        return Some(test.failure.clone());
    }
    // If this test is no longer pending, a later test has overwritten this test's result.
    let is_pending = channel.pending.contains_key(&notification);
    (!is_pending).then(|| Some("the test was superseded by a later test".to_owned()))
}

pub(crate) async fn list(
    context: &ApiContext,
    _: Caller,
    _: ListNotificationsRequest,
) -> ApiResult<ListNotificationsResponse> {
    let state = context.read_best_effort().await.state;
    let now = context.ledger.now().max(state.clock);
    let channels = state.notifications.channels.iter();
    Ok(ListNotificationsResponse {
        notifications: channels.map(|(id, channel)| channel_view(*id, channel, now)).collect(),
    })
}

fn channel_view(id: ChannelId, channel: &Channel, now: Millis) -> Notification {
    let is_retrying = channel.consecutive_failures > 0 && !channel.pending.is_empty();
    Notification {
        id: id.to_string(),
        name: channel.name.clone(),
        r#type: channel.receiver.type_name().to_owned(),
        to: describe_receiver(&channel.receiver),
        projects: channel.projects.iter().cloned().collect(),
        topics: channel.topics.iter().map(|topic| topic.as_str().to_owned()).collect(),
        allow_private: channel.allow_private,
        by: channel.created_by.clone(),
        pending: channel.pending.len() as u64,
        sent: channel.sent_count,
        given_up: channel.expired_count,
        dropped: channel.dropped_count,
        failing: channel.consecutive_failures,
        retry_in_ms: is_retrying.then(|| channel.retry_at.saturating_sub(now)),
        last_sent: channel.last_sent.as_ref().map(|SentNotification { wall_time, title, .. }| Told {
            wall_ms: *wall_time,
            title: title.clone(),
            why: String::new(),
        }),
        last_failure: channel.last_failure.as_ref().map(
            |FailedNotification { wall_time, title, reason, .. }| Told {
                wall_ms: *wall_time,
                title: title.clone(),
                why: reason.clone(),
            },
        ),
    }
}

/// Describes the destination without revealing its secrets.
fn describe_receiver(receiver: &Receiver) -> String {
    match receiver {
        Receiver::Slack { host, channel: None } | Receiver::Webhook { host } => host.clone(),
        Receiver::Forge { repository, .. } => repository.clone(),
        Receiver::Slack { host, channel: Some(channel) } => format!("{channel} at {host}"),
        Receiver::Email { host, port, security, to, .. } => {
            let security = match security {
                MailSecurity::Starttls => "STARTTLS",
                MailSecurity::Tls => "TLS",
                MailSecurity::None => "no TLS",
            };
            // Released versions return this text in JSON, so it must not change.
            format!("{} by {host}:{port} ({security})", to.join(", "))
        }
    }
}
