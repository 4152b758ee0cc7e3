//! Formats an application's unmet requirements ("needs") for `temps init` and `temps deploy`.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use temps_core::model::DatabaseEngine;
use temps_project::needs::{KeyFormat, Need, Remedy};
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{ListSecretsRequest, ListVariablesRequest};

use crate::connection::or_empty;
use crate::screen::escape;

/// Warns that applying the suggested fixes can harm an application that is already in use.
pub const CAUTION: &str =
    "a new database or volume starts empty, and a new key can end sessions or make encrypted data unreadable";

/// Returns a one-line warning about unmet requirements, to be stored with a connected repository. The warning
/// lists only their names, because the details can quote a command that contains a password.
pub(crate) fn to_warning(needs: &[Need]) -> Option<String> {
    let names = Vec::from_iter(needs.iter().map(|need| need.name.as_str())).join(", ");
    (!needs.is_empty()).then(|| format!("Unmet needs, which `temps deploy --dry-run` explains: {names}"))
}

/// The project and environment whose requirements are shown.
#[derive(Clone, Copy, Debug)]
pub struct Application<'a> {
    pub project: &'a str,
    pub environment: &'a str,
}

impl Application<'_> {
    /// Returns the names of the variables and secrets that are set in the cluster.
    pub async fn variable_names(self, client: &Client) -> Result<BTreeSet<String>, ClientError> {
        Ok(self.names_by_kind(client).await?.into_iter().flatten().collect())
    }

    /// Returns the names of the plain variables, and those of the secrets.
    pub async fn names_by_kind(self, client: &Client) -> Result<[BTreeSet<String>; 2], ClientError> {
        let (project, environment) = (self.project.to_owned(), self.environment.to_owned());
        let secrets = ListSecretsRequest { project: project.clone(), environment: environment.clone() };
        let variables = ListVariablesRequest { project, environment, values: false };
        let (variables, secrets) = or_empty(tokio::try_join!(
            client.send(&variables, Api::list_variables),
            client.send(&secrets, Api::list_secrets)
        ))?;
        let secrets = secrets.secrets.into_iter().map(|secret| secret.name);
        Ok([variables.variables.into_keys().collect(), secrets.collect()])
    }

    pub fn database_name(self, engine: DatabaseEngine) -> String {
        let suffix = match engine {
            DatabaseEngine::Postgres => "db",
            DatabaseEngine::Valkey => "redis",
        };
        match self.environment {
            "production" => format!("{}-{suffix}", self.project),
            environment => format!("{}-{environment}-{suffix}", self.project),
        }
    }

    /// Formats each requirement with its evidence, followed by the steps that satisfy it.
    pub fn describe(self, needs: &[Need]) -> String {
        let mut lines = Vec::new();
        for need in needs {
            lines.push(escape(&format!("  {}: {} ({})", need.name, need.summary, need.evidence)));
            lines.extend(need.remedies.iter().map(|remedy| escape(&format!("      {}", self.step(remedy)))));
        }
        lines.join("\n")
    }

    pub fn to_json(self, needs: &[Need]) -> Value {
        let to_json = |need: &Need| {
            let steps: Vec<_> = need.remedies.iter().map(|remedy| self.step(remedy)).collect();
            json!({ "name": need.name, "summary": need.summary, "evidence": need.evidence, "steps": steps })
        };
        needs.iter().map(to_json).collect()
    }

    /// Formats a remedy as a line for `temps.toml`, a command to run, or advice.
    fn step(self, remedy: &Remedy) -> String {
        let target = match self.environment {
            "production" => self.project.to_owned(),
            environment => format!("{} -e {environment}", self.project),
        };
        match remedy {
            Remedy::Setting(setting) => format!("[{}] {}", setting.section, setting.line()),
            Remedy::Database { engine, variable, extensions } => {
                let mut command =
                    format!("temps databases create {} --for {target}", self.database_name(*engine));
                match engine {
                    DatabaseEngine::Valkey => command.push_str(" --engine valkey"),
                    DatabaseEngine::Postgres if variable != "DATABASE_URL" => {
                        command.extend([" --variable ", variable])
                    }
                    DatabaseEngine::Postgres => {}
                }
                command.extend(extensions.iter().flat_map(|name| [" --extension ", name]));
                command
            }
            Remedy::RandomKey { variable, format } => {
                let source = match format {
                    KeyFormat::Hex => "openssl rand -hex 32",
                    KeyFormat::ShortHex => "openssl rand -hex 16",
                    KeyFormat::Base64 => "openssl rand -base64 32",
                    KeyFormat::Fernet => "openssl rand -base64 32 | tr +/ -_",
                    KeyFormat::Laravel => "echo base64:$(openssl rand -base64 32)",
                };
                format!("{source} | temps secrets set {variable} -p {target}")
            }
            Remedy::Value { variable } => format!("temps secrets set {variable} -p {target}"),
            Remedy::Advice(advice) => advice.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Need, Remedy, to_warning};

    #[test]
    fn stored_needs_take_one_line_and_quote_nothing() {
        let text = || "PGPASSWORD=hunter2 psql".to_owned();
        let need = |name: &str| Need {
            name: name.to_owned(),
            summary: text(),
            evidence: text(),
            remedies: vec![Remedy::Advice(text())],
        };
        let line = to_warning(&["database", "migrations"].map(need)).unwrap();
        assert!(line.ends_with(": database, migrations") && !line.contains("hunter2"), "{line}");
        assert_eq!(to_warning(&[]), None);
    }
}
