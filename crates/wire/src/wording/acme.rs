//! The ACME settings, for the CLI and the dashboard.

use crate::proto::{Acme, SetAcmeRequest};

pub const LETS_ENCRYPT_URL: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// Whether a request sets or clears nothing. Such a request turns certificate ordering off.
#[must_use]
pub fn is_empty(request: &SetAcmeRequest) -> bool {
    *request == SetAcmeRequest { terms_agreed: request.terms_agreed, ..SetAcmeRequest::default() }
}

/// Describes all settings in one sentence.
#[must_use]
pub fn describe(acme: &Acme) -> String {
    let mut parts = vec![format!("Certificates are ordered from {}", acme.directory)];
    if !acme.dns.is_empty() {
        let zones = if acme.dns_zones.is_empty() {
            String::new()
        } else {
            format!(" for {}", acme.dns_zones.join(" and "))
        };
        parts.push(format!("using DNS validation through {}{zones}", acme.dns));
    }
    let contact = acme.contact.trim_start_matches("mailto:");
    let details = [
        (!contact.is_empty(), format!("with the contact address {contact}")),
        (!acme.profile.is_empty(), format!("with the profile {}", acme.profile)),
        (acme.has_external_account, "with an external account binding".to_owned()),
        (!acme.root.is_empty(), "trusting your root certificate".to_owned()),
    ];
    parts.extend(details.into_iter().filter_map(|(is_set, text)| is_set.then_some(text)));
    parts.join(", ") + "."
}
