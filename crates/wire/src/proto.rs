//! The generated messages and services of `proto/temps/v1`.

use std::fmt;

pub use generated::*;

#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::wildcard_imports,
    reason = "generated code, documented in proto/"
)]
mod generated {
    tonic::include_proto!("temps.v1");
}

/// The Raft-related RPCs of the `Peer` service, which the replicated log handles itself.
pub mod consensus {
    pub use generated::*;

    /// gRPC paths of the Raft-related RPCs.
    pub const RPC_PATHS: [&str; 4] = [
        "/temps.v1.Peer/Raft",
        "/temps.v1.Peer/RaftStream",
        "/temps.v1.Peer/Propose",
        "/temps.v1.Peer/ReadIndex",
    ];

    #[allow(
        missing_docs,
        unreachable_pub,
        clippy::all,
        clippy::wildcard_imports,
        reason = "generated code, documented in proto/"
    )]
    mod generated {
        include!(concat!(env!("OUT_DIR"), "/consensus/temps.v1.rs"));
    }
}

/// Implements `Debug` for messages that carry secrets, printing only the listed fields.
macro_rules! redacted_debug {
    ($($message:ident { $($field:ident),* })*) => {$(
        impl fmt::Debug for $message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($message))$(.field(stringify!($field), &self.$field))*.finish_non_exhaustive()
            }
        }
    )*};
}

redacted_debug! {
    AcmeDns { provider, zones }
    AddAddressRequest { address, method, interface, provider }
    AddBackupPlaceRequest { name, to, endpoint, every_ms }
    AddDomainRequest { project, environment, name, certificate }
    AddNotificationResponse {}
    ArtifactChunk { digest, bytes }
    BundleChunk { digest, bytes }
    BundleDeltaChunk { digest, bytes, base }
    CommandInput { start, resized }
    ConnectRepositoryRequest { project, url, forge, directory }
    ConnectRepositoryResponse { forge, webhook_path }
    CreateJoinTokenResponse {}
    CreateTokenResponse {}
    VolumeKey {}
    DatabaseUrl {}
    DeployRequest { project, environment, supersede }
    EmailReceiver { host, port, security, user, from, to }
    JoinRequest { name, control, edge_peer, edge_http, version }
    JoinResponse { node }
    ListVariablesResponse {}
    LogInRequest { name }
    LogInResponse {}
    NewSecret { name, file, base64 }
    PersonCode { name, no_change }
    Preview { project, environment, branch, pull_request }
    ProposeRequest { key, by }
    RaftMessage { kind }
    SetAcmeRequest { directory, email, terms_agreed }
    SetRecoveryKeyRequest { recipient }
    SetRegistryRequest { host, user }
    SetSecretsRequest { project, environment, set, remove, retire, withdraw }
    SetVariablesRequest { project, environment, remove }
    SlackReceiver { channel }
    StartCommand { project, environment, instance, process }
    WebhookReceiver {}
}

#[cfg(test)]
mod tests {
    use super::add_notification_request::Receiver;
    use super::{
        AddBackupPlaceRequest, AddDomainRequest, AddNotificationRequest, AddNotificationResponse,
        CreateTokenResponse, DeployRequest, EmailReceiver, JoinResponse, NewSecret, PersonCode,
        ProposeRequest, SetRegistryRequest, SetVariablesRequest, SlackReceiver, WebhookReceiver,
    };

    #[test]
    fn debug_output_omits_secrets() {
        let canary = || "CANARY".to_owned();
        let variables = [("NAME".to_owned(), canary())].into();
        let webhook = Receiver::Webhook(WebhookReceiver { url: canary(), signing_secret: canary() });
        let debug_outputs = [
            format!("{:?}", AddDomainRequest { key: canary(), ..AddDomainRequest::default() }),
            format!("{:?}", SlackReceiver { url: canary(), ..SlackReceiver::default() }),
            format!("{:?}", EmailReceiver { password: canary(), ..EmailReceiver::default() }),
            format!(
                "{:?}",
                AddNotificationRequest { receiver: Some(webhook), ..AddNotificationRequest::default() }
            ),
            format!("{:?}", WebhookReceiver { url: canary(), signing_secret: canary() }),
            format!("{:?}", AddNotificationResponse { signing_secret: canary() }),
            format!("{:?}", NewSecret { value: canary(), ..NewSecret::default() }),
            format!("{:?}", SetRegistryRequest { password: canary(), ..SetRegistryRequest::default() }),
            format!(
                "{:?}",
                AddBackupPlaceRequest { secret_key: canary(), ..AddBackupPlaceRequest::default() }
            ),
            format!("{:?}", CreateTokenResponse { token: canary() }),
            format!("{:?}", PersonCode { code: canary(), ..PersonCode::default() }),
            format!("{:?}", JoinResponse { ca_key: canary(), ..JoinResponse::default() }),
            format!("{:?}", SetVariablesRequest { set: variables, ..SetVariablesRequest::default() }),
            format!("{:?}", DeployRequest { spec: canary().into(), ..DeployRequest::default() }),
            format!("{:?}", ProposeRequest { command: canary().into(), ..ProposeRequest::default() }),
        ];
        for text in debug_outputs {
            assert!(!text.contains("CANARY"), "{text}");
        }
    }
}
