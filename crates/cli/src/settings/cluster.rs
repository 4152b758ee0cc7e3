//! Selects the cluster: its context, endpoints and token.
//!
//! A token pins its cluster's certificate authority, so the endpoints of one cluster and the token of another
//! never make a connection.

use super::{Credentials, DEFAULT_CONTEXT, Origin, Setting, Settings};
use crate::exit::{Code, Failure};
use crate::screen::escape;

impl Settings {
    pub(crate) fn context(&self) -> Setting<String> {
        if let Some(name) = &self.globals.context {
            return Setting::new(name.clone(), Origin::Flag("--context"));
        }
        if let Some(name) = self.env_vars.get("TEMPS_CONTEXT") {
            return Setting::new(name, Origin::Variable("TEMPS_CONTEXT"));
        }
        match &self.user_file.context {
            Some(name) => Setting::new(name.clone(), Origin::File(self.paths.config.clone())),
            None => Setting::new(DEFAULT_CONTEXT.to_owned(), Origin::Default),
        }
    }

    /// Returns the endpoints in the order to try them. The list is empty if the user is not logged in.
    pub(crate) fn endpoints(&self) -> Setting<Vec<String>> {
        if !self.globals.endpoints.is_empty() {
            return Setting::new(self.globals.endpoints.clone(), Origin::Flag("--endpoint"));
        }
        if let Some(list) = self.env_vars.get("TEMPS_ENDPOINTS").filter(|_| self.globals.context.is_none()) {
            let endpoints = list.split(',').map(str::trim).filter(|e| !e.is_empty()).map(str::to_owned);
            return Setting::new(endpoints.collect(), Origin::Variable("TEMPS_ENDPOINTS"));
        }
        match self.user_file.contexts.get(&self.context().value) {
            Some(context) => {
                let endpoints = self.node_cache.merge(&self.context().value, &context.endpoints);
                Setting::new(endpoints, Origin::File(self.paths.config.clone()))
            }
            None => Setting::new(Vec::new(), Origin::Default),
        }
    }

    /// Returns the API token, or `None` if the user is not logged in.
    pub(crate) fn token(&self) -> Result<Option<Setting<String>>, Failure> {
        let exported = self
            .env_vars
            .get("TEMPS_TOKEN")
            .map(|token| Setting::new(token, Origin::Variable("TEMPS_TOKEN")));
        if exported.is_some() && self.globals.context.is_none() {
            return Ok(exported);
        }
        let saved = Credentials::load(&self.paths.credentials)?.tokens.remove(&self.context().value);
        Ok(saved.map(|token| Setting::new(token, Origin::File(self.paths.credentials.clone()))).or(exported))
    }

    /// Returns whether the variables select a cluster by themselves, so that the current context has no effect.
    pub(crate) fn has_exported_cluster(&self) -> bool {
        ["TEMPS_ENDPOINTS", "TEMPS_TOKEN"].iter().all(|name| self.env_vars.get(name).is_some())
    }

    /// Fails if the user has named a context that does not exist, or one that the variables would override.
    pub(crate) fn check_cluster(&self) -> Result<(), Failure> {
        let Setting { value: name, origin } = self.context();
        if matches!(origin, Origin::Flag(_) | Origin::Variable(_)) {
            self.require_context(&name)?;
        }
        if matches!(origin, Origin::Variable(_)) && self.has_exported_cluster() {
            let reason =
                "TEMPS_CONTEXT selects one cluster, and TEMPS_ENDPOINTS with TEMPS_TOKEN may select another";
            return Err(Failure::usage(reason).help("unset one of them, or pass --context"));
        }
        Ok(())
    }

    pub(crate) fn require_context(&self, name: &str) -> Result<(), Failure> {
        if self.user_file.contexts.contains_key(name) {
            return Ok(());
        }
        let names: Vec<&str> = self.user_file.contexts.keys().map(String::as_str).collect();
        let help = match names.is_empty() {
            true => "no contexts yet; run `temps login`".to_owned(),
            false => format!("known: {}", escape(&names.join(", "))),
        };
        Err(Failure::usage(format!("there is no context \"{}\"", escape(name))).help(help))
    }

    /// Names the selected cluster: by its context, unless the endpoints come from elsewhere.
    pub(crate) fn cluster_name(&self) -> String {
        match self.endpoints() {
            Setting { origin: Origin::File(_) | Origin::Default, .. } => {
                format!("context {}", escape(&self.context().value))
            }
            Setting { value, .. } => {
                format!("cluster at {}", escape(value.first().map_or("", String::as_str)))
            }
        }
    }

    /// Returns whether the user has another cluster that they could take for the selected one.
    pub(crate) fn has_several_clusters(&self) -> bool {
        self.user_file.contexts.len() + usize::from(self.has_exported_cluster()) > 1
    }

    pub(crate) fn not_logged_in_error(&self) -> Failure {
        Failure::new(
            Code::Forbidden,
            format!("not logged in (context \"{}\")", escape(&self.context().value)),
        )
        .help("run `temps login ENDPOINT --token-stdin` or the command on the dashboard's Account page, or set TEMPS_ENDPOINTS and TEMPS_TOKEN")
    }
}
