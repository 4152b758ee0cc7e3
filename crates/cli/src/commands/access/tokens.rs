//! `temps tokens`: manages API tokens for programs and CLI users.

use serde_json::{Value, json};
use temps_core::access::{format_time_left, parse_duration};
use temps_wire::client::Api;
use temps_wire::proto::{CreateTokenRequest, ListTokensRequest, RevokeTokenRequest, Token};
use temps_wire::wording::responses;

use super::grant::{self, GrantArgs};
use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::json::{text_or_null, time};
use crate::screen::{Table, escape};
use crate::settings::ConfirmArgs;
use crate::timeline;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum TokensCommand {
    /// Create a token; it is shown only once
    #[command(
        after_help = "With --project, the token can access only that project. Create a new project first, with `temps projects create`.\n\n\
        Examples:\n  temps tokens create ci --role deployer --project my-app --expires 90d > token.txt\n  temps tokens create grafana --role viewer"
    )]
    Create {
        /// Name of the user or program that will use the token; shown with every change made with it
        name: String,
        #[command(flatten)]
        grant: GrantArgs,
        /// Token lifetime, such as 90d or 12h; by default the token never expires
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        expires: Option<u64>,
    },
    /// List tokens, without their secrets
    #[command(visible_alias = "ls")]
    List,
    /// Revoke a token on all nodes
    #[command(
        visible_alias = "rm",
        after_help = "Revoking a token disconnects any command that is using it to follow logs or deployments. The last admin token cannot be revoked: create another admin token first.\n\n\
        Example:\n  temps tokens revoke ci"
    )]
    #[command(arg = ConfirmArgs::ignored())]
    Revoke {
        /// Token name, or its ID such as t3
        #[arg(value_name = "TOKEN")]
        name: String,
    },
}

pub(in crate::commands) async fn run(
    console: &mut Console,
    subcommand: TokensCommand,
) -> Result<Code, Failure> {
    match subcommand {
        TokensCommand::Create { name, grant, expires } => create(console, name, &grant, expires).await,
        TokensCommand::List => list(console).await,
        TokensCommand::Revoke { name } => revoke(console, name).await,
    }
}

async fn create(
    console: &mut Console,
    name: String,
    grant: &GrantArgs,
    expires: Option<u64>,
) -> Result<Code, Failure> {
    if name.is_empty() || name.len() > 64 || name.chars().any(char::is_control) {
        return Err(Failure::usage(
            "a token name must be 1 to 64 characters long and contain no control characters",
        ));
    }
    if expires == Some(0) {
        return Err(Failure::usage("--expires must be greater than 0")
            .help("use a duration such as --expires 90d, or omit the flag"));
    }
    grant.warn_about_unused_role(&mut console.screen);
    let grant = grant.to_grant()?;
    let ttl_ms = expires.unwrap_or(0);
    let (role, projects) = (grant.role.clone(), grant.projects.clone());
    let request = CreateTokenRequest { name, role, projects, ttl_ms };
    let token = console.client()?.send(&request, Api::create_token).await?.token;
    if console.screen.is_json() {
        let (role, projects) = grant::to_json(Some(&grant));
        let value = json!({
            "name": request.name, "role": role, "projects": projects, "expires_in_ms": expires, "token": token,
        });
        console.screen.print_json(&value)?;
    } else {
        let validity_note =
            if ttl_ms == 0 { String::new() } else { format!(", valid for {}", format_time_left(ttl_ms)) };
        let roles = grant::describe(Some(&grant));
        console.screen.note(&format!(
            "Token for {} ({roles}){validity_note}; it is shown only once.",
            escape(&request.name)
        ));
        console.screen.print(&escape(&token))?;
    }
    Ok(Code::Success)
}

async fn list(console: &mut Console) -> Result<Code, Failure> {
    let tokens = console.client()?.send(&ListTokensRequest {}, Api::list_tokens).await?.tokens;
    let mut table = Table::new(["NAME", "ID", "ROLE", "CREATED", "EXPIRES", "CREATOR"]);
    for token in &tokens {
        table.add_row([
            escape(&token.name),
            escape(&token.id),
            grant::describe(token.grant.as_ref()),
            Some(token.created_ms)
                .filter(|ms| *ms > 0)
                .map(|ms| timeline::format_date(ms, &console.screen.options.zone))
                .unwrap_or_default(),
            token.expires_in_ms.map_or_else(|| "never".to_owned(), format_time_left),
            escape(responses::token_creator(token)),
        ]);
    }
    console.print_result(&json!({ "tokens": Value::from_iter(tokens.iter().map(to_json)) }), &table.render())
}

pub(super) fn to_json(token: &Token) -> Value {
    let (role, projects) = grant::to_json(token.grant.as_ref());
    json!({
        "id": token.id,
        "name": token.name,
        "role": role,
        "projects": projects,
        "created_at": time(Some(token.created_ms).filter(|ms| *ms > 0)),
        "expires_in_ms": token.expires_in_ms,
        "created_by": text_or_null(&token.created_by),
    })
}

async fn revoke(console: &mut Console, name: String) -> Result<Code, Failure> {
    let request = RevokeTokenRequest { token: name };
    console.client()?.send(&request, Api::revoke_token).await?;
    let text = format!("The token {} was revoked.", escape(&request.token));
    console.print_result(&json!({ "token": request.token, "revoked": true }), &text)
}
