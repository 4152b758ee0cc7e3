//! Tests the privileges, ports and environment variables of containers.

use std::fs;

use serde_json::Value;
use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::Result;
use temps_tests::{check, check_eq, wait};

/// Containers have no access to the host, according to both the engine's configuration and the kernel. The
/// instances on a node and its edge can all listen on the same port.
#[test]
#[ignore = "needs Docker"]
fn containers_have_no_host_access() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let app = App::named("cage", "v1")?
            .set("processes.web.instances", 4)?
            .set("processes.web.memory", "96M")?
            .set("processes.web.cpus", 0.5)?;
        cluster.deploy_ok(&app)?;
        let containers = cluster.containers_of("cage")?;
        check_eq!(containers.len(), 4, "number of containers");
        for entry in &containers {
            let engine = cluster.engine(entry.node)?;
            let details = engine.inspect(&entry.container.id)?;
            let host_config =
                |name: &str| details.pointer(&format!("/HostConfig/{name}")).cloned().unwrap_or_default();
            let is_empty = |value: &Value| match value {
                Value::Null => true,
                Value::String(text) => text.is_empty(),
                Value::Array(items) => items.is_empty(),
                Value::Object(items) => items.is_empty(),
                Value::Bool(_) | Value::Number(_) => false,
            };
            let capabilities = host_config("CapAdd").to_string();
            for capability in ["SYS_", "NET_ADMIN", "NET_RAW", "MKNOD", "DAC_READ_SEARCH", "BPF", "PERFMON"] {
                let is_granted = capabilities.replace("SYS_CHROOT", "").contains(capability);
                check!(!is_granted, "CapAdd is {capabilities}");
            }
            for name in ["Devices", "DeviceRequests", "PortBindings", "Binds", "UsernsMode", "UTSMode"] {
                check!(is_empty(&host_config(name)), "{name} is {}", host_config(name));
            }
            for (name, expected) in [
                ("Privileged", Value::from(false)),
                ("PublishAllPorts", Value::from(false)),
                ("CapDrop", Value::from(vec!["ALL"])),
                ("Init", Value::from(true)),
                ("Memory", Value::from(96 << 20)),
                ("NanoCpus", Value::from(500_000_000)),
            ] {
                check_eq!(host_config(name), expected, "{name}");
            }
            for name in ["NetworkMode", "PidMode", "IpcMode"] {
                check!(
                    !host_config(name).as_str().unwrap_or_default().contains("host"),
                    "{name} is {}",
                    host_config(name)
                );
            }
            check!(
                host_config("SecurityOpt").to_string().contains("no-new-privileges"),
                "{}",
                host_config("SecurityOpt")
            );
            let restart_policy = host_config("RestartPolicy")
                .get("Name")
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned();
            check!(
                matches!(restart_policy.as_str(), "" | "no"),
                "the container has a restart policy: {restart_policy}"
            );

            let pid = engine.find_process(&entry.container.id, "hello")?;
            let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
            let status_field = |name: &str| {
                status.lines().find_map(|status_field| status_field.strip_prefix(name)).map(str::trim)
            };
            check_eq!(status_field("CapEff:"), Some("00000000800405fb"), "effective capabilities");
            check_eq!(status_field("NoNewPrivs:"), Some("1"), "the no_new_privs flag");
            for namespace in ["pid", "net", "mnt", "ipc", "uts"] {
                let namespace_of = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/{namespace}"));
                check!(
                    namespace_of(&pid.to_string())? != namespace_of("self")?,
                    "the container shares the host's {namespace} namespace"
                );
            }
        }
        for target in cluster.edges() {
            check_eq!(
                http_client::get(target.address, "cage.localhost", "/")?.version(),
                "v1",
                "{}",
                target.name
            );
        }
        Ok(())
    })
}

/// Settings that would give a container more privileges are refused before anything is uploaded.
#[test]
#[ignore = "needs Docker"]
fn refuses_settings_that_grant_host_access() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let settings: [(&str, toml::Value); 7] = [
            ("processes.web.privileged", true.into()),
            ("processes.web.network", "host".into()),
            ("processes.web.pid", "host".into()),
            ("processes.web.devices", vec!["/dev/kmsg"].into()),
            ("processes.web.publish", vec!["8080:8080"].into()),
            ("volumes./etc", "/host".into()),
            ("volumes.data", "../var/run".into()),
        ];
        for (i, (path, value)) in settings.into_iter().enumerate() {
            let app = App::named("greedy", &format!("v{i}"))?.set(path, value)?;
            let dir = cluster.write_app(&app)?;
            let output = cluster.cli().run(&["deploy", "-p", "greedy", &dir, "-y"])?;
            check_eq!(output.code, 2, "{path}: {output:#?}");
            let key = path.rsplit('.').next().unwrap_or(path).trim_start_matches('/');
            check!(output.stderr.contains(key), "the error does not mention {path}: {}", output.stderr);
        }
        check_eq!(cluster.containers_of("greedy")?.len(), 0, "containers of refused deployments");
        Ok(())
    })
}

/// The port in `temps.toml` is passed to the application and health-checked. If nothing listens on that port,
/// the failure reason mentions it.
#[test]
#[ignore = "needs Docker"]
fn failure_reason_names_wrong_port() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let app = |version: &str| {
            App::named("ported", version)?.set("processes.web.port", 9_123)?.set("processes.web.instances", 1)
        };
        cluster.deploy_ok(&app("v1")?)?;
        let edge = cluster.nodes[0].config.edge_addr;
        let page = http_client::get(edge, "ported.localhost", "/env")?;
        let env: Value = serde_json::from_slice(&page.body)?;
        check_eq!(env.get("PORT"), Some(&Value::from("9123")), "the PORT variable");

        let wrong_port_app = app("v2")?.env("OTHER_PORT", "9124")?.set("health.start_period", "500ms")?;
        let (output, deployment) = cluster.deploy(&wrong_port_app)?;
        check_eq!(output.code, 3, "exit code\n{}", deployment.timeline());
        let reason = &deployment.reason;
        check!(reason.contains("refused") && reason.contains("9123"), "unexpected failure reason: {reason}");
        check!(reason.contains("listens on port 9124"), "the reason omits the actual port: {reason}");
        check_eq!(http_client::get(edge, "ported.localhost", "/")?.version(), "v1", "after the rollback");
        Ok(())
    })
}

/// Variable values are preserved byte for byte across server and engine restarts, and in containers that
/// replace removed ones.
#[test]
#[ignore = "needs Docker"]
fn variables_survive_restarts_and_manual_removal() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let long_value: String = "0123456789abcdef".repeat(4096);
        let values = [
            ("QUOTES", "a\"b'c $HOME ${X} `date`"),
            ("PEM", "-----BEGIN KEY-----\nMIIB/+a=\n-----END KEY-----\n"),
            ("SPACES", "  a=b=c #x \t "),
            ("CRLF", "one\r\ntwo\r\n"),
            ("EMPTY", ""),
            ("LONG", &long_value),
        ];
        let app =
            values.iter().try_fold(App::named("told", "v1")?, |app, (name, value)| app.env(name, value))?;
        let assignments: Vec<String> =
            values.iter().map(|(name, value)| format!("TYPED_{name}={value}")).collect();
        cluster.deploy_ok(&App::named("told", "v0")?)?;
        let mut command = vec!["env", "set", "-p", "told"];
        command.extend(assignments.iter().map(String::as_str));
        cluster.cli().text(&command)?;
        cluster.deploy_ok(&app)?;

        for node in &mut cluster.nodes {
            node.kill()?;
            let engine = &mut node.machine_mut()?.engine;
            engine.stop()?;
            engine.start()?;
        }
        cluster.heal()?;
        for entry in cluster.containers_of("told")? {
            cluster.engine(entry.node)?.remove(&entry.container.id)?;
        }
        wait::until("all containers to be replaced", DEPLOY_TIMEOUT, || {
            cluster.containers_of("told").is_ok_and(|containers| {
                containers.iter().filter(|entry| entry.container.is_running()).count() == 3
            })
        })?;
        cluster.await_settled("told", 3, "v1")?;
        for target in cluster.edges() {
            let page = http_client::get(target.address, "told.localhost", "/env")?;
            let env: Value = serde_json::from_slice(&page.body)?;
            for (name, value) in values {
                check_eq!(
                    env.get(name),
                    Some(&Value::from(value)),
                    "{name} from temps.toml, through {}",
                    target.name
                );
                let cli_value = env.get(format!("TYPED_{name}"));
                check_eq!(
                    cli_value,
                    Some(&Value::from(value)),
                    "{name} from the command line, through {}",
                    target.name
                );
            }
        }
        Ok(())
    })
}
