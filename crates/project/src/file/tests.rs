use temps_core::model::{Https, Redacted, RouteOptions, Spec};

use super::{EXAMPLE, FileError, FileView, ProjectFile, config_path, load, parse, problem};

mod assets;
mod containers;
mod derived;

const WEB_SECTION: &str = "[processes.web]\ncommand = \"./server\"\n";

fn parse_ok(text: &str, environment: &str) -> ProjectFile {
    parse(text, environment)
        .unwrap_or_else(|problems| panic!("{}", problem::render("temps.toml", text, &problems)))
}

fn parse_error(text: &str) -> String {
    let problems = parse(text, "production").expect_err(text);
    problem::render("temps.toml", text, &problems)
}

#[test]
fn applies_defaults() {
    let file = parse_ok(WEB_SECTION, "production");
    let web = &file.spec.processes["web"];
    assert_eq!((web.command.as_str(), web.http, web.instances), ("./server", true, 1));
    let expected = Spec { processes: file.spec.processes.clone(), ..Spec::default() };
    assert_eq!(file, ProjectFile { spec: expected, ..ProjectFile::default() });
    assert_eq!(parse_ok(EXAMPLE, "production").project.as_deref(), Some("my-app"));
}

#[test]
fn parses_all_settings() {
    let text = r#"
[project]
name = "my-app"
[processes.web]
command = "./server --port $PORT"
port = 3000
instances = 3
[processes.worker]
command = "./worker"
[health]
path = "/up?deep=1"
interval = "500ms"
timeout = "1s"
healthy_threshold = 1
unhealthy_threshold = 5
start_period = "0s"
expect = "204"
host = "Example.com"
[deploy]
strategy = "rolling"
max_surge = 2
max_unavailable = 1
drain_timeout = "1m30s"
stop_grace = "5s"
deadline = "2m"
[rollback]
watch = "0s"
crash_limit = 1
keep = 9
[routes]
domains = ["App.Example.com.", "bücher.example"]
path_prefix = "/api/"
https = "optional"
hsts = 2592000
[env]
LOG_LEVEL = "in\"fo $HOME\n"
[environments.staging.processes.web]
instances = 1
[environments.staging.routes]
domains = ["staging.example.com"]
[environments.staging.env]
LOG_LEVEL = "debug"
EXTRA = ""
"#;
    let file = parse_ok(text, "production");
    let spec = &file.spec;
    assert_eq!(file.project.as_deref(), Some("my-app"));
    assert_eq!((spec.processes["web"].http, spec.processes["web"].instances), (true, 3));
    assert_eq!((spec.processes["worker"].http, spec.processes["worker"].instances), (false, 1));
    assert_eq!(spec.health.path, "/up?deep=1");
    assert_eq!((spec.health.interval, spec.health.timeout, spec.health.start_period), (500, 1_000, 0));
    assert_eq!((spec.health.healthy_threshold, spec.health.unhealthy_threshold), (1, 5));
    assert_eq!((spec.health.expect, spec.health.host.as_deref()), (204, Some("example.com")));
    assert_eq!((spec.deploy.max_surge, spec.deploy.max_unavailable), (2, 1));
    assert_eq!(
        (spec.deploy.drain_timeout, spec.deploy.stop_grace, spec.deploy.deadline),
        (90_000, 5_000, 120_000)
    );
    assert_eq!((spec.rollback.watch, spec.rollback.crash_limit, spec.rollback.keep), (0, 1, 9));
    assert_eq!(spec.routes.domains, ["app.example.com", "xn--bcher-kva.example"]);
    assert_eq!(spec.routes.path_prefix, "/api");
    assert_eq!((spec.routes.https, spec.routes.hsts), (Https::Optional, Some(2_592_000)));
    assert_eq!(spec.variables["LOG_LEVEL"], Redacted("in\"fo $HOME\n".to_owned()));

    let staging_spec = parse_ok(text, "staging").spec;
    assert_eq!((staging_spec.processes["web"].instances, staging_spec.processes["worker"].instances), (1, 1));
    assert_eq!(
        (staging_spec.routes.domains, staging_spec.routes.path_prefix),
        (vec!["staging.example.com".to_owned()], "/api".to_owned())
    );
    assert_eq!(staging_spec.variables["LOG_LEVEL"].0, "debug");
    assert_eq!(staging_spec.variables["EXTRA"].0, "");
}

#[test]
fn view_round_trips_with_values_redacted() {
    let routes = "domains = [\"a.test\", \"*.A.test\"]\nhsts = 3600\nredirect_from = [\"WWW.a.test.\"]\npath_prefix = \"/api\"\n\
        strip_prefix = true\nallow = [\"10.0.0.0/8\"]\nbasic_auth = \"LOGIN\"\naffinity = true\ncompress = true\n\
        pass_authorization = true\nallow_preflight = true\nrewrite_redirects = false\n";
    let text = format!(
        "{WEB_SECTION}[env]\nKEY = \"canary-7f3a\"\n[health]\ninterval = \"1s500ms\"\n[routes]\n{routes}"
    );
    let mut file = parse_ok(&text, "production");
    assert_eq!(file.spec.routes.domains, ["a.test", "*.a.test"]);
    let options = RouteOptions {
        redirect_from: vec!["www.a.test".to_owned()],
        strip_prefix: true,
        allow: vec!["10.0.0.0/8".to_owned()],
        basic_auth: Some("LOGIN".to_owned()),
        affinity: true,
        compress: true,
        pass_authorization: Some(true),
        allow_preflight: true,
        rewrite_redirects: Some(false),
    };
    assert_eq!(file.spec.routes.options, options);
    let rendered_toml = toml::to_string(&FileView::new("my-app", &file)).unwrap();
    assert!(!rendered_toml.contains("canary"), "{rendered_toml}");
    let reparsed_file = parse_ok(&rendered_toml, "production");
    file.project = Some("my-app".to_owned());
    file.sets_health_path = true;
    file.sets_overlap_drains = true;
    file.spec.variables.insert("KEY".to_owned(), Redacted("***".to_owned()));
    assert_eq!(reparsed_file, file);
}

/// Appends `section` to a valid `temps.toml` and asserts that the full error output equals `expected`.
fn assert_error(section: &str, expected: &str) {
    let text = format!("{WEB_SECTION}{section}");
    assert_eq!(parse_error(&text), expected, "\n--- input ---\n{text}");
}

#[test]
fn suggests_corrections_for_unknown_keys() {
    assert_eq!(
        parse_error("[project]\nname = \"a\"\n\n[processes.web]\ncomand = \"./server\"\n"),
        "temps.toml:5:1: unknown key `comand` in [processes.web]\n  |\n5 | comand = \"./server\"\n  | ^^^^^^\n  = did you mean `command`?"
    );
    assert_error(
        "[helth]\npath = \"/up\"\n",
        "temps.toml:3:2: unknown key `helth` at the top of the file\n  |\n3 | [helth]\n  |  ^^^^^\n  = did you mean `health`?",
    );
    assert_error(
        "[deploy]\ninstances = 3\n",
        "temps.toml:4:1: unknown key `instances` in [deploy]\n  |\n4 | instances = 3\n  | ^^^^^^^^^\n  = `instances` belongs in [processes.NAME]",
    );
    assert_error(
        "[routes]\ncommand = 3\n",
        "temps.toml:4:1: unknown key `command` in [routes]\n  |\n4 | command = 3\n  | ^^^^^^^\n  = `command` belongs in [build] or [processes.NAME] or [release] or [smoke_test] or [jobs.NAME]",
    );
    assert_error(
        "protocol = \"http3\"\n",
        "temps.toml:3:12: unknown protocol \"http3\"\n  |\n3 | protocol = \"http3\"\n  |            ^^^^^^^\n  = use \"http1\" (the default), or \"h2c\" for gRPC and other HTTP/2 servers",
    );
    assert_error(
        "[routes]\nhttps = \"always\"\n",
        "temps.toml:4:9: `https` must be \"redirect\" or \"optional\", not \"always\"\n  |\n4 | https = \"always\"\n  |         ^^^^^^^^",
    );
    assert_error(
        "[routes]\nhsts = 94608001\n",
        "temps.toml:4:8: `hsts` must be at most 94608000 seconds (three years)\n  |\n4 | hsts = 94608001\n  |        ^^^^^^^^",
    );
    assert_error(
        "[routes]\nzone = \"x\"\n",
        concat!(
            "temps.toml:4:1: unknown key `zone` in [routes]\n  |\n4 | zone = \"x\"\n  | ^^^^\n  = known keys: domains, public, path_prefix, https, hsts, redirect_from, strip_prefix, allow, basic_auth, affinity, compress, pass_authorization, allow_preflight, rewrite_redirects; for a key that is newer than temps ",
            env!("CARGO_PKG_VERSION"),
            ", upgrade temps"
        ),
    );
    assert_error(
        "[environments.staging.processes.web]\ninstance = 1\n",
        "temps.toml:4:1: unknown key `instance` in [environments.staging.processes.web]\n  |\n4 | instance = 1\n  | ^^^^^^^^\n  = did you mean `instances`?",
    );
}

#[test]
fn parses_rollback_and_schema_settings() {
    let text = format!(
        "{WEB_SECTION}[rollback]\nerror_rate_factor = 5\nerror_rate_floor = \"0.5%\"\nlatency_floor = \"300ms\"\nmin_requests = 100\nwarm = true\n[schema]\nprovides = 12\nrequires = \"11..12\"\n"
    );
    let spec = parse(&text, "production").unwrap().spec;
    let rules = &spec.rollback;
    assert_eq!((rules.error_rate_factor, rules.error_rate_floor, rules.latency_floor), (5, 5_000, 300));
    assert_eq!((rules.min_requests, rules.warm), (100, true));
    assert_eq!(spec.schema, Some(temps_core::model::Schema { provides: 12, min: 11, max: 12 }));
    for (section, expected) in [
        (
            "[rollback]\nerror_rate_floor = \"5\"",
            "4:20: \"5\" is not a percentage; use a value such as \"5%\" or \"0.5%\"",
        ),
        ("[rollback]\nerror_rate_floor = \"101%\"", "4:20: \"101%\" is more than 100%"),
        ("[rollback]\nerror_rate_factor = 1", "4:21: error_rate_factor must be at least 2"),
        ("[schema]\nrequires = \"1\"", "3:1: [schema] needs `provides`"),
        ("[schema]\nprovides = 2\nrequires = \"3..2\"", "5:12: \"3..2\" is not a range of versions"),
        (
            "[schema]\nprovides = 2\nrequires = \"3..4\"",
            "5:12: `requires` does not include schema version 2, which this release provides",
        ),
    ] {
        assert_error_line(section, expected);
    }
}

/// Like `assert_error`, but checks only the first line, without the source snippet.
fn assert_error_line(section: &str, expected: &str) {
    let text = format!("{WEB_SECTION}{section}");
    let error_text = parse_error(&text);
    let first_line = error_text.lines().next().unwrap();
    assert_eq!(first_line, format!("temps.toml:{expected}"), "\n--- input ---\n{text}");
}

#[test]
fn explains_invalid_values() {
    assert_error_line("port = 0\n", "3:8: port must be from 1 to 65535");
    assert_error_line("instances = 0\n", "3:13: instances must be from 1 to 1000");
    assert_error_line("instances = -1\n", "3:13: invalid value: integer `-1`, expected a whole number");
    assert_error_line("instances = \"3\"\n", "3:13: invalid type: string \"3\", expected a whole number");
    assert_error_line("http = \"yes\"\n", "3:8: invalid type: string \"yes\", expected true or false");
    assert_error_line("command = \"x\"\n", "3:1: duplicate key");
    assert_error_line(
        "[processes.api]\ncommand = \"x\"\nhttp = true\n",
        "1:12: both `api` and `web` serve HTTP, but requests can only go to one process",
    );
    assert_error_line(
        "[processes.Api]\ncommand = \"x\"\n",
        "3:12: the process name \"Api\" must be lower-case letters, digits and dashes, with no leading or trailing dash, for example \"api\"",
    );
    assert_error_line("[processes.api]\ncommand = \" \"\n", "4:11: the command is empty");
    assert_error_line(
        "[project]\nname = \"My App\"\n",
        "4:8: the project name \"My App\" must be lower-case letters, digits and dashes, with no leading or trailing dash, for example \"my-app\"",
    );
    assert_error_line("[health]\npath = \"up\"\n", "4:8: path must start with `/`");
    assert_error_line(
        "[health]\npath = \"/a b\"\n",
        "4:8: path must be printable ASCII without spaces; write other characters as %XX",
    );
    assert_error_line("[health]\ninterval = \"0s\"\n", "4:12: interval must be longer than 0");
    assert_error_line(
        "[health]\ninterval = 5\n",
        "4:12: the duration \"5\" needs a unit; use a value such as \"5s\" (units: ms, s, m, h, d)",
    );
    assert_error_line("[health]\ntimeout = \"2m\"\n", "4:11: timeout must be at most 1m");
    assert_error_line("[health]\nhealthy_threshold = 0\n", "4:21: healthy_threshold must be at least 1");
    assert_error_line("[health]\nunhealthy_threshold = 0\n", "4:23: unhealthy_threshold must be at least 1");
    assert_error_line("[health]\nexpect = \"2xx\"\n", "4:10: \"2xx\" is not an HTTP status from 100 to 599");
    assert_error_line("[health]\nexpect = 600\n", "4:10: \"600\" is not an HTTP status from 100 to 599");
    assert_error_line("[health]\nhost = \"a b\"\n", "4:8: \"a b\": not a valid host name");
    assert_error_line("[deploy]\nstrategy = \"big-bang\"\n", "4:12: unknown strategy \"big-bang\"");
    assert_error_line(
        "[deploy.canary]\nsteps = []\n",
        "3:1: [deploy.canary] requires the \"canary\" strategy",
    );
    let assert_canary_error = |rest: &str, expected: &str| {
        assert_error_line(&format!("[deploy]\nstrategy = \"canary\"\n[deploy.canary]\n{rest}\n"), expected);
    };
    assert_canary_error("steps = []", "6:9: a canary must have 1 to 20 steps");
    assert_canary_error(
        "steps = [{ hold = \"1m\" }]",
        "6:10: each canary step needs a weight (the percentage of requests)",
    );
    assert_canary_error(
        "steps = [{ weight = 100 }]",
        "6:21: weight must be from 1 to 99 percent; after the last step, the release gets all requests",
    );
    assert_canary_error(
        "steps = [{ weight = 9 }, { weight = 9 }]",
        "6:37: weight must increase with each step, but the previous step has 9",
    );
    assert_canary_error("sticky = \"a b\"", "6:10: `sticky` must be a cookie name of at most 64 characters");
    assert_error_line(
        "[deploy]\nmax_surge = 0\n",
        "4:13: max_surge and max_unavailable cannot both be 0: no instance could ever be replaced",
    );
    assert_error_line("[deploy]\nmax_surge = 4294967295\n", "4:13: max_surge must be at most 1000");
    assert_error_line(
        "[deploy]\ndeadline = \"30s\"\n",
        "4:12: no release could become healthy in time: `deadline` is 30s, but `start_period` (30s) and 2 health checks (5s apart) take 40s in total",
    );
    assert_error_line(
        "[health]\nstart_period = \"10m\"\n",
        "4:16: no release could become healthy in time: `deadline` is 10m, but `start_period` (10m) and 2 health checks (5s apart) take 10m10s in total",
    );
    assert_error_line("[rollback]\ncrash_limit = 0\n", "4:15: crash_limit must be at least 1");
    assert_error_line("[rollback]\nkeep = 0\n", "4:8: keep must be at least 1");
    assert_error_line(
        "[routes]\ndomains = [\"a.test\", \"A.test.\"]\n",
        "4:22: the domain \"a.test\" is listed twice",
    );
    assert_error_line("[routes]\ndomains = [\"a.*.test\"]\n", "4:12: \"a.*.test\": not a valid host name");
    assert_error_line("[routes]\npath_prefix = \"api\"\n", "4:15: path_prefix must start with `/`");
    assert_error_line(
        "[routes]\npath_prefix = \"/a?b\"\n",
        "4:15: `path_prefix` must be a path without `?` or `#`",
    );
    assert_error_line(
        "[env]\n9A = \"x\"\n",
        "4:1: the variable name \"9A\" may contain only letters, digits and `_`, and must not start with a digit",
    );
    assert_error_line(
        "[env]\nA = \"x\\u0000\"\n",
        "4:5: the value of A contains a NUL character, which is not allowed in a variable",
    );
    assert_error_line("[env]\nA = 1\n", "4:5: a variable's value must be a string; put it in quotes");
    assert_error_line(
        "[environments.Q_A.env]\nA = \"x\"\n",
        "3:15: the environment name \"Q_A\" must be lower-case letters, digits and dashes, with no leading or trailing dash, for example \"q-a\"",
    );
    assert_error_line(
        "[environments.qa.processes.wrker]\ninstances = 1\n",
        "3:28: there is no [processes.wrker] to override",
    );
    assert_error_line("[environments.qa.routes]\ndomains = [\"\"]\n", "4:12: \"\": the host name is empty");
}

#[test]
fn reports_all_problems_in_file_order() {
    let error_text =
        parse_error("[health]\npath = \"up\"\nexpect = 200\n[deploy]\nmax_surge = 0\n[release]\n");
    let first_lines: Vec<&str> = error_text.lines().filter(|line| line.starts_with("temps.toml:")).collect();
    assert_eq!(
        first_lines,
        [
            "temps.toml:2:8: path must start with `/`",
            "temps.toml:5:13: max_surge and max_unavailable cannot both be 0: no instance could ever be replaced",
            "temps.toml:6:1: [release] has no command",
        ]
    );
}

#[test]
fn counts_columns_in_characters_and_escapes_control_characters() {
    assert_error_line(
        "[env]\n\"é\u{1b}[2J\" = \"x\"\n",
        "4:3: invalid basic string, expected non-double-quote visible characters, `\\`",
    );
    let error_text = parse_error(&format!("{WEB_SECTION}[env]\n\"ü\u{202e}\" = \"x\"\n"));
    assert!(error_text.contains("\\u{202e}") && !error_text.contains('\u{202e}'), "{error_text}");
    let error_text = parse_error("[processes.web]\ncommand = \"ü\" x\n");
    assert!(error_text.starts_with("temps.toml:2:15: "), "{error_text}");
}

#[test]
fn redacts_variable_values_in_errors() {
    for text in [
        "[env]\nKEY = \"canary\\u0000\"\n",
        "[env]\nKEY = \"canary\n",
        "[environments.qa.env]\n9KEY = \"canary\"\n",
        "env = { KEY = \"canary\\u0000\" }\n",
        "env.KEY = \"canary\n",
    ] {
        let error_text = parse_error(text);
        assert!(!error_text.contains("canary"), "{error_text}");
    }
    assert_error(
        "[env]\nKEY = \"canary\\u0000\"\n",
        "temps.toml:4:7: the value of KEY contains a NUL character, which is not allowed in a variable\n  |\n4 | KEY = ***\n  |       ^^^",
    );
}

#[test]
fn reports_invisible_characters() {
    for text in [
        "[project]\nname =\u{a0}\"a\"\n",
        "[project]\nname\u{a0}= \"a\"\n",
        "[project]\n\u{200b}name = \"a\"\n",
        "[routes]\ndomains = [\"a.test\u{a0}\"]\n",
    ] {
        let error_text = parse_error(text);
        assert!(
            error_text.starts_with("temps.toml:2:") && error_text.contains("an invisible character (U+"),
            "{error_text}"
        );
    }
}

#[test]
fn distinguishes_missing_file_from_invalid_encoding() {
    let directory = tempfile::tempdir().unwrap();
    let path = config_path(directory.path());
    assert_eq!(path, directory.path().join("temps.toml"));
    assert_eq!(config_path(&path), path);
    let directory = crate::Directory::local(directory.path());
    assert!(matches!(load(&directory, "production"), Err(FileError::Missing { .. })));
    std::fs::write(&path, b"\xff\xfe").unwrap();
    let error = load(&directory, "production").unwrap_err().to_string();
    assert_eq!(error, format!("cannot read {}: the file is not UTF-8 text", path.display()));
}

#[test]
fn refuses_a_file_that_would_take_too_much_memory() {
    let text = format!("a = [{}]", "{a.b.c.d=1},".repeat(25_000));
    assert!(format!("{:?}", super::parse(&text, "production").unwrap_err()).contains("too many tables"));
    assert!(super::size::check_parse_cost(&format!("a = '{text}'")).is_ok());
}
