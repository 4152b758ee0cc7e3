//! BuildKit session, which provides registry credentials and secrets to the engine during a build. The agent
//! opens the connection, then acts as the gRPC server on it.

use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bollard::auth::DockerCredentials;
use bollard::errors::Error;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioExecutor;
use prost::Message;
use temps_core::model::Redacted;
use temps_ledger::wall_clock;
use tokio_util::task::AbortOnDropHandle;

use super::grpc;
use crate::images::DOCKER_HUB_ADDRESS;
use crate::runtime::docker::Engine;

const HEALTH_METHOD: &str = "/grpc.health.v1.Health/Check";
const LOGIN_METHOD: &str = "/moby.filesync.v1.Auth/Credentials";
const SECRET_METHOD: &str = "/moby.buildkit.secrets.v1.Secrets/GetSecret";
/// The host name that engines use for Docker Hub. Its credentials are stored under `DOCKER_HUB_ADDRESS`.
const DOCKER_HUB_HOST: &str = "registry-1.docker.io";
const MAX_REQUEST_BYTES: usize = 64 << 10;
const GRPC_NOT_FOUND: &str = "5";
const GRPC_UNIMPLEMENTED: &str = "12";
/// Counter that makes session IDs unique within this process.
static SESSION_COUNTER: AtomicU64 = AtomicU64::new(0);

/// Registry logins and secrets that a session provides to the engine.
#[derive(Default)]
pub(in crate::builder) struct SessionCredentials {
    pub(in crate::builder) logins: HashMap<String, DockerCredentials>,
    pub(in crate::builder) secrets: BTreeMap<String, Redacted>,
}

/// An open session, which serves requests until it is dropped.
pub(in crate::builder) struct Session {
    id: String,
    _server: AbortOnDropHandle<()>,
}

#[derive(Clone, PartialEq, Message)]
struct LookupRequest {
    /// The host of a registry, or the name of a secret.
    #[prost(string, tag = "1")]
    name: String,
}

#[derive(Clone, PartialEq, Message)]
struct Login {
    #[prost(string, tag = "1")]
    user: String,
    #[prost(string, tag = "2")]
    password: String,
}

#[derive(Clone, PartialEq, Message)]
struct Secret {
    #[prost(bytes = "vec", tag = "1")]
    data: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct HealthResponse {
    /// 1 means `SERVING`.
    #[prost(int32, tag = "1")]
    status: i32,
}

impl Session {
    pub(in crate::builder) async fn open(
        engine: &Engine,
        credentials: SessionCredentials,
    ) -> Result<Self, Error> {
        let id = format!(
            "temps{:x}x{:x}x{:x}",
            std::process::id(),
            wall_clock(),
            SESSION_COUNTER.fetch_add(1, Ordering::Relaxed)
        );
        let request = engine.new_request(Method::POST, "/session").await.map_err(io::Error::from)?;
        let mut request = request
            .header("X-Docker-Expose-Session-Uuid", &id)
            .header("X-Docker-Expose-Session-Name", "temps");
        for method in [HEALTH_METHOD, LOGIN_METHOD, SECRET_METHOD] {
            request = request.header("X-Docker-Expose-Session-Grpc-Method", method);
        }
        let upgraded_io = grpc::upgrade(engine, request).await?.map_err(|status| {
            let error = format!(
                "the container engine offers no BuildKit session ({status}), which builds need; use Docker Engine, \
                 let any proxy in front of its socket pass `POST /session`, or upgrade Temps"
            );
            Error::DockerStreamError { error }
        })?;
        let credentials = Arc::new(credentials);
        let server = tokio::spawn(async move {
            let service = service_fn(move |request| handle_request(Arc::clone(&credentials), request));
            // The engine closes the connection after the build.
            let _ = http2::Builder::new(TokioExecutor::new()).serve_connection(upgraded_io, service).await;
        });
        Ok(Self { id, _server: AbortOnDropHandle::new(server) })
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }
}

async fn handle_request(
    credentials: Arc<SessionCredentials>,
    request: Request<Incoming>,
) -> Result<Response<impl hyper::body::Body<Data = Bytes, Error = Infallible>>, Infallible> {
    let path = request.uri().path().to_owned();
    let payload = Limited::new(request.into_body(), MAX_REQUEST_BYTES).collect().await;
    let payload = payload.map(http_body_util::Collected::to_bytes).unwrap_or_default();
    let lookup_request: LookupRequest = grpc::decode(&payload).unwrap_or_default();
    let (body, status) = match credentials.respond(&path, &lookup_request.name) {
        Ok(message) => (grpc::frame(&message), "0"),
        Err(code) => (Bytes::new(), code),
    };
    let trailers = HeaderMap::from_iter([(
        hyper::header::HeaderName::from_static("grpc-status"),
        HeaderValue::from_static(status),
    )]);
    let body = Full::new(body).with_trailers(async move { Some(Ok(trailers)) });
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(grpc::MEDIA_TYPE));
    Ok(response)
}

impl SessionCredentials {
    /// Returns the encoded response to a call, or a gRPC status code.
    fn respond(&self, path: &str, name: &str) -> Result<Vec<u8>, &'static str> {
        match path {
            HEALTH_METHOD => Ok(HealthResponse { status: 1 }.encode_to_vec()),
            LOGIN_METHOD => {
                let address = if name == DOCKER_HUB_HOST { DOCKER_HUB_ADDRESS } else { name };
                let login = self.logins.get(address);
                let login_field = |getter: fn(&DockerCredentials) -> &Option<String>| {
                    login.and_then(|login| getter(login).clone()).unwrap_or_default()
                };
                Ok(Login { user: login_field(|c| &c.username), password: login_field(|c| &c.password) }
                    .encode_to_vec())
            }
            SECRET_METHOD => {
                let secret = self.secrets.get(name).ok_or(GRPC_NOT_FOUND)?;
                Ok(Secret { data: secret.file_content() }.encode_to_vec())
            }
            _ => Err(GRPC_UNIMPLEMENTED),
        }
    }
}

#[cfg(test)]
mod tests {
    use bollard::auth::DockerCredentials;
    use prost::Message;
    use temps_core::model::Redacted;

    use super::{DOCKER_HUB_ADDRESS, LOGIN_METHOD, Login, SECRET_METHOD, Secret, SessionCredentials};

    #[test]
    fn returns_only_requested_credentials() {
        let login = DockerCredentials {
            username: Some("ann".to_owned()),
            password: Some("pass".to_owned()),
            ..DockerCredentials::default()
        };
        let credentials = SessionCredentials {
            logins: [(DOCKER_HUB_ADDRESS.to_owned(), login)].into(),
            secrets: [("TOKEN".to_owned(), Redacted("value".to_owned()))].into(),
        };
        let login_for =
            |host: &str| Login::decode(&*credentials.respond(LOGIN_METHOD, host).unwrap()).unwrap();
        assert_eq!(login_for("registry-1.docker.io").user, "ann");
        assert_eq!(login_for("ghcr.io"), Login::default());
        let secret = credentials.respond(SECRET_METHOD, "TOKEN").unwrap();
        assert_eq!(Secret::decode(&*secret).unwrap().data, b"value");
        assert_eq!(credentials.respond(SECRET_METHOD, "OTHER"), Err("5"));
        assert_eq!(credentials.respond("/moby.filesync.v1.FileSync/DiffCopy", ""), Err("12"));
    }
}
