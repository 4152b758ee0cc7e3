//! The handler that changes the ACME settings.

use temps_core::command::Command;
use temps_core::model::{Acme, Redacted};
use temps_identity::seal::ACME_PURPOSE;
use temps_wire::proto::{DomainChanged, SetAcmeRequest};
use temps_wire::wording::acme::{LETS_ENCRYPT_URL, is_empty};
use tonic::Status;

use super::MAX_PEM_BYTES;
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::handlers::merge::{self, Unset};
use crate::handlers::nodes::providers;
use crate::limits;
use crate::result::ApiResult;

pub(crate) async fn set_acme(
    context: &ApiContext,
    caller: Caller,
    request: SetAcmeRequest,
) -> ApiResult<DomainChanged> {
    let no_change = merge::propose(context, &caller, |state| {
        let acme = (!is_empty(&request)).then(|| merge_acme(context, &request, state.tls.acme.as_ref()));
        Ok(Command::SetAcme { acme: acme.transpose()?, basis: None })
    })
    .await?;
    Ok(DomainChanged { no_change, needs_restart: false })
}

fn merge_acme(context: &ApiContext, request: &SetAcmeRequest, stored: Option<&Acme>) -> ApiResult<Acme> {
    let SetAcmeRequest {
        directory,
        email,
        terms_agreed,
        root,
        external_id,
        external_key,
        profile,
        dns,
        unset,
    } = request;
    limits::check_text_length("the directory", directory)?;
    limits::check_text_length("the address", email)?;
    limits::check_text_length("the profile", profile)?;
    limits::check_max_len("the root certificate", root, MAX_PEM_BYTES)?;
    let has_binding = !external_id.is_empty() || !external_key.is_empty();
    let unset = Unset::new(
        unset,
        &[
            ("directory", !directory.is_empty()),
            ("email", !email.is_empty()),
            ("root", !root.is_empty()),
            ("eab", has_binding),
            ("profile", !profile.is_empty()),
            ("dns", dns.is_some()),
            ("dns_zones", dns.as_ref().is_some_and(|dns| !dns.zones.is_empty())),
        ],
    )?;
    let directory = unset.merge("directory", directory, stored.map(|acme| &acme.directory));
    let directory = directory.unwrap_or_else(|| LETS_ENCRYPT_URL.to_owned());
    let at_same_directory = stored.filter(|acme| acme.directory == directory);
    if !terms_agreed && at_same_directory.is_none() {
        return Err(Status::invalid_argument(format!(
            "you must agree to the ACME server's terms of service before certificates can be ordered from {directory}; add --agree-to-terms"
        )));
    }
    let contact = match email.as_str() {
        "" => String::new(),
        email if email.contains('@') && email.bytes().all(|b| b.is_ascii_graphic()) => {
            format!("mailto:{email}")
        }
        email => return Err(Status::invalid_argument(format!("{email:?} is not a valid email address"))),
    };
    let stored_binding = at_same_directory.and_then(|acme| acme.external_account.as_ref());
    let external_account = if has_binding {
        Some(encrypt_external_account(context, external_id, external_key, stored_binding)?)
    } else {
        stored_binding.filter(|_| !unset.contains("eab")).cloned()
    };
    let mut stored_dns = stored.and_then(|acme| acme.dns.clone()).filter(|_| !unset.contains("dns"));
    if let Some(dns) = stored_dns.as_mut().filter(|_| unset.contains("dns_zones")) {
        dns.zones.clear();
    }
    let dns = dns.as_ref().map(|dns| providers::merge_acme_dns(context, dns, stored_dns.as_ref()));
    let at_same_server = stored.filter(|acme| merge::is_same_server(&acme.directory, &directory));
    Ok(Acme {
        contact: unset.merge("email", &contact, stored.and_then(|acme| acme.contact.as_ref())),
        root_cert: unset.merge("root", root, at_same_server.and_then(|acme| acme.root_cert.as_ref())),
        profile: unset.merge("profile", profile, stored.and_then(|acme| acme.profile.as_ref())),
        dns: dns.transpose()?.or(stored_dns),
        directory,
        external_account,
        account: None,
    })
}

/// Validates and encrypts the credentials of an ACME external account binding.
fn encrypt_external_account(
    context: &ApiContext,
    id: &str,
    key: &str,
    stored: Option<&Redacted>,
) -> ApiResult<Redacted> {
    limits::check_text_length("the external account id", id)?;
    limits::check_text_length("the external account key", key)?;
    let key = key.trim().trim_end_matches('=');
    let is_valid_key =
        !key.is_empty() && key.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_');
    if id.is_empty() || id.contains(char::is_whitespace) || !is_valid_key {
        return Err(Status::invalid_argument(
            "use the external account credentials as issued by the CA: an id without spaces, and a key of letters, digits, `-` and `_`",
        ));
    }
    merge::seal(context, ACME_PURPOSE, &format!("{id} {key}"), stored)
}
