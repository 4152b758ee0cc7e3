//! Negotiates the Engine API version. An engine responds to a path without a version in its newest format,
//! which may lack fields and endpoints that this client uses.

use bollard::errors::Error;
use bollard::{API_DEFAULT_VERSION, ClientVersion, Docker};

/// Returns a client that sends the negotiated version with every request. That version is the one closest to
/// bollard's own among those that the engine supports.
pub(super) async fn connect(socket: &str, timeout_secs: u64) -> Result<Docker, Error> {
    // This client sends no version, so every engine responds to it.
    let engine = Docker::connect_with_host(&format!("unix://{socket}"))?.version().await?;
    let newest = engine.api_version.as_deref().and_then(parse).ok_or(Error::APIVersionParseError {})?;
    let oldest = engine.min_api_version.as_deref().and_then(parse).unwrap_or_default();
    let preferred = (API_DEFAULT_VERSION.major_version, API_DEFAULT_VERSION.minor_version);
    let (major_version, minor_version) = preferred.max(oldest).min(newest);
    Docker::connect_with_unix(socket, timeout_secs, &ClientVersion { major_version, minor_version })
}

pub(super) fn path_prefix(docker: &Docker) -> String {
    format!("/v{}", docker.client_version())
}

fn parse(version: &str) -> Option<(usize, usize)> {
    let (major, minor) = version.split_once('.')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use bollard::API_DEFAULT_VERSION;
    use hyper::body::Incoming;
    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper::{Request, Response};
    use hyper_util::rt::TokioIo;
    use tokio::net::UnixListener;

    /// Reports a range of versions, and responds to any other request with its path.
    async fn serve(listener: UnixListener, oldest: &'static str, newest: &'static str) {
        while let Ok((stream, _)) = listener.accept().await {
            let service = service_fn(move |request: Request<Incoming>| async move {
                let body = match request.uri().path() {
                    "/version" => {
                        serde_json::json!({ "MinAPIVersion": oldest, "ApiVersion": newest }).to_string()
                    }
                    path => path.to_owned(),
                };
                Ok::<_, Infallible>(Response::new(body))
            });
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    }

    #[tokio::test]
    async fn requests_carry_a_version_that_the_engine_supports() {
        let dir = tempfile::tempdir().unwrap();
        let preferred = API_DEFAULT_VERSION.to_string();
        for (oldest, newest, expected) in
            [("1.12", "1.41", "1.41"), ("1.44", "1.100", preferred.as_str()), ("1.90", "1.100", "1.90")]
        {
            let socket = dir.path().join(oldest);
            tokio::spawn(serve(UnixListener::bind(&socket).unwrap(), oldest, newest));
            let docker = super::connect(&socket.to_string_lossy(), 60).await.unwrap();
            assert_eq!(docker.ping().await.unwrap(), format!("/v{expected}/_ping"));
        }
    }
}
