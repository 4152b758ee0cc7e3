//! `temps notifications add`. Secrets are read from files; passing one on the command line prints a warning.

use std::path::{Path, PathBuf};

use serde_json::json;
use temps_core::model::Topic;
use temps_project::{names, text_file};
use temps_wire::client::Api;
use temps_wire::proto::add_notification_request::Receiver;
use temps_wire::proto::{AddNotificationRequest, EmailReceiver, SlackReceiver, WebhookReceiver};

use crate::commands::projects::secrets::read_secret_bytes;
use crate::commands::routing::domains;
use crate::commands::{Console, SecretArg, value_name};
use crate::exit::{Code, Failure};
use crate::json::text_or_null;
use crate::screen::escape;
use crate::settings::ConfirmArgs;

pub(super) const HELP: &str = "Events: started, succeeded, rolled_back, failed, cancelled, node_lost, node_returned, node_drained, \
    node_removed, quorum_at_risk, certificate_failed, certificate_expiring, disk_low, backup_failed, app_down, \
    app_recovered, out_of_memory, node_trouble, node_recovered, quorum_lost, quorum_restored, address_failed, job_failed, \
    job_missed, volume_failed, database_failover, database_degraded, database_recovered, blocked, unblocked, \
    worker_errors; and for whatever has no event of its own: problem, warning, resolved.\n\n\
    Other users of this machine can see the command line, so pass secrets with --webhook-url-file, --smtp-pass-file and \
    --signing-secret-file, where - is stdin. Webhooks are signed according to https://www.standardwebhooks.com.\n\n\
    Examples:\n  \
    temps notifications add --type slack --name 'Deploy Alerts' --webhook-url-file url.txt\n  \
    temps notifications add --type email --name 'Deploy Email' --smtp-host smtp.gmail.com --smtp-port 587 \
    --smtp-user user@gmail.com --smtp-pass-file - --from alerts@example.com --to team@example.com\n  \
    temps notifications add --type webhook --name pager --url https://example.com/hook --event rolled_back --event failed -p shop";

#[derive(Clone, Debug, clap::Args)]
pub struct AddArgs {
    /// The type of the channel
    #[arg(long = "type", value_enum)]
    kind: ChannelKind,
    /// The name of the channel
    #[arg(long)]
    name: String,
    /// The webhook URL (treated as a secret)
    #[arg(long, visible_alias = "url", value_name = "URL", conflicts_with = "webhook_url_file")]
    webhook_url: Option<SecretArg>,
    /// File containing the webhook URL; - for stdin
    #[arg(long, visible_alias = "url-file", value_name = "FILE")]
    webhook_url_file: Option<PathBuf>,
    /// Slack: the channel to post to; only older webhooks use it
    #[arg(long, value_name = "NAME")]
    channel: Option<String>,
    /// Webhook: the signing secret; if omitted, one is generated and shown once
    #[arg(long, value_name = "SECRET", conflicts_with = "signing_secret_file")]
    signing_secret: Option<SecretArg>,
    /// Webhook: file containing the signing secret; - for stdin
    #[arg(long, value_name = "FILE")]
    signing_secret_file: Option<PathBuf>,
    /// Email: the SMTP server
    #[arg(long, value_name = "HOST")]
    smtp_host: Option<String>,
    /// Email: the SMTP port; defaults to 587, or 465 with --smtp-security tls
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    smtp_port: Option<u16>,
    /// Email: the SMTP user name
    #[arg(long, value_name = "USER", requires = "password")]
    smtp_user: Option<String>,
    /// Email: the SMTP password
    #[arg(long, value_name = "PASSWORD", group = "password", requires = "smtp_user")]
    smtp_pass: Option<SecretArg>,
    /// Email: file containing the SMTP password; - for stdin
    #[arg(long, value_name = "FILE", group = "password", requires = "smtp_user")]
    smtp_pass_file: Option<PathBuf>,
    /// Email: the encryption mode; defaults to tls for port 465, otherwise starttls
    #[arg(long, value_enum)]
    smtp_security: Option<SmtpSecurity>,
    /// Email: the sender address
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
    /// Email: a recipient address; can be repeated
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    to: Vec<String>,
    /// Only send events for this project; can be repeated
    #[arg(short, long, value_name = "NAME", value_delimiter = ',')]
    project: Vec<String>,
    /// Only send this event; can be repeated
    #[arg(long, value_name = "EVENT", value_delimiter = ',')]
    event: Vec<String>,
    /// Allow private addresses and http://, for a receiver on your own network
    #[arg(long)]
    allow_private: bool,
    /// PEM file with the receiver's root certificate, if it is not publicly trusted
    #[arg(long, value_name = "FILE")]
    root: Option<PathBuf>,
    #[command(flatten)]
    consent: ConfirmArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum ChannelKind {
    /// A Slack incoming webhook
    Slack,
    /// Email over SMTP
    Email,
    /// A URL that receives signed JSON
    Webhook,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum SmtpSecurity {
    /// Upgrade to TLS before authenticating and sending
    Starttls,
    /// TLS from the first byte
    Tls,
    /// No encryption; requires --allow-private, and cannot be used with a password
    None,
}

pub(super) async fn run(console: &mut Console, args: AddArgs) -> Result<Code, Failure> {
    validate_flags(&args)?;
    // This command never prompts; `-y` is accepted for scripts that always pass it.
    let ConfirmArgs { .. } = args.consent;
    for event in &args.event {
        if Topic::from_name(event).is_none() {
            let topics: Vec<_> = Topic::ALL.iter().map(|topic| topic.as_str()).collect();
            return Err(Failure::usage(format!("unknown event {}", escape(event)))
                .help(format!("known events: {}", topics.join(", "))));
        }
    }
    for project in &args.project {
        names::check("project", project).map_err(Failure::usage)?;
    }
    let root_pem =
        args.root.as_deref().map(|path| domains::read_pem(console, path)).transpose()?.unwrap_or_default();
    let mut secret_reader = SecretReader { console, stdin_consumed: false };
    let url = secret_reader.read("--webhook-url", args.webhook_url, args.webhook_url_file.as_deref())?;
    let signing_secret =
        secret_reader.read("--signing-secret", args.signing_secret, args.signing_secret_file.as_deref())?;
    let password = secret_reader.read("--smtp-pass", args.smtp_pass, args.smtp_pass_file.as_deref())?;
    let receiver = match args.kind {
        ChannelKind::Slack => Receiver::Slack(SlackReceiver {
            url: require_flag("--webhook-url", url)?,
            channel: args.channel.unwrap_or_default(),
        }),
        ChannelKind::Webhook => Receiver::Webhook(WebhookReceiver {
            url: require_flag("--url", url)?,
            signing_secret: signing_secret.unwrap_or_default(),
        }),
        ChannelKind::Email => Receiver::Email(EmailReceiver {
            host: require_flag("--smtp-host", args.smtp_host)?,
            port: args.smtp_port.map(u32::from).unwrap_or_default(),
            security: args.smtp_security.map(value_name).unwrap_or_default(),
            user: args.smtp_user.unwrap_or_default(),
            password: password.unwrap_or_default(),
            from: require_flag("--from", args.from)?,
            to: require_flag("--to", Some(args.to).filter(|to| !to.is_empty()))?,
        }),
    };
    if matches!(&receiver, Receiver::Slack(slack) if !slack.channel.is_empty()) {
        console.screen.note(
            "note: Slack app webhooks ignore --channel and always post to their own channel; check with `temps notifications test`",
        );
    }
    let request = AddNotificationRequest {
        name: args.name,
        receiver: Some(receiver),
        projects: args.project,
        topics: args.event,
        allow_private: args.allow_private,
        root: root_pem,
    };
    let new_secret = console.client()?.send(&request, Api::add_notification).await?.signing_secret;
    let name = &request.name;
    if console.screen.is_json() {
        let value = json!({ "name": name, "type": value_name(args.kind), "signing_secret": text_or_null(&new_secret) });
        console.screen.print_json(&value)?;
        return Ok(Code::Success);
    }
    console.screen.note(&format!("The notification channel {} was added.", escape(name)));
    if new_secret.is_empty() {
        console.screen.print(&escape(name))?;
    } else {
        console.screen.note("Messages are signed with this secret; the secret is shown only once.");
        console.screen.print(&escape(&new_secret))?;
    }
    console.screen.note(&format!("Test the channel with  temps notifications test '{}'", escape(name)));
    Ok(Code::Success)
}

/// Rejects flags that belong to a different channel type.
fn validate_flags(args: &AddArgs) -> Result<(), Failure> {
    let email_flags = [
        ("--smtp-host", args.smtp_host.is_some()),
        ("--smtp-port", args.smtp_port.is_some()),
        ("--smtp-user", args.smtp_user.is_some()),
        ("--smtp-security", args.smtp_security.is_some()),
        ("--from", args.from.is_some()),
        ("--to", !args.to.is_empty()),
    ];
    let url_flags = [("--webhook-url", args.webhook_url.is_some() || args.webhook_url_file.is_some())];
    let has_secret = args.signing_secret.is_some() || args.signing_secret_file.is_some();
    let (slack_flags, signing_flags) =
        ([("--channel", args.channel.is_some())], [("--signing-secret", has_secret)]);
    let disallowed_flags: Vec<&[(&str, bool)]> = match args.kind {
        ChannelKind::Slack => vec![&email_flags, &signing_flags],
        ChannelKind::Email => vec![&url_flags, &slack_flags, &signing_flags],
        ChannelKind::Webhook => vec![&email_flags, &slack_flags],
    };
    match disallowed_flags.into_iter().flatten().find(|(_, is_set)| *is_set) {
        Some((flag, _)) => {
            Err(Failure::usage(format!("{flag} cannot be used with --type {}", value_name(args.kind))))
        }
        None => Ok(()),
    }
}

fn require_flag<T>(flag: &str, value: Option<T>) -> Result<T, Failure> {
    value.ok_or_else(|| Failure::usage(format!("{flag} is missing")))
}

/// Reads secrets from arguments, files or stdin.
struct SecretReader<'a> {
    console: &'a mut Console,
    stdin_consumed: bool,
}

impl SecretReader<'_> {
    /// Returns the secret from `arg` if given. Otherwise reads it from `file` (`-` is stdin) and trims
    /// trailing newlines.
    fn read(
        &mut self,
        flag: &str,
        arg: Option<SecretArg>,
        file: Option<&Path>,
    ) -> Result<Option<String>, Failure> {
        if let Some(SecretArg(secret)) = arg {
            let risk = "other users of this machine can see the command line, and your shell may save it in its history";
            self.console
                .screen
                .warn(&format!("{flag}: {risk}; {flag}-file FILE is safer (use `-` as FILE to read stdin)"));
            return Ok(Some(secret));
        }
        let Some(file) = file else { return Ok(None) };
        if file.as_os_str() == "-" && std::mem::replace(&mut self.stdin_consumed, true) {
            return Err(Failure::usage("only one secret can be read from stdin"));
        }
        let secret = text_file::decode_value(read_secret_bytes(self.console, Some(file))?)
            .map_err(|_| Failure::usage(format!("the file passed to {flag}-file is not valid UTF-8")))?;
        let secret = secret.trim_end_matches(['\r', '\n']).to_owned();
        if secret.is_empty() {
            return Err(Failure::usage(format!("the file passed to {flag}-file is empty")));
        }
        Ok(Some(secret))
    }
}
