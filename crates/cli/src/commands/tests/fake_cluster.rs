//! A fake cluster served over real TLS and gRPC. It records requests and returns scripted responses.

pub(super) mod access;
mod authority;
mod backups;
mod build_log;
mod bundles;
mod deployments;
mod dispatch;
mod domains;
mod environments;
mod lifecycle;
mod node;
mod nodes;
mod notifications;
mod recorder;
mod repositories;
mod secrets;
mod settings;
mod state;
mod streams;

use tonic::{Response, Status};

use node::FakeNode;
pub(super) use node::{ClusterHandle, start};
pub(super) use recorder::Recorder;
pub(super) use state::FakeCluster;

type Reply<T> = Result<Response<T>, Status>;
