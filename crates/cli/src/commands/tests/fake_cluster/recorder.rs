//! A node that records what it is asked, and answers with empty messages. It lets any command start.

use std::future::ready;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::Response;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use temps_core::model::NodeId;
use temps_identity::NodeIdentity;
use temps_identity::token::ApiToken;
use temps_wire::proto::{Deployment, DeploymentDetail, KeptVolume, ListVolumesResponse};
use temps_wire::serve::serve;
use tokio::net::TcpListener;
use tonic::Status;
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::service::Routes;
use tonic_prost::ProstCodec;
use tower::service_fn;

pub(in crate::commands::tests) struct Recorder {
    pub(in crate::commands::tests) endpoint: String,
    pub(in crate::commands::tests) token: String,
    /// The operation and the first message of each request.
    pub(in crate::commands::tests) requests: Arc<Mutex<Vec<String>>>,
}

impl Recorder {
    /// Every deployment and volume of this node belongs to `project` and `environment`.
    pub(in crate::commands::tests) async fn start(project: &str, environment: &str) -> Self {
        let identity = NodeIdentity::bootstrap("test", NodeId(1)).unwrap();
        let token = ApiToken::random(identity.ca_fingerprint().unwrap()).reveal();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let (project, environment) = (project.to_owned(), environment.to_owned());
        let deployment = Deployment { project, environment, ended: true, ..Deployment::default() };
        let shared = Arc::clone(&requests);
        let router =
            Router::new().fallback(move |request| answer(Arc::clone(&shared), deployment.clone(), request));
        tokio::spawn(async move {
            serve(listener, &identity, Arc::default(), Routes::from(router), std::future::pending()).await
        });
        Self { endpoint, token, requests }
    }

    /// Returns whether a request keeps being repeated.
    pub(in crate::commands::tests) fn is_polled(&self) -> bool {
        let requests = self.requests.lock();
        requests.last().is_some_and(|last| requests.iter().filter(|request| *request == last).count() > 3)
    }
}

async fn answer(
    requests: Arc<Mutex<Vec<String>>>,
    deployment: Deployment,
    request: Request,
) -> Response<Body> {
    let (head, body) = request.into_parts();
    let operation = head.uri.path().rsplit('/').next().unwrap().to_owned();
    // A frame header that announces an empty message.
    let request = Request::from_parts(head, axum::body::Body::from(vec![0; 5]));
    let record = format!("{operation} ");
    let read_message = async move {
        let message = body.into_data_stream().next().await.and_then(Result::ok).unwrap_or_default();
        requests.lock().push(record + &String::from_utf8_lossy(&message));
    };
    // The client of a stream waits for the response's head before it sends its first message.
    macro_rules! respond {
        ($result:expr) => {{
            let result = $result;
            let mut reply = Some(stream::once(read_message).map(move |()| result.clone()).boxed());
            let handler =
                service_fn(|_: tonic::Request<()>| ready(Ok(tonic::Response::new(reply.take().unwrap()))));
            Grpc::new(ProstCodec::default()).server_streaming(handler, request).await
        }};
    }
    match operation.as_str() {
        "RunCommand" => respond!(Err::<(), _>(Status::unauthenticated("this node runs nothing"))),
        "GetDeployment" => {
            respond!(Ok(DeploymentDetail { deployment: Some(deployment), ..Default::default() }))
        }
        "ListVolumes" => {
            let Deployment { project, environment, .. } = deployment;
            let kept = vec![KeptVolume { id: 1, project, environment, ..Default::default() }];
            respond!(Ok(ListVolumesResponse { kept, ..Default::default() }))
        }
        _ => respond!(Ok(())),
    }
}
