//! Container configuration: variables, privileges, limits and ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use temps_agent::runtime::Runtime;
use temps_core::model::DEFAULT_PORT;

use crate::common::awkward_values;
use crate::support::{EXPOSED_PORT, I7, log_text, set_variable, wait_for_exit, with_engine};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn passes_variables_byte_for_byte() {
    with_engine(|fixture| async move {
        let runtime = fixture.runtime();
        let mut job = fixture.job(I7, "/app dump");
        let values = awkward_values();
        for (n, value) in values.iter().enumerate() {
            set_variable(&mut job, &format!("V{n}"), value);
        }
        set_variable(&mut job, "PORT", "1");
        set_variable(&mut job, "TEMPS_NODE", "n9");
        runtime.start(&job).await.expect("started");
        let exit = wait_for_exit(&runtime, I7).await;
        assert_eq!(exit.code, Some(0), "{exit:?}");

        let lines = log_text(&runtime, I7).await;
        let mut env: BTreeMap<&str, Vec<u8>> = lines
            .iter()
            .filter_map(|line| line.split_once(' '))
            .map(|(name, value)| (name, hex::decode(value).expect("valid hex")))
            .collect();
        for (n, value) in values.iter().enumerate() {
            let actual_value = env.remove(format!("V{n}").as_str()).expect("the variable is set");
            assert!(actual_value == value.as_bytes(), "value {n}: {} bytes", actual_value.len());
        }
        for (name, value) in [
            ("PORT", "3000"),
            ("TEMPS_PROJECT", "shop"),
            ("TEMPS_ENVIRONMENT", "production"),
            ("TEMPS_RELEASE", "r3"),
            ("TEMPS_INSTANCE", "i7"),
            ("TEMPS_NODE", "n1"),
        ] {
            assert_eq!(env.remove(name).as_deref(), Some(value.as_bytes()), "{name}");
        }
        let record = std::fs::read_to_string(fixture.data_dir().join("containers/i7/instance.json"))
            .expect("a record");
        assert!(!record.contains("CANARY"), "variable values must not be written to disk");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn container_runs_with_restricted_privileges_and_limits() {
    with_engine(|fixture| async move {
        let runtime = fixture.runtime();
        let mut job = fixture.job(I7, "");
        job.task.process.memory = Some(64 * 1024 * 1024);
        job.task.process.cpus = Some(250);
        job.task.process.stop_signal = Some("SIGUSR1".to_owned());
        job.task.volumes.insert("files".to_owned(), "/data".to_owned());
        runtime.start(&job).await.expect("started");

        let details = fixture.inspect(I7).await;
        let host_config = details.host_config.expect("a host configuration");
        assert_eq!(host_config.privileged, Some(false));
        assert_eq!(host_config.init, Some(true));
        assert_eq!(host_config.cap_drop, Some(vec!["ALL".to_owned()]));
        // Docker's default capabilities, minus AUDIT_WRITE, MKNOD and NET_RAW.
        let expected_caps =
            "CHOWN DAC_OVERRIDE FOWNER FSETID KILL NET_BIND_SERVICE SETFCAP SETGID SETPCAP SETUID SYS_CHROOT";
        assert_eq!(host_config.cap_add.unwrap_or_default().join(" "), expected_caps);
        assert_eq!(host_config.security_opt, Some(vec!["no-new-privileges".to_owned()]));
        for (namespace, mode) in [
            ("network", host_config.network_mode.as_deref()),
            ("ipc", host_config.ipc_mode.as_deref()),
            ("pid", host_config.pid_mode.as_deref()),
            ("uts", host_config.uts_mode.as_deref()),
            ("user", host_config.userns_mode.as_deref()),
        ] {
            let mode = mode.unwrap_or_default();
            assert!(mode != "host" && !mode.starts_with("container:"), "{namespace}: {mode}");
        }
        assert_eq!(host_config.binds.unwrap_or_default(), Vec::<String>::new());
        assert_eq!(host_config.devices.unwrap_or_default().len(), 0);
        assert_eq!(host_config.port_bindings.unwrap_or_default().len(), 0);
        assert_eq!(host_config.memory, Some(64 * 1024 * 1024));
        assert_eq!(host_config.memory_swap, Some(64 * 1024 * 1024));
        assert_eq!(host_config.nano_cpus, Some(250_000_000));
        assert!(host_config.pids_limit.is_some_and(|limit| limit > 0));
        let restart_policy = host_config.restart_policy.and_then(|p| p.name).expect("a policy");
        assert_eq!(restart_policy.to_string(), "no");
        let log_config = host_config.log_config.expect("a log configuration");
        assert_eq!(log_config.typ.as_deref(), Some("json-file"));
        let options = log_config.config.expect("options");
        assert_eq!((options["max-size"].as_str(), options["max-file"].as_str()), ("10m", "3"));

        let volume_name = format!("temps-{}-shop.production.files.e1", fixture.cluster);
        let mounts = details.mounts.unwrap_or_default();
        let mount_points: Vec<_> = mounts.iter().map(|m| (m.name.clone(), m.destination.clone())).collect();
        assert_eq!(mount_points, [(Some(volume_name.clone()), Some("/data".to_owned()))]);
        let config = details.config.expect("a configuration");
        assert_eq!(config.stop_signal.as_deref(), Some("SIGUSR1"));
        let labels = config.labels.expect("labels");
        for (label, value) in [
            ("cluster", fixture.cluster.as_str()),
            ("node", "n1"),
            ("project", "shop"),
            ("environment", "production"),
            ("release", "r3"),
            ("instance", "i7"),
            ("process", "web"),
            ("digest", &"ab".repeat(32)),
        ] {
            assert_eq!(labels.get(&format!("dev.temps.{label}")).map(String::as_str), Some(value), "{label}");
        }
        // Check that the restrictions also apply to the running process.
        let pid = details.state.and_then(|s| s.pid).expect("a process");
        let status =
            std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs on this machine");
        for line in ["CapBnd:\t00000000800405fb", "NoNewPrivs:\t1"] {
            assert!(status.contains(line), "{line}: {status}");
        }

        runtime.stop(I7, std::time::Duration::ZERO).await.expect("stopped");
        runtime.remove(I7).await.expect("removed");
        let volume = fixture.docker.inspect_volume(&volume_name).await.expect("the volume is kept");
        assert_eq!(volume.labels.get("dev.temps.project").map(String::as_str), Some("shop"));
        let network = fixture
            .docker
            .inspect_network(&format!("temps-{}-n1-shop.production", fixture.cluster), None)
            .await;
        assert!(network.is_err(), "the network is removed with the last container");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn uses_configured_or_exposed_port() {
    with_engine(|fixture| async move {
        let runtime = fixture.runtime();
        for (configured_port, expected_port) in [(Some(9000), 9000), (None, EXPOSED_PORT)] {
            let mut job = fixture.job(I7, "/app serve");
            job.task.process.port = configured_port;
            let run_info = runtime.start(&job).await.expect("started");
            let address = run_info.endpoint.expect("an address").address;
            assert!(address.ends_with(&format!(":{expected_port}")), "{address}");
            let response = crate::support::wait_until("a response", || http_get(&address)).await;
            assert!(response.ends_with("i7"), "{response}");
            runtime.stop(I7, std::time::Duration::ZERO).await.expect("stopped");
            runtime.remove(I7).await.expect("removed");
        }
        // The runtime reports a listener that is bound only to the loopback address.
        let mut job = fixture.job(I7, "/app serve");
        set_variable(&mut job, "HOST", "127.0.0.1");
        runtime.start(&job).await.expect("started");
        let loopback_listeners = BTreeSet::from([SocketAddr::from(([127, 0, 0, 1], EXPOSED_PORT))]);
        crate::support::wait_until("the application listens", || async {
            let listeners = runtime.listen_addresses(I7).await;
            if listeners == loopback_listeners { Ok(()) } else { Err(listeners) }
        })
        .await;
        runtime.stop(I7, std::time::Duration::ZERO).await.expect("stopped");
        runtime.remove(I7).await.expect("removed");

        let mut job = fixture.job(I7, "/app wait");
        job.task.process.http = false;
        let run_info = runtime.start(&job).await.expect("started");
        // Other containers reach a non-HTTP instance by name, on the port that its image exposes.
        let address = run_info.endpoint.expect("an address").address;
        assert!(address.ends_with(&format!(":{EXPOSED_PORT}")), "{address}");
        assert_ne!(DEFAULT_PORT, EXPOSED_PORT);
    })
    .await;
}

async fn http_get(address: &str) -> Result<String, String> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let request = async {
        let mut stream = tokio::net::TcpStream::connect(address).await?;
        stream.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok::<_, std::io::Error>(response)
    };
    request.await.map_err(|error| error.to_string())
}
