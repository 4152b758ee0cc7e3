//! Shows and rotates the certificate authority (CA) that clients use to verify the cluster.

use serde_json::json;
use temps_identity::token::ApiToken;
use temps_wire::client::{Api, Client};
use temps_wire::proto::{CertificateAuthority, ListTokensRequest, RotateCaRequest, ShowCaRequest};

use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::json::{text_or_null, time};
use crate::screen::escape;
use crate::settings::{ConfirmArgs, Credentials, Origin};
use crate::timeline;

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Rotate the CA if a lost or removed machine may be compromised: every node has a copy of the CA key.\n\n\
    1. temps cluster rotate-ca            both CAs are trusted; no connection is dropped\n\
    2. Run `temps whoami` once on each client, and follow its instructions to update tokens used in scripts.\n\
    3. temps cluster rotate-ca --finish   the old CA is no longer trusted"
)]
pub struct RotateCaArgs {
    /// Stop trusting the old CA
    #[arg(long)]
    finish: bool,
    #[command(flatten)]
    consent: ConfirmArgs,
}

pub(super) async fn rotate(console: &mut Console, args: RotateCaArgs) -> Result<Code, Failure> {
    let RotateCaArgs { finish, consent } = args;
    if finish {
        let old_tokens = tokens_predating_rotation(console).await?;
        if !old_tokens.is_empty() {
            console.screen.note(&format!(
                "These tokens predate the new CA and must be updated to keep working: {}",
                escape(&old_tokens.join(", "))
            ));
        }
        console.confirm("Stop trusting the old certificate authority now?", consent)?;
    }
    let authorities = console.client()?.send(&RotateCaRequest { finish }, Api::rotate_ca).await?.authorities;
    if finish {
        return console
            .print_result(&to_json(&authorities), "Only the new certificate authority is trusted now.");
    }
    console.print_with_hint(
        &to_json(&authorities),
        "The cluster has a new certificate authority, and the old one is still trusted.",
        "Run `temps whoami` once on each client, and follow its instructions to update tokens used in scripts. Then finish with  \
         temps cluster rotate-ca --finish",
    )
}

/// Returns the names of tokens created before the newest CA.
async fn tokens_predating_rotation(console: &Console) -> Result<Vec<String>, Failure> {
    let client = console.client()?;
    let authorities = fetch_authorities(&client).await?;
    let ca_created_ms = authorities.first().map_or(0, |ca| ca.made_ms);
    let tokens = client.send(&ListTokensRequest {}, Api::list_tokens).await?.tokens;
    Ok(tokens.into_iter().filter(|token| token.created_ms < ca_created_ms).map(|token| token.name).collect())
}

async fn fetch_authorities(client: &Client) -> Result<Vec<CertificateAuthority>, Failure> {
    Ok(client.send(&ShowCaRequest {}, Api::show_ca).await?.authorities)
}

/// Prints the CA certificates in PEM format.
pub(super) async fn print_certificates(console: &mut Console) -> Result<Code, Failure> {
    let authorities = fetch_authorities(&console.client()?).await?;
    if let [new_ca, _] = &authorities[..]
        && !console.screen.is_json()
    {
        let (day, author) =
            (timeline::format_date(new_ca.made_ms, &console.screen.options.zone), escape(&new_ca.by));
        console.screen.note(&format!(
            "Both CAs are trusted. The new CA is listed first; it was created by {author} on {day}."
        ));
    }
    let certificates: Vec<_> = authorities.iter().map(|ca| ca.certificate.trim_end()).collect();
    console.print_result(&to_json(&authorities), &certificates.join("\n"))
}

fn to_json(authorities: &[CertificateAuthority]) -> serde_json::Value {
    let one = |ca: &CertificateAuthority| {
        let created_ms = Some(ca.made_ms).filter(|at| *at > 0);
        json!({ "certificate": ca.certificate, "made_at": time(created_ms), "by": text_or_null(&ca.by) })
    };
    json!({ "authorities": authorities.iter().map(one).collect::<Vec<_>>() })
}

/// During a CA rotation, updates the stored token to pin the new CA. If the token does not come from the
/// credentials file, tells the user how to update the token.
pub(in crate::commands) fn pin_next_ca(console: &mut Console) -> Result<(), Failure> {
    let Some(next_ca) = console.client.get().and_then(Client::next_ca_fingerprint) else { return Ok(()) };
    let Some(token) = console.settings.token()? else { return Ok(()) };
    match token.origin {
        Origin::File(path) => {
            let mut credentials = Credentials::load(&path)?;
            let context = console.settings.context().value;
            if let Some(stored_token) = credentials.tokens.get_mut(&context)
                && let Ok(api_token) = stored_token.parse::<ApiToken>()
            {
                *stored_token = api_token.with_fingerprint(next_ca).reveal();
                credentials.store(&path)?;
            }
        }
        origin => console.screen.note(&format!(
            "The cluster's certificate authority is being rotated. Update the token in {origin}: replace the part between the token's two dots with  {next_ca}"
        )),
    }
    Ok(())
}
