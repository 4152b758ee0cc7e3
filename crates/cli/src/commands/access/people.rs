//! `temps people`: manages users who sign in with a password.

use serde_json::{Value, json};
use temps_core::access::{AccountStatus, format_time_left, parse_duration};
use temps_deploy::versions;
use temps_wire::client::Api;
use temps_wire::proto::{
    AddPersonRequest, CreateSetupCodeRequest, ListPeopleRequest, Person, PersonCode, RemovePersonRequest,
    RequireSecondFactorRequest, SetPersonRequest,
};
use temps_wire::wording::responses;

use super::grant::{self, GrantArgs};
use super::tokens;
use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::json::{text_or_null, time};
use crate::screen::{Table, escape};
use crate::settings::ConfirmArgs;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum PeopleCommand {
    /// Add a user and print a one-time code for setting their password
    #[command(after_help = "With --project, the user can only access the given projects.\n\n\
        Examples:\n  temps people add anna@example.com --role deployer --project my-app\n  temps people add ben --project shop=admin --project blog=viewer")]
    Add {
        /// The user's name, such as a login or an email address; shown with every change they make
        name: String,
        #[command(flatten)]
        grant: GrantArgs,
        /// How long the code is valid
        #[arg(long, default_value = "24h", value_name = "DURATION", value_parser = parse_duration)]
        ttl: u64,
    },
    /// List users
    #[command(visible_alias = "ls")]
    List,
    /// Change a user's role, disable the account or reset the password
    #[command(
        after_help = "Only the given options are changed. --role changes the role wherever the user has one. --project sets the role \
        in that project and keeps the user's other projects; a user with a cluster-wide role is limited to it.\n\n\
        --disable and --reset-password end the user's sessions. The last admin cannot \
        be disabled or given another role: create another admin first.\n\n\
        Examples:\n  temps people set anna@example.com --role viewer\n  temps people set ben --project blog=deployer --remove-project shop\n  \
        temps people set ben --role admin --all-projects\n  temps people set ben --reset-password"
    )]
    Set {
        /// The user's name, or their ID such as u3
        #[arg(value_name = "PERSON")]
        name: String,
        #[command(flatten)]
        grant: GrantArgs,
        /// Give --role for the whole cluster to a user who is limited to projects
        #[arg(long, requires = "role", conflicts_with_all = ["projects", "remove_project"])]
        all_projects: bool,
        /// Take away the user's role in this project; can be repeated
        #[arg(long, value_name = "NAME")]
        remove_project: Vec<String>,
        /// Prevent the user from signing in
        #[arg(long, conflicts_with_all = ["enable", "reset_password"])]
        disable: bool,
        /// Let a disabled user sign in again, with the same role
        #[arg(long)]
        enable: bool,
        /// Clear the password and the second factor, and print a one-time code for setting a new password
        #[arg(long)]
        reset_password: bool,
        /// How long the code is valid
        #[arg(long, default_value = "24h", value_name = "DURATION", value_parser = parse_duration)]
        ttl: u64,
    },
    /// Change your own password
    #[command(
        after_help = "This asks for the current password, twice for the new one, and for a code if you have a second factor."
    )]
    ChangePassword,
    /// Require an authenticator app of everybody who signs in
    #[command(
        after_help = "Users set up an app on the dashboard's Account page. Those who have none are signed out, and need \
        `temps people set NAME --reset-password`. Tokens are not affected."
    )]
    RequireSecondFactor {
        /// Make the authenticator app optional again
        #[arg(long)]
        off: bool,
    },
    /// Remove a user, end their logins and sessions, and list the tokens that they created
    #[command(visible_alias = "remove", after_help = "Example:\n  temps people rm anna@example.com")]
    #[command(arg = ConfirmArgs::ignored())]
    Rm {
        /// The user's name, or their ID such as u3
        #[arg(value_name = "PERSON")]
        name: String,
    },
}

pub(in crate::commands) async fn run(console: &mut Console, command: PeopleCommand) -> Result<Code, Failure> {
    match command {
        PeopleCommand::Add { name, grant, ttl } => add(console, name, &grant, ttl).await,
        PeopleCommand::List => list(console).await,
        PeopleCommand::ChangePassword => super::password::change(console).await,
        PeopleCommand::Set {
            name,
            grant,
            all_projects,
            remove_project,
            disable,
            enable,
            reset_password,
            ttl,
        } => {
            grant.warn_about_unused_role(&mut console.screen);
            let request = SetPersonRequest {
                person: name,
                grant: grant.to_optional_grant()?,
                disabled: (disable || enable).then_some(disable),
                reset: reset_password,
                ttl_ms: check_ttl(ttl)?,
                all_projects,
                remove_projects: remove_project,
            };
            update(console, request).await
        }
        PeopleCommand::RequireSecondFactor { off } => require_second_factor(console, !off).await,
        PeopleCommand::Rm { name } => remove(console, name).await,
    }
}

fn check_ttl(ttl_ms: u64) -> Result<u64, Failure> {
    match ttl_ms {
        0 => Err(Failure::usage("--ttl must be greater than 0").help("for example: --ttl 24h")),
        _ => Ok(ttl_ms),
    }
}

async fn add(console: &mut Console, name: String, grant: &GrantArgs, ttl: u64) -> Result<Code, Failure> {
    grant.warn_about_unused_role(&mut console.screen);
    let grant = grant.to_grant()?;
    let request = AddPersonRequest { name, grant: Some(grant.clone()), ttl_ms: check_ttl(ttl)? };
    let response = console.client()?.send(&request, Api::add_person).await?;
    if console.screen.is_json() {
        let (role, projects) = grant::to_json(Some(&grant));
        let value = json!({
            "person": response.name, "role": role, "projects": projects, "code": response.code,
            "code_expires_in_ms": response.ttl_ms,
        });
        console.screen.print_json(&value)?;
    } else {
        let roles = grant::describe(Some(&grant));
        show_code(
            console,
            &response,
            &format!("{} ({roles}) can set a password with this code", escape(&response.name)),
        )?;
    }
    Ok(Code::Success)
}

fn show_code(console: &mut Console, code: &PersonCode, purpose: &str) -> Result<(), Failure> {
    console.screen.note(&format!(
        "{purpose}. The code is valid for {}, is single-use, and is shown only once.",
        format_time_left(code.ttl_ms)
    ));
    console.screen.print(&escape(&code.code))?;
    Ok(())
}

async fn list(console: &mut Console) -> Result<Code, Failure> {
    let response = console.client()?.send(&ListPeopleRequest {}, Api::list_people).await?;
    let (users, is_required) = (response.people, response.second_factor_required);
    if users.is_empty() && !console.screen.is_json() {
        console
            .screen
            .note("no users yet; add one with `temps people add`, or see `temps cluster setup-code`");
        return Ok(Code::Success);
    }
    let mut table = Table::new(["NAME", "ID", "ROLE", "STATE", "SESSIONS", "SECOND FACTOR"]);
    for user in &users {
        table.add_row([
            escape(&user.name),
            escape(&user.id),
            grant::describe(user.grant.as_ref()),
            describe_status(user),
            user.sessions.to_string(),
            match (user.has_second_factor, is_required) {
                (true, _) => "yes",
                (false, true) => "missing",
                (false, false) => "no",
            }
            .to_owned(),
        ]);
    }
    let people: Vec<_> = users.iter().map(to_json).collect();
    console.print_result(&json!({ "people": people, "second_factor_required": is_required }), &table.render())
}

/// Describes the account's status, with a hint if the user needs a new code to sign in.
fn describe_status(user: &Person) -> String {
    let status = responses::account_status(user);
    match status {
        AccountStatus::CodeExpired | AccountStatus::NoPassword => {
            format!("{}; see `temps people set --reset-password`", status.text())
        }
        AccountStatus::Disabled | AccountStatus::Active | AccountStatus::HasCode(_) => status.text(),
    }
}

fn to_json(user: &Person) -> Value {
    let (role, projects) = grant::to_json(user.grant.as_ref());
    json!({
        "id": user.id,
        "name": user.name,
        "role": role,
        "projects": projects,
        "disabled": user.disabled,
        "has_password": user.has_password,
        "has_second_factor": user.has_second_factor,
        "code_expires_in_ms": user.code_expires_in_ms,
        "sessions": user.sessions,
        "created_at": time(Some(user.created_ms)),
    })
}

async fn update(console: &mut Console, request: SetPersonRequest) -> Result<Code, Failure> {
    let changes_roles = request.grant.is_some() || !request.remove_projects.is_empty();
    if !changes_roles && request.disabled.is_none() && !request.reset {
        return Err(Failure::usage("nothing to change")
            .help("pass --role, --project, --remove-project, --disable, --enable or --reset-password"));
    }
    if changes_roles && !request.all_projects {
        versions::require(&console.client()?, "changing some of a user's roles").await?;
    }
    let response = console.client()?.send(&request, Api::set_person).await?;
    let (name, user) = (escape(&response.name), response.person.as_ref());
    let result = user.map_or_else(String::new, |user| {
        format!(": {}{}", grant::describe(user.grant.as_ref()), if user.disabled { "; disabled" } else { "" })
    });
    if console.screen.is_json() {
        let (role, projects) = grant::to_json(user.and_then(|user| user.grant.as_ref()));
        let value = json!({
            "person": response.name, "no_change": response.no_change, "code": text_or_null(&response.code),
            "code_expires_in_ms": Some(response.ttl_ms).filter(|ttl| *ttl > 0),
            "role": role, "projects": projects, "disabled": user.map(|user| user.disabled),
        });
        console.screen.print_json(&value)?;
    } else if request.reset {
        console.screen.note(&format!("{name} was updated{result}."));
        show_code(console, &response, &format!("{name} can set a new password with this code"))?;
    } else if response.no_change {
        console.screen.print(&format!("{name} already has these settings{result}."))?;
    } else {
        console.screen.print(&format!("{name} was updated{result}."))?;
    }
    Ok(Code::Success)
}

async fn require_second_factor(console: &mut Console, required: bool) -> Result<Code, Failure> {
    let request = RequireSecondFactorRequest { required: Some(required) };
    let response = console.client()?.send(&request, Api::require_second_factor).await?;
    if console.screen.is_json() {
        console.screen.print_json(&json!({
            "required": required, "no_change": response.no_change, "locked_out": response.locked_out,
        }))?;
        return Ok(Code::Success);
    }
    console
        .screen
        .print(&format!("A second factor is {}.", if required { "required" } else { "optional" }))?;
    for name in response.locked_out.iter().map(|name| escape(name)) {
        console
            .screen
            .note(&format!("{name} has none, and needs `temps people set {name} --reset-password`"));
    }
    Ok(Code::Success)
}

async fn remove(console: &mut Console, name: String) -> Result<Code, Failure> {
    let request = RemovePersonRequest { person: name };
    let response = console.client()?.send(&request, Api::remove_person).await?;
    if console.screen.is_json() {
        console.screen.print_json(&json!({
            "person": request.person,
            "removed": true,
            "tokens": Value::from_iter(response.tokens.iter().map(tokens::to_json)),
            "tokens_without_creator": Value::from_iter(response.tokens_without_creator.iter().map(tokens::to_json)),
        }))?;
    } else {
        console.screen.print(&format!("{} was removed and signed out.", escape(&request.person)))?;
        let notes = responses::remaining_tokens(&response);
        for note in &notes {
            console.screen.print(&escape(note))?;
        }
        if !notes.is_empty() {
            console.screen.note("Revoke each token that they may still have: temps tokens revoke NAME");
        }
    }
    Ok(Code::Success)
}

/// Implements `temps cluster setup-code`.
pub(in crate::commands) async fn create_setup_code(console: &mut Console, ttl: u64) -> Result<Code, Failure> {
    let request = CreateSetupCodeRequest { ttl_ms: check_ttl(ttl)? };
    let response = console.client()?.send(&request, Api::create_setup_code).await?;
    if console.screen.is_json() {
        console.screen.print_json(&json!({ "code": response.code, "expires_in_ms": response.ttl_ms }))?;
    } else {
        show_code(console, &response, "Whoever sets a password with this code becomes an admin")?;
    }
    Ok(Code::Success)
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::Person;

    use super::describe_status;

    #[test]
    fn status_explains_why_user_cannot_sign_in() {
        let user = |disabled, code_expires_in_ms, has_password| Person {
            disabled,
            code_expires_in_ms,
            has_password,
            ..Person::default()
        };
        for (user, expected) in [
            (user(true, None, true), "disabled"),
            (user(false, None, true), "active"),
            (user(false, Some(7_200_000), false), "must set a password within 2h"),
            (user(false, Some(0), false), "code expired; see `temps people set --reset-password`"),
        ] {
            assert_eq!(describe_status(&user), expected);
        }
    }
}
