//! Tests that the import keeps or reports what Temps would otherwise do differently from the other tool.

use super::{assert_notes, dependency, import_files, import_services, parse_imported, try_import, variables};
use crate::import::{ImportOptions, ImportResult};

fn has_note(imported: &ImportResult, part: &str) -> bool {
    imported.notes.iter().any(|note| note.contains(part))
}

#[test]
fn names_the_variables_that_a_value_came_from() {
    let imported = import_services(
        "a: { image: a, environment: { DB: 'pg://$LOGIN:$PW@db/hidden', DB_PASS: $PW, DB_USER: $LOGIN, TZ: $TZ, X_PASS: a$hidden } }",
    );
    assert_notes(&imported, &["file: DB contains LOGIN, PW; DB_PASS is PW; DB_USER is LOGIN."]);
    assert!(!format!("{imported:?}").contains("hidden"));
}

#[test]
fn job_without_env_file_stays_with_its_application() {
    let imported = import_services(
        "web: { build: ., ports: [80], env_file: a.env, depends_on: { job: { condition: service_completed_successfully } } }\n\
         job: { build: ., command: migrate }",
    );
    assert_eq!(parse_imported(&imported).spec.release.unwrap().command, "migrate");
}

#[test]
fn reports_a_health_check_that_is_more_than_a_request() {
    for (test, is_reported) in [
        ("curl -fsS http://localhost/up > /dev/null || exit 1", false),
        ("wget -q --tries=1 -O - http://localhost/up", false),
        ("curl http://localhost/up", true),
        ("curl -f http://localhost/up | grep ready", true),
        ("curl -f http://localhost/up && curl -f http://localhost:81", true),
        ("wget --header=X:y http://localhost/up", true),
    ] {
        let imported =
            import_services(&format!("a: {{ image: a, ports: [80], healthcheck: {{ test: '{test}' }} }}"));
        assert_eq!(has_note(&imported, "Only the URL"), is_reported, "{test}");
    }
}

#[test]
fn a_health_check_keeps_the_default_timeout_of_compose() {
    let timeout = |check: &str| {
        let imported = import_services(&format!("db: {{ image: mysql, healthcheck: {{ {check} }} }}"));
        parse_imported(&imported).spec.health.timeout
    };
    assert_eq!(
        ["test: ping", "test: ping, timeout: 2s", "test: [NONE]"].map(timeout),
        [30_000, 2_000, 3_000]
    );
}

#[test]
fn reports_a_domain_for_a_second_port() {
    let imported = import_services(
        "a: { image: a, environment: [SERVICE_URL_A_7001, SERVICE_URL_B_7002], healthcheck: { test: 'curl -f localhost:7002' } }",
    );
    assert_eq!(parse_imported(&imported).spec.processes["web"].port, Some(7002));
    assert_notes(&imported, &["SERVICE_URL_A_7001 asks for a route to port 7001"]);
}

#[test]
fn a_link_has_the_port_of_a_separate_variable() {
    let imported = import_services(
        "a: { image: a, ports: [80], environment: { SEARCH_HOST: b, SEARCH_PORT: 7100 } }\nb: { image: b }",
    );
    assert_eq!(dependency(&imported, "b").spec.processes["web"].port, Some(7100));
}

#[test]
fn reports_mounts_that_a_process_gains() {
    let imported = import_services(
        "a: { image: a, volumes: ['x:/x', 'y:/y'], secrets: [login] }\nworker: { image: a, command: work, volumes: ['x:/x'] }",
    );
    assert_notes(&imported, &["only some services had: /y, login."]);
}

#[test]
fn a_service_whose_role_is_a_variable_is_not_merged() {
    for role in ["ROLE=serve", ""] {
        let imported = import_services(&format!(
            "app: {{ image: a, volumes: ['x:/x'], environment: [{role}] }}\nworker: {{ image: a, volumes: ['x:/x'], environment: [ROLE=work] }}",
        ));
        assert_eq!(variables(&dependency(&imported, "worker")), ["ROLE=work"]);
        assert_notes(&imported, &["The volume x is no longer shared"]);
    }
}

#[test]
fn depends_on_decides_the_order_of_projects_that_need_each_other() {
    let imported = import_services(
        "app: { image: app, ports: [80] }\na: { image: a, environment: [PEER=b:1] }\nb: { image: b, depends_on: [a] }\nc: { image: c, depends_on: [d] }\nd: { image: d, environment: [PEER=c:1] }",
    );
    let position = |name| imported.dependencies.iter().position(|other| other.directory == name).unwrap();
    assert!(position("a") < position("b") && position("d") < position("c"));
}

#[test]
fn the_kind_of_a_new_key_is_no_secret() {
    let imported = import_services("a: { image: a, command: openssl req -newkey rsa:4096 }");
    assert_eq!(parse_imported(&imported).spec.processes["web"].command, "openssl req -newkey rsa:4096");
}

#[test]
fn kamal_merges_a_destination_into_a_file_of_any_name() {
    let files = [("deploy_api.yml", "service: api"), ("deploy_api.eu.yml", "servers: [a]")];
    let import = |path| try_import(&files, path, &ImportOptions::default()).unwrap();
    assert_eq!(import(files[1].0).project, "api");
    assert_notes(&import(files[0].0), &["The destination deploy_api.eu.yml was skipped"]);
}

#[test]
fn kamal_reports_what_its_servers_provided() {
    let config = "servers: [a, b]\nenv: { ZONE: '${ZONE}', PRICE: $5 }\nvolumes: ['db:/db']\naccessories: { copy: { volumes: ['db:/in'] } }";
    let imported = import_files(&[("config/deploy.yml", config), (".kamal/hooks/pre-deploy", "")]);
    assert_eq!(variables(&parse_imported(&imported)), ["PRICE=$5"]);
    let notes = ["its own volumes", "shared with the accessory copy", ".kamal/hooks", "redirected to HTTPS"];
    assert_notes(&imported, &notes);
    assert_notes(&imported, &["ZONE has no value"]);

    let config = "servers: { web: [a], job: [a] }\nproxy: { ssl: true }\nvolumes: ['db:/db']";
    let imported = import_files(&[("config/deploy.yml", config), (".kamal/hooks/pre-deploy.sample", "")]);
    assert!(!notes.iter().any(|note| has_note(&imported, note)), "{:?}", imported.notes);
}

#[test]
fn fly_runs_commands_without_a_shell() {
    let config = "[processes]\napp = 'run --queues * $1'\n[deploy]\nrelease_command = 'migrate a;b'";
    let spec = parse_imported(&import_files(&[("fly.toml", config)])).spec;
    assert_eq!(spec.processes["web"].command, "run --queues '*' '$1'");
    assert_eq!(spec.release.unwrap().command, "migrate 'a;b'");
}

#[test]
fn fly_keeps_or_reports_its_defaults() {
    let mount = "[mounts]\nsource = 'db'\ndestination = '/db'\n";
    let imported = import_files(&[("fly.toml", &format!("{mount}[[env]]\nA = 1\n[build.compose]"))]);
    let file = parse_imported(&imported);
    assert!(file.spec.processes["web"].exclusive);
    assert_eq!(variables(&file), ["A=1"]);
    assert_notes(&imported, &["`build.compose`"]);

    let rest = "[http_service]\n[experimental]\nentrypoint = 'sh'\n[deploy]\nrelease_command = 'a.sh'";
    assert_notes(
        &import_files(&[("fly.toml", &format!("{mount}{rest}"))]),
        &["its own volumes", "volumes at once", "redirected to HTTPS", "Check `command` in [release]"],
    );
}

#[test]
fn procfile_reports_a_missing_web_process_and_paths_of_another_build() {
    assert_notes(&import_files(&[("Procfile", "site: ./serve")]), &["No process serves HTTP"]);
    let files = [("Procfile", "web: shop"), ("go.mod", ""), ("Dockerfile", "FROM scratch")];
    assert_notes(&import_files(&files), &["Check the paths in the command of web"]);
}
