//! Parses and formats the roles granted to tokens and users.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use temps_core::access;
use temps_wire::proto;
use temps_wire::wording::responses;

use crate::commands::value_name;
use crate::exit::Failure;
use crate::screen::{Screen, escape};
use temps_project::names;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Role {
    /// View everything except variable values
    Viewer,
    /// Also deploy, roll back, scale and set variables
    Deployer,
    /// Full access
    Admin,
}

/// Flags that grant a role for the whole cluster or for specific projects.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct GrantArgs {
    /// The role; with --project, only in those projects
    #[arg(long, value_enum)]
    role: Option<Role>,
    /// Limit access to this project, optionally with its own role; can be repeated
    #[arg(short, long = "project", value_name = "NAME[=ROLE]")]
    projects: Vec<String>,
}

impl GrantArgs {
    /// Returns the grant, or `None` if neither flag was given.
    pub(super) fn to_optional_grant(&self) -> Result<Option<proto::Grant>, Failure> {
        let no_role_error = || {
            Failure::usage("no role specified")
                .help("pass --role viewer, --role deployer or --role admin; for a role in one project, pass --project NAME=ROLE")
        };
        if self.projects.is_empty() {
            let grant = self.role.map(|role| proto::Grant { role: value_name(role), ..Default::default() });
            return Ok(grant);
        }
        let mut projects = BTreeMap::new();
        for arg in &self.projects {
            let (name, role) = match arg.split_once('=') {
                Some((name, role)) => (
                    name,
                    <Role as clap::ValueEnum>::from_str(role, false).map_err(|_| {
                        Failure::usage(format!(
                            "there is no role {role:?}; the roles are viewer, deployer and admin"
                        ))
                    })?,
                ),
                None => (arg.as_str(), self.role.ok_or_else(no_role_error)?),
            };
            names::check("project", name).map_err(Failure::usage)?;
            if projects.insert(name.to_owned(), value_name(role)).is_some() {
                return Err(Failure::usage(format!("the project {name:?} is specified twice")));
            }
        }
        Ok(Some(proto::Grant { role: String::new(), projects }))
    }

    /// Warns if `--role` has no effect because every `--project` names its own role. This is only a warning,
    /// because released versions accept that combination.
    pub(super) fn warn_about_unused_role(&self, screen: &mut Screen) {
        let all_have_roles = !self.projects.is_empty() && self.projects.iter().all(|arg| arg.contains('='));
        if let Some(role) = self.role.filter(|_| all_have_roles) {
            screen.warn(&format!(
                "--role {} has no effect, because each --project has its own role; there is no access to other projects",
                value_name(role)
            ));
        }
    }

    /// Returns the grant, or an error if neither flag was given.
    pub(super) fn to_grant(&self) -> Result<proto::Grant, Failure> {
        self.to_optional_grant()?.ok_or_else(|| {
            Failure::usage("no role specified")
                .help("pass --role viewer, --role deployer or --role admin; add --project NAME to limit the role to one project")
        })
    }
}

/// Formats a grant, such as `admin` or `deployer in my-app, viewer in shop`.
pub(super) fn describe_roles(role: &str, projects: &BTreeMap<String, String>) -> String {
    escape(&access::format_grant(role, projects))
}

pub(super) fn describe(grant: Option<&proto::Grant>) -> String {
    escape(&responses::grant(grant))
}

/// Returns the `role` and `projects` fields for `--json`. Either `role` is null or `projects` is empty.
pub(super) fn to_json(grant: Option<&proto::Grant>) -> (Value, Value) {
    let grant = grant.cloned().unwrap_or_default();
    (crate::json::text_or_null(&grant.role), json!(grant.projects))
}

#[cfg(test)]
mod tests {
    use super::{GrantArgs, Role, describe_roles};

    fn grant_args(role: Option<Role>, projects: &[&str]) -> GrantArgs {
        GrantArgs { role, projects: projects.iter().map(|p| (*p).to_owned()).collect() }
    }

    #[test]
    fn parses_cluster_and_project_grants() {
        let render = |args: GrantArgs| {
            args.to_grant().map(|g| describe_roles(&g.role, &g.projects)).map_err(|e| e.message)
        };
        assert_eq!(render(grant_args(Some(Role::Admin), &[])).as_deref(), Ok("admin"));
        assert_eq!(
            render(grant_args(Some(Role::Deployer), &["shop", "blog=viewer"])).as_deref(),
            Ok("viewer in blog, deployer in shop")
        );
        assert_eq!(render(grant_args(None, &["blog=viewer"])).as_deref(), Ok("viewer in blog"));
        for (args, expected) in [
            (grant_args(None, &[]), "no role specified"),
            (grant_args(None, &["shop"]), "no role specified"),
            (grant_args(None, &["shop=king"]), "there is no role \"king\""),
            (
                grant_args(Some(Role::Viewer), &["shop", "shop=admin"]),
                "the project \"shop\" is specified twice",
            ),
            (grant_args(Some(Role::Viewer), &["My App"]), "project"),
        ] {
            let message = render(args).unwrap_err();
            assert!(message.contains(expected), "{message}");
        }
    }
}
