//! The form that adds a notification channel, or changes a stored one.

use std::collections::BTreeMap;

use temps_core::command::NewChannel;
use temps_core::model::{MailSecurity, Receiver as StoredReceiver, Topic};
use temps_wire::proto::add_notification_request::Receiver;
use temps_wire::proto::{AddNotificationRequest, EmailReceiver, SlackReceiver, WebhookReceiver};

use crate::dashboard::forms::{
    Action, Answer, Button, Done, Edit, Field, Pem, Question, Refusal, Secret, Text, Verbatim, digest, form,
};
use crate::dashboard::session::Session;
use crate::operations::Operations;

const KEEP: &str = "Leave it empty to keep the stored one.";
const SECURITY: [(&str, &str); 4] =
    [("", "default for the port"), ("starttls", "STARTTLS"), ("tls", "TLS"), ("none", "none")];

form! {
    pub(super) struct SaveChannel(kind: Kind, stored: Option<&NewChannel>, projects: &[(String, String)]) {
        kind: Kind = Field::hidden(kind),
        shown: Option<String> = Field::hidden(stored.map(digest)),
        name: String = match stored {
            Some(stored) => Field::hidden(stored.name.clone()),
            None => Field::text("Name").about(&["channel named", "channel's name"]),
        },
        url: Option<Secret<String>> = Field::text("URL")
            .hint(if stored.is_some() { KEEP } else { "" })
            .about(&["the URL"])
            .only_if(kind != Kind::Email),
        channel: Option<String> = Field::text("Channel")
            .value(slack_channel(stored))
            .example("#deploys")
            .only_if(kind == Kind::Slack),
        signing_secret: Option<Secret<String>> = Field::text("Signing secret")
            .hint(if stored.is_some() { KEEP } else { "Leave it empty to generate one, which is shown once." })
            .about(&["signing secret"])
            .only_if(kind == Kind::Webhook),
        host: Option<String> = Field::text("SMTP server")
            .value(mail(stored).map(|mail| mail.host))
            .about(&["needs a mail server"])
            .only_if(kind == Kind::Email),
        port: Option<u16> = Field::text("Port")
            .value(mail(stored).and_then(|mail| mail.port.try_into().ok()))
            .example("587")
            .only_if(kind == Kind::Email),
        security: Option<String> = Field::choice("Encryption", SECURITY)
            .value(mail(stored).map(|mail| mail.security))
            .about(&["plain text"])
            .only_if(kind == Kind::Email),
        user: Option<String> = Field::text("User")
            .value(mail(stored).map(|mail| mail.user))
            .only_if(kind == Kind::Email),
        password: Option<Secret<Verbatim>> = Field::text("Password")
            .hint(if mail(stored).is_some_and(|mail| !mail.user.is_empty()) { KEEP } else { "" })
            .about(&["password"])
            .only_if(kind == Kind::Email),
        from: Option<String> = Field::text("From")
            .value(mail(stored).map(|mail| mail.from))
            .example("Temps <alerts@example.com>")
            .only_if(kind == Kind::Email),
        to: Edit<Recipients> = Field::lines("To")
            .value(Recipients(mail(stored).unwrap_or_default().to))
            .example("Ops Team <ops@example.com>")
            .hint("One recipient per line, or several with commas between them.")
            .about(&["recipient"])
            .only_if(kind == Kind::Email)
            .edited(),
        projects: Vec<String> = Field::checkboxes(
            "Projects (all, and the cluster's own events, if none is selected)",
            project_options(projects, stored),
            stored.iter().flat_map(|stored| stored.projects.clone()).collect(),
        )
        .about(&["project"])
        .only_if(!project_options(projects, stored).is_empty()),
        topics: Vec<String> = Field::checkboxes(
            "Events (all if none is selected)",
            Topic::ALL.iter().map(|topic| (topic.as_str(), topic.as_str())),
            stored.iter().flat_map(|stored| &stored.topics).map(|topic| topic.as_str().to_owned()).collect(),
        ),
        allow_private: bool = Field::checkbox("Allow private addresses and connections without TLS")
            .value(stored.is_some_and(|stored| stored.allow_private)),
        root: Edit<Option<Pem>> = Field::lines("Root certificate (PEM)")
            .value(stored.and_then(|stored| stored.root_cert.clone()).map(Pem))
            .folded("Custom certificate authority")
            .about(&["the root certificate"])
            .edited(),
    } => match stored {
        Some(NewChannel { name, .. }) => {
            Button::new("Save").named(format!("Save {name}")).folded(format!("Change {name}"))
        }
        None => Button::new("Add channel").folded(kind.label()),
    }
}

impl Action for SaveChannel {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let Some(shown) = &self.shown else { return Ok(None) };
        let name = &self.name;
        if *shown != digest(find(session, name)?) {
            return Err(Refusal::outdated(format!("the channel {name} has been changed meanwhile")));
        }
        let secrets = [
            ("the URL", self.url.is_some()),
            ("the signing secret", self.signing_secret.is_some()),
            ("the password", self.password.is_some()),
        ];
        let replaced: Vec<_> =
            secrets.iter().filter(|(_, is_given)| *is_given).map(|(what, _)| *what).collect();
        Ok((!replaced.is_empty()).then(|| {
            Question::new(format!("Replace {} of the channel {name}", replaced.join(" and ")))
                .detail("The stored value cannot be recovered. Messages that are waiting use the new one.")
        }))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let stored = self.shown.as_ref().map(|_| find(session, &self.name)).transpose()?;
        let (name, from) = (self.name.clone(), self.from.clone());
        let request = self.request(stored.as_ref())?;
        let beside_address = |status: tonic::Status| {
            let is_about = |address: &String| status.message().starts_with(&format!("{address:?} "));
            match &request.receiver {
                Some(Receiver::Email(mail)) if !from.iter().any(is_about) && mail.to.iter().any(is_about) => {
                    Refusal::of_field("to", status.message())
                }
                _ => status.into(),
            }
        };
        let advice = "Send a test message to check delivery.";
        if stored.is_some() {
            let response = session.call(Operations::change_notification, request.clone()).await;
            let result = format!("The notification channel {name} was changed. {advice}");
            return Ok(Done::unless(response.map_err(beside_address)?.no_change, result));
        }
        let response = session.call(Operations::add_notification, request.clone()).await;
        Ok(match response.map_err(beside_address)?.signing_secret {
            secret if secret.is_empty() => {
                Done::new(format!("The notification channel {name} was added. {advice}"))
            }
            secret => Done::Secret { title: format!("Signing secret of the new webhook {name}"), secret },
        })
    }
}

impl SaveChannel {
    fn request(self, stored: Option<&NewChannel>) -> Result<AddNotificationRequest, Refusal> {
        let missing = |name: &str| Refusal::of_field(name, "This field is required.");
        let reveal = |secret: Option<Secret<String>>| secret.map(|Secret(text)| text).unwrap_or_default();
        if self.kind != Kind::Email && stored.is_none() && self.url.is_none() {
            return Err(missing("url"));
        }
        let receiver = match self.kind {
            Kind::Slack => Receiver::Slack(SlackReceiver {
                url: reveal(self.url),
                channel: self.channel.unwrap_or_default(),
            }),
            Kind::Webhook => Receiver::Webhook(WebhookReceiver {
                url: reveal(self.url),
                signing_secret: reveal(self.signing_secret),
            }),
            Kind::Email => Receiver::Email(EmailReceiver {
                host: self.host.ok_or_else(|| missing("host"))?,
                port: self.port.unwrap_or_default().into(),
                security: self.security.unwrap_or_default(),
                user: self.user.unwrap_or_default(),
                password: self.password.map(|Secret(Verbatim(password))| password).unwrap_or_default(),
                from: self.from.ok_or_else(|| missing("from"))?,
                to: self.to.changed().map_or_else(|| mail(stored).unwrap_or_default().to, |to| to.0),
            }),
        };
        let stored_root = || stored.and_then(|stored| stored.root_cert.clone());
        let root = self.root.changed().map_or_else(stored_root, |root| root.map(|Pem(root)| root));
        Ok(AddNotificationRequest {
            name: self.name,
            receiver: Some(receiver),
            projects: self.projects,
            topics: self.topics,
            allow_private: self.allow_private,
            root: root.unwrap_or_default(),
        })
    }
}

fn find(session: &Session, name: &str) -> Result<NewChannel, Refusal> {
    let state = session.state_for_admin()?;
    let channel = state.notifications.channel(name).map(|(_, channel)| NewChannel::from(channel));
    channel.ok_or_else(|| Refusal::outdated(format!("the channel {name} no longer exists")))
}

/// Also offers the channel's projects that no longer exist. Without them, saving it could widen it to all projects.
fn project_options(projects: &[(String, String)], stored: Option<&NewChannel>) -> BTreeMap<String, String> {
    let own = stored.iter().flat_map(|stored| &stored.projects).map(|name| (name.clone(), name.clone()));
    projects.iter().cloned().chain(own).collect()
}

fn slack_channel(stored: Option<&NewChannel>) -> Option<String> {
    let StoredReceiver::Slack { channel, .. } = &stored?.receiver else { return None };
    channel.clone()
}

/// Returns the settings of an email channel, without its password.
fn mail(stored: Option<&NewChannel>) -> Option<EmailReceiver> {
    let StoredReceiver::Email { host, port, security, user, from, to } = stored?.receiver.clone() else {
        return None;
    };
    let security = match security {
        MailSecurity::Starttls => "starttls",
        MailSecurity::Tls => "tls",
        MailSecurity::None => "none",
    };
    let (port, security, user) = (port.into(), security.to_owned(), user.unwrap_or_default());
    Some(EmailReceiver { host, port, security, user, password: String::new(), from, to })
}

/// The types of channel that a user can add.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Slack,
    Webhook,
    Email,
}

impl Kind {
    pub(super) const ALL: [Self; 3] = [Self::Slack, Self::Webhook, Self::Email];

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.format() == name)
    }

    fn label(self) -> &'static str {
        match self {
            Self::Slack => "Slack",
            Self::Webhook => "Webhook",
            Self::Email => "Email",
        }
    }
}

impl Text for Kind {
    fn parse(text: &str) -> Result<Self, String> {
        Self::named(text).ok_or_else(|| "Choose Slack, a webhook or email.".to_owned())
    }

    fn format(&self) -> String {
        self.label().to_lowercase()
    }
}

/// Email addresses, each with an optional name. A comma between quotes belongs to the name.
struct Recipients(Vec<String>);

impl Text for Recipients {
    const IS_REQUIRED: bool = false;

    fn parse(text: &str) -> Result<Self, String> {
        let mut is_quoted = false;
        let parts = text.split(|c| {
            is_quoted ^= c == '"';
            c == '\n' || c == ',' && !is_quoted
        });
        Ok(Self(parts.map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()))
    }

    fn format(&self) -> String {
        self.0.join("\n")
    }
}
