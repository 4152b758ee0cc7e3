//! One version of the application, as a `temps.toml` and as the settings of the HTTP API.

use std::net::IpAddr;

use serde_json::{Value, json};
use temps_tests::app::App;
use temps_tests::error::Result;

pub(super) const LOGIN: &str = "ann:secret";

#[derive(Clone, Debug)]
pub(super) struct Site {
    pub(super) version: &'static str,
    /// The project that its `temps.toml` names, if that is another one.
    pub(super) name: Option<&'static str>,
    pub(super) password: bool,
    pub(super) allowlist: bool,
    pub(super) volume: Option<&'static str>,
    pub(super) domain: bool,
    pub(super) worker: bool,
    /// Whether another project may link to it.
    pub(super) is_linked: bool,
    /// Whether its commit is older than all others.
    pub(super) is_late: bool,
    /// Whether its watch period outlasts the test.
    pub(super) is_watched: bool,
    /// Where the application stores its orders.
    pub(super) file: &'static str,
}

impl Site {
    pub(super) fn open(version: &'static str) -> Self {
        Self { password: false, allowlist: false, volume: None, domain: false, ..Self::protected(version) }
    }

    pub(super) fn protected(version: &'static str) -> Self {
        Self {
            version,
            name: None,
            password: true,
            allowlist: true,
            volume: Some("data"),
            domain: true,
            worker: false,
            is_linked: false,
            is_late: false,
            is_watched: false,
            file: "/data/orders",
        }
    }

    /// Returns the application. `visitor` is the only address on its allowlist.
    pub(super) fn app(&self, project: &str, visitor: IpAddr) -> Result<App> {
        let settings = [
            (true, "processes.web.command", "/hello".into()),
            (true, "processes.web.instances", 1.into()),
            (true, "env.FILE", self.file.into()),
            (true, "env.LOGIN", LOGIN.into()),
            (self.password, "routes.basic_auth", "LOGIN".into()),
            (self.allowlist, "routes.allow", vec![visitor.to_string()].into()),
            (self.domain, "routes.domains", vec![format!("{project}.test")].into()),
            (self.worker, "processes.worker.command", "/hello".into()),
            (self.is_linked, "network.allow", vec!["shop"].into()),
            (self.is_watched, "rollback.watch", toml::Value::from("30m")),
        ];
        let mut app = App::named(self.name.unwrap_or(project), self.version)?;
        for (_, key, value) in settings.into_iter().filter(|(is_set, ..)| *is_set) {
            app = app.set(key, value)?;
        }
        self.volume.into_iter().try_fold(app, |app, name| app.set(&format!("volumes.{name}"), "/data"))
    }

    /// Returns the same settings for the HTTP API.
    pub(super) fn settings(&self, project: &str, visitor: IpAddr) -> Value {
        let list = |is_set: bool, item: String| Vec::from_iter(is_set.then_some(item));
        json!({
            "processes": { "web": { "command": "/hello", "http": true, "instances": 1 } },
            "health": {
                "path": "/up", "interval": 200, "timeout": 5_000, "healthy_threshold": 2, "unhealthy_threshold": 3,
                "start_period": 3_000, "expect": 200,
            },
            "deploy": {
                "strategy": "rolling", "max_surge": 1, "max_unavailable": 0, "drain_timeout": 10_000,
                "stop_grace": 2_000, "deadline": 100_000,
            },
            "rollback": {
                "watch": 300, "crash_limit": 3, "keep": 5, "error_rate_factor": 10, "error_rate_floor": 50_000,
                "latency_floor": 1_000, "min_requests": 20, "warm": false,
            },
            "routes": {
                "path_prefix": "/",
                "domains": list(self.domain, format!("{project}.test")),
                "options": {
                    "redirect_from": [], "strip_prefix": false, "affinity": false,
                    "allow": list(self.allowlist, visitor.to_string()),
                    "basic_auth": self.password.then_some("LOGIN"),
                },
            },
            "variables": { "VERSION": self.version, "FILE": self.file, "LOGIN": LOGIN },
            "volumes": Value::from_iter(self.volume.map(|name| (name, "/data"))),
            "network": { "allow": list(self.is_linked, "shop".to_owned()) },
        })
    }
}
