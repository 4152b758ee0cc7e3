//! Logs in with a person's password and second factor, and changes that password.

use temps_identity::token::{ApiToken, Fingerprint};
use temps_wire::client::{self, Api, ClientError};
use temps_wire::proto::{LogInRequest, WhoAmIRequest};

use super::login::save;
use crate::commands::Console;
use crate::connection;
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::Origin;

/// Asks for what the request lacks, and returns the token of the new login.
pub(super) async fn log_in(
    console: &mut Console,
    endpoints: &[String],
    cluster: Fingerprint,
    mut request: LogInRequest,
) -> Result<ApiToken, Failure> {
    loop {
        match client::log_in(endpoints, cluster, &request).await {
            Ok(response) => match response.token {
                Some(token) => return connection::parse_token(&token, &Origin::Flag("the cluster")),
                None => request.code = ask(console, "Code from your authenticator app:")?,
            },
            Err(error @ ClientError::Unauthenticated { .. }) => {
                return Err(Failure::new(Code::Forbidden, escape(&error.to_string())));
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Without a terminal, each answer is the next line of stdin.
pub(super) fn ask(console: &mut Console, question: &str) -> Result<String, Failure> {
    let answer = match console.screen.options.is_tty.stdin {
        true => console.screen.prompt_for_secret(question)?,
        false => console.screen.read_line()?,
    };
    match answer.is_empty() {
        true => Err(Failure::usage(format!("nothing was entered for \"{question}\""))),
        false => Ok(answer),
    }
}

pub(super) async fn change(console: &mut Console) -> Result<Code, Failure> {
    let identity = console.client()?.send(&WhoAmIRequest {}, Api::who_am_i).await?;
    let is_saved = console.settings.token()?.is_some_and(|token| matches!(token.origin, Origin::File(_)));
    if identity.kind != "person" || !is_saved {
        return Err(Failure::usage("only a person who has logged in with --user has a password to change")
            .help("an admin can reset one with  temps people set NAME --reset-password"));
    }
    let (password, new_password) = (ask(console, "Current password:")?, ask(console, "New password:")?);
    if ask(console, "Repeat the new password:")? != new_password {
        return Err(Failure::usage("the two new passwords differ, so nothing was changed"));
    }
    let name = identity.name;
    let request =
        LogInRequest { name: name.clone(), password, code: String::new(), new_password: Some(new_password) };
    let (endpoints, context) = (console.settings.endpoints().value, console.settings.context().value);
    let cluster = connection::token_from_settings(&console.settings)?.fingerprint();
    let token = log_in(console, &endpoints, cluster, request).await?;
    let saved = console.settings.user_file.contexts.get(&context).map(|context| context.endpoints.clone());
    save(console, &context, saved.unwrap_or_else(|| endpoints.clone()), &token)?;
    console.use_client(connection::connect(endpoints, &token, &console.settings));
    let text = format!(
        "The password of {} was changed, and their other logins and sessions were ended.",
        escape(&name)
    );
    console.print_result(&serde_json::json!({ "person": name }), &text)
}
