//! Connects to the cluster and converts API errors to messages and exit codes.

use std::io::Write;

use temps_identity::token::ApiToken;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{ListNodesRequest, Node};
use temps_wire::wording::harms;

use crate::exit::{Code, Failure};

/// Creates an API client that prints its warnings to stderr. The client does not connect until its first
/// request.
pub fn connect(endpoints: Vec<String>, token: &ApiToken) -> Client {
    Client::new(endpoints, token).with_warning_handler(print_note)
}

/// Returns all nodes, as seen by the responding node.
pub async fn fetch_nodes(client: &Client) -> Result<Vec<Node>, Failure> {
    Ok(client.send(&ListNodesRequest {}, Api::list_nodes).await?.nodes)
}

/// Returns an empty response for a project or an environment that does not exist yet.
pub fn or_empty<T: Default>(result: Result<T, ClientError>) -> Result<T, ClientError> {
    match result {
        Err(ClientError::NotFound { .. }) => Ok(T::default()),
        result => result,
    }
}

/// Returns whether the cluster cannot handle any request at the moment.
pub(crate) fn is_outage(error: &ClientError) -> bool {
    matches!(error, ClientError::Unreachable { .. } | ClientError::NoQuorum { .. })
}

/// Returns whether every other request would fail with the same error.
pub(crate) fn affects_all_requests(error: &ClientError) -> bool {
    is_outage(error) || matches!(error, ClientError::Unauthenticated { .. })
}

/// Prints a notice from the API client, such as "still waiting" or a warning that a response may be stale.
fn print_note(note: &str) {
    // Ignore write errors, so that the command continues if the terminal is closed.
    let _ = writeln!(std::io::stderr(), "note: {}", crate::screen::escape(note));
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let message = crate::screen::escape(&error.to_string());
        match error {
            ClientError::Unreachable { .. } => {
                Failure::new(Code::Unreachable, format!("no node can be reached: {message}"))
                    .help("check the network and the endpoints (`temps config show --origin`), or try another node with --endpoint")
            }
            ClientError::NoQuorum { .. } => {
                Failure::new(Code::Unreachable, format!("the cluster cannot accept changes right now: {message}"))
                    .help("applications keep running; changes need a majority of the nodes to be up")
            }
            ClientError::Unauthenticated { .. } => {
                Failure::new(Code::Forbidden, message).help("log in again with `temps login`")
            }
            ClientError::Forbidden { .. } => Failure::new(Code::Forbidden, message),
            ClientError::Conflict { .. } => match harms::split_refusal(&message) {
                Some((reason, names)) => Failure::new(Code::Conflict, reason.to_owned())
                    .help(format!("to do it on purpose, add  --accept {names}")),
                None => Failure::new(Code::Conflict, message),
            },
            ClientError::NotFound { .. } | ClientError::Invalid { .. } | ClientError::Unsupported { .. } | ClientError::Other { .. } => {
                Failure::other(message)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use temps_wire::client::ClientError;

    use crate::exit::{Code, Failure};

    #[test]
    fn refusal_of_a_harm_names_only_the_flag() {
        let message = temps_wire::wording::harms::refusal("nothing was changed.", &["abandon:nas", "stop"]);
        let failure = Failure::from(ClientError::Conflict { message });
        assert_eq!((failure.code, failure.message.as_str()), (Code::Conflict, "nothing was changed."));
        assert_eq!(failure.help, ["to do it on purpose, add  --accept abandon:nas,stop"]);
    }

    #[test]
    fn client_errors_map_to_exit_codes() {
        let message = || "because \x1b[2J".to_owned();
        for (error, code) in [
            (ClientError::Unreachable { message: message() }, Code::Unreachable),
            (ClientError::NoQuorum { message: message() }, Code::Unreachable),
            (ClientError::Unauthenticated { message: message() }, Code::Forbidden),
            (ClientError::Forbidden { message: message() }, Code::Forbidden),
            (ClientError::Conflict { message: message() }, Code::Conflict),
            (ClientError::NotFound { message: message() }, Code::Other),
            (ClientError::Invalid { message: message() }, Code::Other),
            (ClientError::Other { message: message() }, Code::Other),
        ] {
            let failure = Failure::from(error);
            assert_eq!(failure.code, code);
            assert!(failure.message.contains("because \\x1b[2J"), "{failure}");
        }
    }
}
