//! Tests for container and build settings.

use temps_core::model::{Order, Placement, ProcessSpec, ReleaseCommand};

use super::{WEB_SECTION, assert_error_line, parse_error, parse_ok};
use crate::file::{BuildRules, Builder, FileView, Language, ProjectFile};

const CONTAINER_CONFIG: &str = r#"
[build]
dockerfile = "./deploy//Dockerfile"
timeout = "45m"
[processes.web]
port = 3000
memory = "512M"
cpus = 0.5
drain_timeout = "1m"
[processes.worker]
command = "./worker"
drain_timeout = "10m"
order = "stop_first"
check = "./worker --ping"
stop_signal = "quit"
[processes.clock]
command = "./clock"
exclusive = true
[release]
command = "./migrate up"
[volumes]
data = "/var/lib/app/"
[placement]
spread = "zone"
require = { disk = "ssd", "gpu.model" = "h100" }
[environments.staging.processes.web]
memory = "256M"
cpus = 0.25
[environments.staging.placement]
require = {}
"#;

#[test]
fn parses_container_settings() {
    let file = parse_ok(CONTAINER_CONFIG, "production");
    let expected_build = BuildRules {
        options: Default::default(),
        dockerfile: Some("deploy/Dockerfile".to_owned()),
        timeout: 45 * 60_000,
        ..BuildRules::default()
    };
    assert_eq!(file.build, expected_build);
    let spec = &file.spec;
    let expected_web = ProcessSpec {
        http: true,
        instances: 1,
        port: Some(3_000),
        memory: Some(512 << 20),
        cpus: Some(500),
        drain_timeout: Some(60_000),
        ..ProcessSpec::default()
    };
    assert_eq!(spec.processes["web"], expected_web);
    let expected_worker = ProcessSpec {
        command: "./worker".to_owned(),
        instances: 1,
        drain_timeout: Some(600_000),
        order: Order::StopFirst,
        check: Some("./worker --ping".to_owned()),
        stop_signal: Some("SIGQUIT".to_owned()),
        ..ProcessSpec::default()
    };
    assert_eq!(spec.processes["worker"], expected_worker);
    let clock = &spec.processes["clock"];
    assert_eq!((clock.exclusive, clock.order, clock.instances), (true, Order::StopFirst, 1));
    assert_eq!(
        spec.release,
        Some(ReleaseCommand {
            command: "./migrate up".to_owned(),
            timeout: 600_000,
            ..ReleaseCommand::default()
        })
    );
    assert_eq!(spec.volumes, [("data".to_owned(), "/var/lib/app".to_owned())].into());
    let required_labels =
        [("disk", "ssd"), ("gpu.model", "h100")].map(|(k, v)| (k.to_owned(), v.to_owned())).into();
    assert_eq!(spec.placement, Placement { topology_key: "zone".to_owned(), required_labels });

    let staging_spec = parse_ok(CONTAINER_CONFIG, "staging").spec;
    assert_eq!(
        (staging_spec.processes["web"].memory, staging_spec.processes["web"].cpus),
        (Some(256 << 20), Some(250))
    );
    assert_eq!(
        (staging_spec.placement.topology_key.as_str(), staging_spec.placement.required_labels.len()),
        ("zone", 0)
    );
}

#[test]
fn keep_entrypoint_round_trips() {
    for section in ["processes.web", "release"] {
        let file =
            parse_ok(&format!("[{section}]\ncommand = 'serve'\nkeep_entrypoint = true\n"), "production");
        assert_eq!(
            parse_ok(&toml::to_string(&FileView::new("my-app", &file)).unwrap(), "production").spec,
            file.spec
        );
    }
}

#[test]
fn defaults_to_image_command_without_processes() {
    for text in ["", "[project]\nname = \"a\"\n"] {
        let web = ProcessSpec { http: true, instances: 1, ..ProcessSpec::default() };
        assert_eq!(parse_ok(text, "production").spec.processes, [("web".to_owned(), web)].into());
    }
    assert_eq!(ProjectFile::default(), parse_ok("", "production"));
    assert_eq!(
        ProjectFile::default().check_bundle_support(),
        Err(vec![
            "process `web` has no command: add a line such as `command = \"./server\"` to [processes.web]"
                .to_owned()
        ])
    );
    assert_eq!(parse_ok(WEB_SECTION, "production").check_bundle_support(), Ok(()));
}

#[test]
fn parses_every_builder_name() {
    for (name, builder) in [
        ("dockerfile", Builder::Dockerfile),
        ("static", Builder::Detected(Language::Static)),
        ("node", Builder::Detected(Language::Node)),
        ("python", Builder::Detected(Language::Python)),
        ("go", Builder::Detected(Language::Go)),
        ("rust", Builder::Detected(Language::Rust)),
        ("ruby", Builder::Detected(Language::Ruby)),
        ("php", Builder::Detected(Language::Php)),
        ("java", Builder::Detected(Language::Java)),
        ("bundle", Builder::Bundle),
    ] {
        assert_eq!(parse_ok(&format!("[build]\nbuilder = \"{name}\"\n"), "x").build.builder, Some(builder));
    }
}

#[test]
fn rejects_host_ports_with_explanation() {
    for key in ["host_port = 8080", "ports = [\"8080:80\"]", "publish = \"8080:80\""] {
        let error_text = parse_error(&format!("{WEB_SECTION}{key}\n"));
        let name = key.split(' ').next().unwrap();
        let carets = "^".repeat(name.len());
        assert_eq!(
            error_text,
            format!(
                "temps.toml:3:1: fixed host ports are not supported: two instances run at once during a deployment, and only one could bind the port\n  |\n3 | {key}\n  | {carets}\n  = set `port` to the port that the process listens on inside its container, such as `port = 8080`; each node's edge routes requests to it. List further ports for other containers in `extra_ports`"
            )
        );
    }
}

#[test]
fn explains_invalid_container_settings() {
    assert_error_line(
        "memory = \"lots\"\n",
        "3:10: \"lots\" is not an amount of memory; use a value such as \"512M\" (units: K, M, G)",
    );
    assert_error_line(
        "memory = 512\n",
        "3:10: the amount \"512\" needs a unit; use a value such as \"512M\" (units: K, M, G)",
    );
    assert_error_line(
        "cpus = \"two\"\n",
        "3:8: \"two\" is not a number of cores; use a value such as 0.5 or 2",
    );
    assert_error_line("cpus = 0\n", "3:8: cpus must be from 0.01 to 1000");
    assert_error_line("cpus = nan\n", "3:8: \"NaN\" is not a number of cores; use a value such as 0.5 or 2");
    assert_error_line(
        "check = \"./x\"\n",
        "3:9: a process that serves HTTP uses the health check in [health]",
    );
    assert_error_line("order = \"last\"\n", "3:9: unknown order \"last\"");
    assert_error_line(
        "stop_signal = \"KILL\"\n",
        "3:15: SIGKILL cannot be caught, so the process would lose its work in progress",
    );
    assert_error_line("stop_signal = \"9\"\n", "3:15: \"9\" is not a supported stop signal");
    assert_error_line(
        "concurrency = 0\n",
        "3:15: `concurrency` must be from 1 to 100000; remove it to have no limit",
    );
    assert_error_line(
        "queue_timeout = \"1s\"\n",
        "3:17: `queue_timeout` needs `concurrency`, because requests are queued only above that limit",
    );
    assert_error_line(
        "[processes.w]\nconcurrency = 4\n",
        "4:15: `concurrency` applies to requests, and this process serves no HTTP",
    );
    assert_error_line(
        "replace_first = true\n",
        "3:17: `replace_first` is for workers, and this process serves HTTP",
    );
    assert_error_line("port = 65536\n", "3:8: port must be from 1 to 65535");
    assert_error_line("[processes.w]\ncheck = \"\"\n", "4:9: the check is empty");
    assert_error_line(
        "exclusive = true\ninstances = 2\n",
        "4:13: an exclusive process can have only one instance",
    );
    assert_error_line(
        "exclusive = true\n[environments.qa.processes.web]\ninstances = 2\n",
        "5:13: an exclusive process can have only one instance",
    );
    assert_error_line(
        "exclusive = true\norder = \"start_first\"\n",
        "4:9: an exclusive process cannot overlap with its replacement, so the old instance must stop first",
    );
    assert_error_line(
        "[processes.release]\ncommand = \"x\"\n",
        "3:12: a process cannot be called `release`: that name is reserved for the release command",
    );
    assert_error_line("[release]\ntimeout = \"1m\"\n", "3:1: [release] has no command");
    assert_error_line("[release]\ncommand = \" \"\n", "4:11: the release command is empty");
    assert_error_line(
        "[release]\ncommand = \"x\"\ntimeout = \"0s\"\n",
        "5:11: timeout must be longer than 0",
    );
    assert_error_line("[build]\nbuilder = \"perl\"\n", "4:11: unknown builder \"perl\"");
    assert_error_line("[build]\ntimeout = \"0s\"\n", "4:11: timeout must be longer than 0");
    for path in ["/Dockerfile", "../Dockerfile", "a/../../b", "", "docker/"] {
        assert_error_line(
            &format!("[build]\ndockerfile = \"{path}\"\n"),
            "4:14: `dockerfile` must be the path of a file inside the project directory",
        );
    }
    assert_error_line(
        "[build]\nbuilder = \"node\"\ndockerfile = \"D\"\n",
        "5:14: `dockerfile` has no effect with `builder = \"node\"`",
    );
    assert_error_line(
        "[volumes]\ndata = \"data\"\n",
        "4:8: a volume must be mounted at an absolute path inside the container",
    );
    assert_error_line("[volumes]\ndata = \"/\"\n", "4:8: a volume cannot be mounted at /");
    assert_error_line(
        "[volumes]\ndata = \"/proc/x\"\n",
        "4:8: /proc/x is a reserved system path in the container",
    );
    for path in ["/a/../b", "/a//b", "/a b", "/a:b", "/a,b"] {
        assert_error_line(
            &format!("[volumes]\ndata = \"{path}\"\n"),
            "4:8: a volume path must be at most 255 printable ASCII characters, with no spaces, colons or commas, and no `.` or `..` segments",
        );
    }
    assert_error_line(
        "[volumes]\na = \"/x\"\nb = \"/x/\"\n",
        "5:5: two volumes cannot both be mounted at /x",
    );
    assert_error_line(
        "[volumes]\nData = \"/x\"\n",
        "4:1: the volume name \"Data\" must be lower-case letters, digits and dashes, with no leading or trailing dash, for example \"data\"",
    );
    assert_error_line("[volumes]\ndata = 1\n", "4:8: invalid type: integer `1`, expected a string");
    assert_error_line(
        "[placement]\nspread = \"\"\n",
        "4:10: a label must be 1 to 64 printable ASCII characters without spaces",
    );
    assert_error_line(
        "[placement]\nrequire = { disk = \"s s d\" }\n",
        "4:20: a label must be 1 to 64 printable ASCII characters without spaces",
    );
}

#[test]
fn container_settings_round_trip() {
    let mut file = parse_ok(CONTAINER_CONFIG, "production");
    let rendered_toml = toml::to_string(&FileView::new("my-app", &file)).unwrap();
    file.project = Some("my-app".to_owned());
    file.sets_health_path = true;
    file.sets_overlap_drains = true;
    file.environments.clear();
    assert_eq!(parse_ok(&rendered_toml, "production"), file, "{rendered_toml}");
}

#[test]
fn required_secrets_need_valid_names_and_no_env_value() {
    let text = format!("{WEB_SECTION}\n[secrets]\nrequired = [\"DB_PASSWORD\", \"tls.key\"]\n");
    let file = parse_ok(&text, "production");
    assert_eq!(file.spec.secrets, ["DB_PASSWORD", "tls.key"].map(str::to_owned).into());
    let rendered_toml = toml::to_string(&FileView::new("shop", &file)).unwrap();
    assert_eq!(parse_ok(&rendered_toml, "production").spec.secrets, file.spec.secrets, "{rendered_toml}");
    assert!(parse_error(&format!("{text}[env]\nDB_PASSWORD = \"x\"\n")).contains("remove it from [env]"));
    assert!(
        parse_error(&format!("{WEB_SECTION}\n[secrets]\nrequired = [\"../key\"]\n"))
            .contains("name of a secret")
    );
}
