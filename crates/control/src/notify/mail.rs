//! Sends a notification as an email over SMTP.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, SystemTime};

use lettre::message::header::{HeaderName, HeaderValue};
use lettre::message::{Mailbox, SinglePart};
use lettre::transport::smtp::Error;
use lettre::transport::smtp::authentication::{Credentials, Mechanism};
use lettre::transport::smtp::client::{AsyncSmtpConnection, Certificate, TlsParameters};
use lettre::transport::smtp::commands::{Data, Mail, Rcpt};
use lettre::transport::smtp::extension::{ClientId, MailParameter};
use temps_core::model::{MailSecurity, Millis, Topic};
use temps_core::routing::domains::can_get_certificate;
use tokio::time::timeout;
use tracing::warn;

use super::message::Message;
use crate::request::SendError;
use crate::resolve::{self, Resolver};

/// Timeout for the server's reply to the message data. A shorter timeout risks duplicate emails (RFC 5321,
/// 4.5.3.2.6).
pub(super) const DATA_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// SMTP server, sender and recipients for one email.
pub(super) struct SmtpConfig<'a> {
    pub(super) host: &'a str,
    pub(super) port: u16,
    pub(super) security: MailSecurity,
    pub(super) login: Option<(&'a str, &'a str)>,
    pub(super) from: &'a str,
    pub(super) to: &'a [String],
    /// Root certificate in PEM to trust in addition to the system roots.
    pub(super) root_cert: Option<&'a str>,
    pub(super) allow_private: bool,
    pub(super) resolver: &'a dyn Resolver,
    /// Time limit for everything before the message data: connecting, logging in and sending the envelope.
    pub(super) timeout: Duration,
    /// Whether to retry the whole email later if the server temporarily rejects one recipient.
    pub(super) may_defer: bool,
}

pub(super) async fn send(config: SmtpConfig<'_>, message: &Message<'_>) -> Result<(), SendError> {
    let mail = build_mail(&config, message).map_err(SendError::new)?;
    let timeout_error = || SendError::new("the mail server timed out");
    let transaction = timeout(config.timeout, begin_transaction(&config, &mail, message.domain))
        .await
        .map_err(|_| timeout_error())??;
    let Transaction { mut connection, rejected_recipients } = transaction;
    let result =
        timeout(DATA_TIMEOUT, connection.message(&mail.formatted())).await.map_err(|_| timeout_error())?;
    result.map_err(|error| SendError::new(describe_error(config.host, &error)))?;
    // The server has accepted the email, so a failed QUIT does not matter.
    let _ = timeout(config.timeout, connection.quit()).await;
    if rejected_recipients.is_empty() {
        return Ok(());
    }
    let rejected = rejected_recipients.join("; ");
    if message.notification.topic == Topic::Test {
        return Err(SendError::new(format!("some recipients were rejected: {rejected}")));
    }
    warn!(rejected, "notification email was not delivered to all recipients");
    Ok(())
}

/// An SMTP transaction that is ready for the message data.
struct Transaction {
    connection: AsyncSmtpConnection,
    /// Rejected recipients, each with the server's reply.
    rejected_recipients: Vec<String>,
}

async fn begin_transaction(
    config: &SmtpConfig<'_>,
    mail: &lettre::Message,
    cluster_domain: &str,
) -> Result<Transaction, SendError> {
    let addresses = resolve::resolve(config.resolver, config.host, config.port, config.allow_private).await;
    let addresses = addresses.map_err(SendError::new)?;
    let tls = tls_parameters(config).map_err(SendError::new)?;
    let mut last_error = SendError::new("cannot resolve the mail server");
    for address in addresses {
        let client_id = client_id(cluster_domain, ClientId::default(), address);
        match connect(config, address, &client_id, tls.clone()).await {
            Ok(connection) => return send_envelope(config, connection, mail).await,
            Err(error) => {
                last_error = SendError::new(describe_error(config.host, &error));
                // The server responded with an error, so trying its other IP addresses would not help.
                if error.is_response() || error.is_transient() || error.is_permanent() || error.is_tls() {
                    break;
                }
            }
        }
    }
    Err(last_error)
}

/// Returns the name for EHLO. It must be fully qualified or an IP address (RFC 5321, section 4.1.4), and strict
/// servers refuse anything else.
fn client_id(cluster_domain: &str, host_name: ClientId, server: SocketAddr) -> ClientId {
    match host_name {
        ClientId::Domain(name) if can_get_certificate(&name) => ClientId::Domain(name),
        _ if can_get_certificate(cluster_domain) => ClientId::Domain(cluster_domain.to_owned()),
        _ => match local_ip_towards(server).unwrap_or(Ipv4Addr::LOCALHOST.into()) {
            IpAddr::V4(ip) => ClientId::Ipv4(ip),
            IpAddr::V6(ip) => ClientId::Ipv6(ip),
        },
    }
}

/// Returns the source address of connections to `server`. Connecting a UDP socket sends nothing.
fn local_ip_towards(server: SocketAddr) -> Option<IpAddr> {
    let any_ip =
        if server.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any_ip, 0)).ok()?;
    socket.connect(server).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the settings for TLS or STARTTLS, or `None` if the connection is not encrypted.
fn tls_parameters(config: &SmtpConfig<'_>) -> Result<Option<TlsParameters>, String> {
    if config.security == MailSecurity::None {
        return Ok(None);
    }
    let mut parameters = TlsParameters::builder(config.host.to_owned());
    if let Some(root_cert) = config.root_cert {
        let root_cert = Certificate::from_pem(root_cert.as_bytes());
        parameters =
            parameters.add_root_certificate(root_cert.map_err(|_| "the root certificate is invalid")?);
    }
    parameters.build_rustls().map(Some).map_err(|e| e.to_string())
}

/// Connects to an IP address that the resolver has already checked, and verifies the TLS certificate against
/// the host name.
async fn connect(
    config: &SmtpConfig<'_>,
    address: SocketAddr,
    client_id: &ClientId,
    tls: Option<TlsParameters>,
) -> Result<AsyncSmtpConnection, Error> {
    let (implicit_tls, starttls) =
        if config.security == MailSecurity::Tls { (tls, None) } else { (None, tls) };
    let mut connection =
        AsyncSmtpConnection::connect_tokio1(address, None, client_id, implicit_tls, None).await?;
    if let Some(tls) = starttls {
        connection.starttls(tls, client_id).await?;
    }
    if let Some((user, password)) = config.login {
        let credentials = Credentials::new(user.to_owned(), password.to_owned());
        connection.auth(&[Mechanism::Plain, Mechanism::Login], &credentials).await?;
    }
    Ok(connection)
}

/// Sends the sender and recipient addresses. A permanently rejected recipient does not block the others.
async fn send_envelope(
    config: &SmtpConfig<'_>,
    mut connection: AsyncSmtpConnection,
    mail: &lettre::Message,
) -> Result<Transaction, SendError> {
    let to_error = |error: Error| SendError::new(describe_error(config.host, &error));
    let envelope = mail.envelope();
    let is_ascii = envelope.to().iter().chain(envelope.from()).all(|address| address.to_string().is_ascii());
    let options = if is_ascii { Vec::new() } else { vec![MailParameter::SmtpUtfEight] };
    connection.command(Mail::new(envelope.from().cloned(), options)).await.map_err(to_error)?;
    let mut accepted_count = 0;
    let mut rejected_recipients = Vec::new();
    for address in envelope.to() {
        match connection.command(Rcpt::new(address.clone(), Vec::new())).await {
            Ok(_) => accepted_count += 1,
            Err(error) if error.is_permanent() || error.is_transient() && !config.may_defer => {
                rejected_recipients.push(format!("{address}: {}", describe_error(config.host, &error)));
            }
            Err(error) => return Err(to_error(error)),
        }
    }
    if accepted_count == 0 {
        return Err(SendError::new(rejected_recipients.join("; ")));
    }
    connection.command(Data).await.map_err(to_error)?;
    Ok(Transaction { connection, rejected_recipients })
}

fn build_mail(config: &SmtpConfig<'_>, message: &Message<'_>) -> Result<lettre::Message, String> {
    let parse_address = |text: &str| {
        text.parse::<Mailbox>().map_err(|e| format!("{text:?} is not a valid email address: {e}"))
    };
    let from = parse_address(config.from)?;
    let id = format!("<{}@{}>", message.id, from.email.domain());
    let mut builder = lettre::Message::builder()
        .from(from)
        .subject(message.subject())
        .message_id(Some(id))
        .date(system_time(message.notification.wall_time))
        // Suppresses out-of-office replies (RFC 3834).
        .raw_header(HeaderValue::new(
            HeaderName::new_from_ascii_str("Auto-Submitted"),
            "auto-generated".to_owned(),
        ));
    for to in config.to {
        builder = builder.to(parse_address(to)?);
    }
    builder.singlepart(SinglePart::plain(message.mail_body())).map_err(|e| e.to_string())
}

fn system_time(wall_time: Millis) -> SystemTime {
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(wall_time)).unwrap_or_else(SystemTime::now)
}

/// Formats an SMTP error on one line.
fn describe_error(host: &str, error: &Error) -> String {
    let text: String = error.to_string().chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    // The SMTP library adds this prefix to both the error and its source, so remove the duplicate.
    let text = text.replace("Connection error: Connection error: ", "Connection error: ");
    format!("mail server {host}: {text}")
}

#[cfg(test)]
mod tests {
    use super::{ClientId, client_id};

    #[test]
    fn greets_with_qualified_name_or_address() {
        let greeting = |domain, host: &str| {
            client_id(domain, ClientId::Domain(host.to_owned()), ([127, 0, 0, 1], 25).into()).to_string()
        };
        assert_eq!(greeting("apps.example.com", "vm"), "apps.example.com");
        assert_eq!(greeting("apps.example.com", "vm.example.com"), "vm.example.com");
        assert_eq!(greeting("localhost", "vm"), "[127.0.0.1]");
    }
}
