//! Builds the gRPC message for an HTTP request from its path, query and body.

use axum::extract::RawPathParams;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use temps_core::model::Role;
use temps_wire::client::IDEMPOTENCY_KEY_HEADER;
use temps_wire::serve::PeerAddress;
use tonic::Status;

use super::references;
use crate::auth::authenticate::Credentials;
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::result::ApiResult;

/// Name of the header that makes a retried write take effect only once.
pub(crate) const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// Path parameters that are parsed as numbers. All other path parameters are strings.
pub(crate) const NUMERIC_PARAMS: [&str; 4] = ["number", "deployment", "node", "instance"];

/// Maximum number of JSON values in a body. A size limit is not enough, because a parsed value can take a hundred
/// times the memory of its text.
const MAX_JSON_VALUES: usize = 50_000;

/// More parameters than any request has.
const MAX_LOOKUPS: usize = 32;

/// Parses a message from the path parameters and the query string. A list is a repeated parameter.
pub(crate) async fn from_query<T: DeserializeOwned>(
    context: &ApiContext,
    path: &RawPathParams,
    head: &Parts,
) -> ApiResult<T> {
    let pairs: Vec<(String, String)> = serde_urlencoded::from_str(head.uri.query().unwrap_or_default())
        .map_err(|e| Status::invalid_argument(format!("the query string cannot be parsed: {e}")))?;
    let path = path.iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut params: Vec<_> = path.chain(pairs).collect();
    let find = |wanted: &str| params.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.clone());
    let (project, environment) = (find("project"), find("environment"));
    // A repeated parameter is refused below, and must not cause a lookup each time.
    for (name, value) in params.iter_mut().take(MAX_LOOKUPS) {
        let target = [project.as_deref(), environment.as_deref()];
        if let Some(number) = references::resolve(context, head, target, (name, value)).await? {
            *value = number.to_string();
        }
    }
    let encoded_params = serde_urlencoded::to_string(params).map_err(|e| Status::internal(e.to_string()))?;
    serde_path_to_error::deserialize(serde_html_form::Deserializer::from_bytes(encoded_params.as_bytes()))
        .map_err(|e| Status::invalid_argument(e.to_string()))
}

/// Parses a message from the path parameters and the JSON body.
pub(crate) async fn from_body<T: DeserializeOwned>(
    context: &ApiContext,
    path: &RawPathParams,
    head: &Parts,
    body: &Bytes,
) -> ApiResult<T> {
    if head.uri.query().is_some_and(|query| !query.is_empty()) {
        return Err(Status::invalid_argument(
            "this endpoint takes no query parameters; send the parameters in the request body",
        ));
    }
    let mut fields = json_fields(head, body)?;
    let target = ["project", "environment"]
        .map(|wanted| path.iter().find(|(name, _)| *name == wanted).map(|(_, value)| value));
    for (name, value) in &mut fields {
        if let Some(text) = value.as_str()
            && let Some(number) = references::resolve(context, head, target, (name, text)).await?
        {
            *value = number.into();
        }
    }
    for (name, value) in path {
        let value = match NUMERIC_PARAMS.contains(&name) {
            true => references::resolve(context, head, target, (name, value))
                .await?
                .or(value.parse().ok())
                .map(Value::from)
                .ok_or_else(|| Status::invalid_argument(format!("{name} must be a number, not {value:?}")))?,
            false => Value::from(value),
        };
        if fields.insert(name.to_owned(), value).is_some() {
            return Err(Status::invalid_argument(format!(
                "{name} is a path parameter and must not appear in the request body"
            )));
        }
    }
    from_json(Value::Object(fields))
}

/// The error for a value of the wrong type names its field instead of quoting it, because it may be a secret.
pub(super) fn from_json<T: DeserializeOwned>(json: Value) -> ApiResult<T> {
    serde_path_to_error::deserialize(json).map_err(|error| {
        let message = error.inner().to_string();
        let wrong_type =
            message.strip_prefix("invalid type: ").and_then(|rest| rest.rsplit_once(", expected "));
        Status::invalid_argument(match wrong_type {
            Some((_, expected)) => format!("invalid type of {}, expected {expected}", error.path()),
            None => message,
        })
    })
}

/// Parses the body as a JSON object. An empty body has no fields.
pub(crate) fn json_fields(head: &Parts, body: &Bytes) -> ApiResult<Map<String, Value>> {
    if body.is_empty() {
        return Ok(Map::new());
    }
    // Require the JSON content type to prevent CSRF. Browsers can send form and plain text bodies
    // cross-origin without a preflight.
    let content_type =
        head.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let content_type = content_type.split(';').next().unwrap_or_default().trim();
    if !content_type.eq_ignore_ascii_case("application/json") {
        return Err(Status::invalid_argument(
            "the request body must be JSON, with Content-Type: application/json",
        ));
    }
    if count_values(body) > MAX_JSON_VALUES {
        return Err(Status::invalid_argument(format!(
            "the request body has more than {MAX_JSON_VALUES} JSON values; send shorter lists"
        )));
    }
    match serde_json::from_slice(body) {
        Ok(Value::Object(fields)) => Ok(fields),
        Ok(_) => Err(Status::invalid_argument("the request body must be a JSON object")),
        Err(e) => Err(Status::invalid_argument(format!("the request body is not valid JSON: {e}"))),
    }
}

/// Estimates the number of values in JSON text without parsing it, by counting opening brackets and commas.
fn count_values(json: &[u8]) -> usize {
    let mut bytes = json.iter();
    let mut is_in_string = false;
    let mut count = 0;
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b'{' | b'[' | b',' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

/// Wraps a message in a gRPC request, copying the peer address, authorization and idempotency key.
pub(crate) fn grpc_request<T>(head: &Parts, message: T) -> ApiResult<tonic::Request<T>> {
    let mut request = tonic::Request::new(message);
    if let Some(peer_address) = head.extensions.get::<PeerAddress>() {
        request.extensions_mut().insert(*peer_address);
    }
    for (header, name) in [("authorization", "authorization"), (IDEMPOTENCY_KEY, IDEMPOTENCY_KEY_HEADER)] {
        let Some(value) = head.headers.get(header) else { continue };
        let value = value.to_str().ok().and_then(|value| value.parse().ok());
        let value = value.ok_or_else(|| {
            Status::invalid_argument(format!("{header} must contain only visible ASCII characters"))
        })?;
        request.metadata_mut().insert(name, value);
    }
    Ok(request)
}

/// Authenticates a request that does not go through the gRPC service. The caller must still be authorized.
pub(crate) async fn authenticate(context: &ApiContext, head: &Parts, min_role: Role) -> ApiResult<Caller> {
    context.authenticate(Credentials::from_request(&grpc_request(head, ())?)?, min_role).await
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn error_does_not_quote_a_value_of_the_wrong_type() {
        let json = serde_json::json!({ "set": "hunter2, expected hunter3" });
        let error = from_json::<BTreeMap<String, Vec<String>>>(json).unwrap_err();
        assert_eq!(error.message(), "invalid type of set, expected a sequence");
    }
}
