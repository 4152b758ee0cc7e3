//! HTTP and SMTP test servers on loopback.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls_pki_types::PrivateKeyDer;
use temps_core::model::MailSecurity;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

const MAX_BODY_BYTES: usize = 64 << 10;

/// Returns a TLS config with a certificate for `name` from a new CA, and that CA's certificate in PEM.
pub(super) fn tls_config(name: &str) -> (Arc<ServerConfig>, String) {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let root_pem = params.self_signed(&key).unwrap().pem();
    let issuer = Issuer::new(params, key);
    let server_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate =
        CertificateParams::new(vec![name.to_owned()]).unwrap().signed_by(&server_key, &issuer).unwrap();
    let key = PrivateKeyDer::Pkcs8(server_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key)
        .unwrap();
    (Arc::new(config), root_pem)
}

#[derive(Clone, Debug)]
pub(super) struct RecordedRequest {
    pub(super) target: String,
    pub(super) headers: HeaderMap,
    pub(super) body: String,
    /// The response status, or `None` if the server has not responded yet.
    pub(super) status: Option<u16>,
}

type Reply = (u16, &'static str);
/// Asynchronously produces the response to the n-th request, counting from 0.
type Responder = Box<dyn Fn(usize) -> Pin<Box<dyn Future<Output = Reply> + Send>> + Send + Sync>;

fn immediate_responder(responder: impl Fn(usize) -> Reply + Send + Sync + 'static) -> Responder {
    Box::new(move |number| Box::pin(std::future::ready(responder(number))))
}

struct ServerState {
    responder: Responder,
    requests: watch::Sender<Vec<RecordedRequest>>,
    connection_count: AtomicUsize,
    location_header: Mutex<Option<String>>,
}

/// An HTTP server that records the requests it receives.
pub(super) struct WebhookServer {
    pub(super) address: SocketAddr,
    shared: Arc<ServerState>,
}

impl WebhookServer {
    pub(super) async fn start(responder: impl Fn(usize) -> Reply + Send + Sync + 'static) -> Self {
        Self::open(None, immediate_responder(responder)).await
    }

    /// Starts a server whose responses may be delayed.
    pub(super) async fn start_slow<F>(responder: impl Fn(usize) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Reply> + Send + 'static,
    {
        Self::open(None, Box::new(move |number| Box::pin(responder(number)))).await
    }

    pub(super) async fn start_tls(
        config: Arc<ServerConfig>,
        responder: impl Fn(usize) -> Reply + Send + Sync + 'static,
    ) -> Self {
        Self::open(Some(TlsAcceptor::from(config)), immediate_responder(responder)).await
    }

    async fn open(tls: Option<TlsAcceptor>, responder: Responder) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shared = Arc::new(ServerState {
            responder,
            requests: watch::Sender::new(Vec::new()),
            connection_count: AtomicUsize::new(0),
            location_header: Mutex::new(None),
        });
        let server_state = Arc::clone(&shared);
        tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                server_state.connection_count.fetch_add(1, Ordering::SeqCst);
                let (shared, tls) = (Arc::clone(&server_state), tls.clone());
                tokio::spawn(async move {
                    match tls {
                        None => serve(stream, shared).await,
                        Some(tls) => {
                            if let Ok(stream) = tls.accept(stream).await {
                                serve(stream, shared).await;
                            }
                        }
                    }
                });
            }
        });
        Self { address, shared }
    }

    pub(super) fn requests(&self) -> Vec<RecordedRequest> {
        self.shared.requests.borrow().clone()
    }

    pub(super) fn connection_count(&self) -> usize {
        self.shared.connection_count.load(Ordering::SeqCst)
    }

    /// Adds a `Location` header with this URL to all further responses.
    pub(super) fn set_location_header(&self, url: &str) {
        *self.shared.location_header.lock() = Some(url.to_owned());
    }

    pub(super) async fn wait_for_requests(&self, count: usize) {
        self.shared.requests.subscribe().wait_for(|requests| requests.len() >= count).await.unwrap();
    }
}

async fn serve<S: AsyncRead + AsyncWrite + Unpin>(stream: S, shared: Arc<ServerState>) {
    let service = service_fn(|request: Request<Incoming>| {
        let shared = Arc::clone(&shared);
        async move {
            let (head, body) = request.into_parts();
            let body = Limited::new(body, MAX_BODY_BYTES)
                .collect()
                .await
                .map(http_body_util::Collected::to_bytes)
                .unwrap_or_default();
            let target = head.uri.to_string();
            let body = String::from_utf8(body.to_vec()).unwrap();
            let mut request_index = 0;
            shared.requests.send_modify(|requests| {
                request_index = requests.len();
                requests.push(RecordedRequest { target, headers: head.headers, body, status: None });
            });
            let (status, text) = (shared.responder)(request_index).await;
            shared.requests.send_modify(|requests| requests[request_index].status = Some(status));
            let mut response = Response::builder().status(status);
            if let Some(url) = &*shared.location_header.lock() {
                response = response.header("location", url);
            }
            Ok::<_, Infallible>(response.body(Full::new(Bytes::from_static(text.as_bytes()))).unwrap())
        }
    });
    let _ = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
}

#[derive(Clone, Debug, Default)]
pub(super) struct Mail {
    pub(super) login: Option<String>,
    pub(super) recipients: Vec<String>,
    pub(super) text: String,
}

/// An SMTP server that rejects the recipient `gone@...` and accepts all others.
pub(super) struct SmtpServer {
    pub(super) address: SocketAddr,
    mails: Arc<Mutex<Vec<Mail>>>,
}

impl SmtpServer {
    pub(super) async fn start(security: MailSecurity, config: Option<Arc<ServerConfig>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mails = Arc::new(Mutex::new(Vec::new()));
        let inbox = Arc::clone(&mails);
        tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let (mails, tls) = (Arc::clone(&inbox), config.clone().map(TlsAcceptor::from));
                // Ignore I/O errors. If a client disconnects early, the test's own assertions detect it.
                tokio::spawn(async move {
                    let _ = match (security, tls) {
                        (MailSecurity::Tls, Some(tls)) => {
                            serve_smtp(tls.accept(stream).await?, true, &mails).await
                        }
                        (MailSecurity::Starttls, Some(tls)) => {
                            let mut stream = BufReader::new(stream);
                            write_line(&mut stream, "220 test").await?;
                            read_command(&mut stream).await?;
                            write_line(&mut stream, "250-test\r\n250 STARTTLS").await?;
                            read_command(&mut stream).await?;
                            write_line(&mut stream, "220 go on").await?;
                            serve_smtp(tls.accept(stream.into_inner()).await?, false, &mails).await
                        }
                        (_, _) => serve_smtp(stream, true, &mails).await,
                    };
                    std::io::Result::Ok(())
                });
            }
        });
        Self { address, mails }
    }

    pub(super) fn mails(&self) -> Vec<Mail> {
        self.mails.lock().clone()
    }
}

async fn write_line<S: AsyncWrite + Unpin>(stream: &mut S, line: &str) -> std::io::Result<()> {
    stream.write_all(format!("{line}\r\n").as_bytes()).await?;
    stream.flush().await
}

async fn read_command<S: AsyncBufReadExt + Unpin>(stream: &mut S) -> std::io::Result<String> {
    let mut line = String::new();
    stream.read_line(&mut line).await?;
    if line.is_empty() {
        Err(std::io::ErrorKind::UnexpectedEof.into())
    } else {
        Ok(line.trim_end().to_owned())
    }
}

async fn serve_smtp<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    send_greeting: bool,
    mails: &Mutex<Vec<Mail>>,
) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut mail = Mail::default();
    if send_greeting {
        write_line(&mut stream, "220 test").await?;
    }
    loop {
        let line = read_command(&mut stream).await?;
        let (verb, rest) = line.split_once(' ').unwrap_or((&line, ""));
        match verb {
            "EHLO" => write_line(&mut stream, "250-test\r\n250 AUTH PLAIN").await?,
            "AUTH" => {
                let login = STANDARD.decode(rest.trim_start_matches("PLAIN ")).unwrap();
                mail.login = Some(String::from_utf8(login).unwrap());
                write_line(&mut stream, "235 welcome").await?;
            }
            "RCPT" if rest.contains("gone@") => write_line(&mut stream, "550 nobody of that name").await?,
            "RCPT" => {
                mail.recipients.push(rest.trim_start_matches("TO:").to_owned());
                write_line(&mut stream, "250 ok").await?;
            }
            "DATA" => {
                write_line(&mut stream, "354 go on").await?;
                loop {
                    let line = read_command(&mut stream).await?;
                    if line == "." {
                        break;
                    }
                    mail.text.push_str(&line);
                    mail.text.push('\n');
                }
                mails.lock().push(std::mem::take(&mut mail));
                write_line(&mut stream, "250 ok").await?;
            }
            "QUIT" => return write_line(&mut stream, "221 bye").await,
            _ => write_line(&mut stream, "250 ok").await?,
        }
    }
}
