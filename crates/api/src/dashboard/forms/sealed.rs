//! Values that pass through the browser between two requests, which may reach different nodes. They are
//! encrypted, and open only in the session that they were made for, so nobody can read or forge them.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde::Serialize;
use serde::de::DeserializeOwned;
use temps_identity::seal::Seal;
use tonic::Status;

use crate::dashboard::session::Session;

pub(super) fn seal(session: &Session, purpose: &str, value: &impl Serialize) -> Result<String, Status> {
    let json = serde_json::to_vec(value).map_err(|error| Status::internal(error.to_string()))?;
    let sealed = Seal::from_identity(&session.context.identity).seal_bytes(&binding(session, purpose), json);
    Ok(BASE64_URL_SAFE_NO_PAD.encode(sealed.ok_or_else(|| Status::internal("cannot get random numbers"))?))
}

pub(super) fn open<T: DeserializeOwned>(session: &Session, purpose: &str, text: &str) -> Option<T> {
    let sealed = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
    let json =
        Seal::from_identity(&session.context.identity).open_bytes(&binding(session, purpose), sealed)?;
    serde_json::from_slice(&json).ok()
}

fn binding(session: &Session, purpose: &str) -> String {
    format!("dashboard {purpose} {}", session.forms.csrf_token)
}
