//! Tests that a protected site never becomes public, and that secrets are never written.

use super::{assert_notes, dependency, import_files, import_services, parse_imported, variables};
use crate::file::ProjectFile;
use crate::import::draft::NOBODY;
use crate::import::{ImportResult, holds_secret};

/// Imports a service with these Traefik labels. `r.` stands for its router, and `m.` for the middlewares.
fn import_labels(labels: &[&str]) -> ImportResult {
    let expand = |label: &&str| match label.split_at(2) {
        ("r.", rest) => format!("traefik.http.routers.site.{rest}"),
        ("m.", rest) => format!("traefik.http.middlewares.{rest}"),
        _ => (*label).to_owned(),
    };
    let labels: Vec<_> = labels.iter().map(expand).collect();
    import_services(&format!("site: {{ image: a, deploy: {{ labels: {labels:?} }} }}"))
}

fn is_closed(file: &ProjectFile) -> bool {
    file.spec.routes.options.allow == [NOBODY]
}

#[test]
fn converts_traefik_routes_with_their_protection() {
    let imported = import_labels(&[
        "r.rule=Host(`admin.example.com`) && PathPrefix(`/ops`)",
        "r.middlewares=all@docker",
        "m.all.chain.middlewares=login,office,strip",
        "m.login.basicAuth.users=ann:$$apr1$$CANARY",
        "m.office.ipallowlist.sourcerange=10.0.0.0/8, 192.0.2.7",
        "m.strip.stripprefix.prefixes=/ops",
        "traefik.http.services.site.loadbalancer.server.port=9000",
    ]);
    let spec = parse_imported(&imported).spec;
    let options = &spec.routes.options;
    assert_eq!(
        (spec.routes.domains[0].as_str(), spec.routes.path_prefix.as_str()),
        ("admin.example.com", "/ops")
    );
    assert!(options.strip_prefix && options.allow == ["10.0.0.0/8", "192.0.2.7"], "{options:?}");
    assert!(spec.secrets.contains(options.basic_auth.as_ref().unwrap()));
    assert_eq!(spec.processes["web"].port, Some(9000));
    assert!(
        !format!("{imported:?}").contains("CANARY") && !imported.notes.concat().contains("skipped"),
        "{imported:?}"
    );
}

#[test]
fn closes_a_site_whose_protection_cannot_be_converted() {
    for labels in [
        &["r.middlewares=sso@file"][..],
        &["r.middlewares=${GUARD}"],
        &["r.middlewares=sso", "m.sso.forwardauth.address=http://sso"],
        &["r.middlewares=ip", "m.ip.ipallowlist.sourcerange=${OFFICE}"],
        &["r.middlewares=loop", "m.loop.chain.middlewares=loop"],
        &["r.middlewares=m", &format!("m.m.chain.middlewares={}", "m,".repeat(500_000))],
        &["r.middlewares=public", "m.public.addprefix.prefix=/public"],
        &["r.rule=Host(`a.example.com`) && ClientIP(`10.0.0.0/8`)"],
        &["r.rule=Host(`a.example.com`) && !PathPrefix(`/admin`)"],
        &["r.rule=PathPrefix(`/a`)", "traefik.http.routers.other.rule=PathPrefix(`/b`)"],
        &["r.rule=PathPrefix(`no slash`)"],
        &["r.tls.options=mtls@file"],
        &["r.entrypoints=vpn"],
        &["traefik.enable=false"],
        &["traefik.frontend.auth.basic.users=ann:x"],
        &["caddy.basic_auth.ann=x"],
    ] {
        let imported = import_labels(labels);
        assert!(is_closed(&parse_imported(&imported)), "{labels:?}: {}", imported.text);
        assert_notes(&imported, &["Visitors get 403"]);
    }
    for services in [
        "a: { image: a, ports: ['127.0.0.1:80:80'] }",
        "a: { image: a, ports: ['127.0.0.1:${PORT}:${PORT}'] }",
        "a: { image: a, ports: [80], label_file: a.labels }",
        "a: { image: a }\ntunnel: { image: cloudflare/cloudflared }",
        "a: { image: a, labels: [traefik.http.routers.a.tls=true] }
proxy: { image: traefik, ports: [80], command: --entrypoints.web.http.middlewares=sso@file }",
    ] {
        assert!(is_closed(&parse_imported(&import_services(services))), "{services}");
    }
    let imported = import_services(
        "proxy: { image: nginx, ports: [80], command: 'http://api:3000' }\napi: { build: api }",
    );
    assert!(is_closed(&dependency(&imported, "api")) && !is_closed(&parse_imported(&imported)));
    assert!(!is_closed(&parse_imported(&import_labels(&[
        "r.middlewares=slow",
        "m.slow.ratelimit.average=5"
    ]))));
}

#[test]
fn a_site_is_only_as_public_as_its_traefik() {
    for (keys, expected) in [
        ("", true),
        ("network_mode: 'service:tailscale'", true),
        ("ports: ['127.0.0.1:8000:8000']", true),
        ("ports: ['127.0.0.1:8000:8000', '8080:8080'], command: --api.insecure", true),
        ("ports: ['80:8000', '127.0.0.1:8080:8080']", false),
        ("network_mode: host", false),
    ] {
        let imported = import_services(&format!(
            "a: {{ image: a, labels: [traefik.http.routers.a.tls=true] }}\nproxy: {{ image: traefik, {keys} }}"
        ));
        assert_eq!(is_closed(&parse_imported(&imported)), expected, "{keys}");
    }
}

#[test]
fn hides_secrets_that_resemble_settings_or_variables() {
    let compose = r#"services:
  a:
    image: redis
    command: [--admin-password, $$2y$$05$$CANARY1, --token, $$eCANARY2, "ann:$$apr1$$x$$CANARY3"]
    healthcheck: { test: "check --password '$$6$$x$$CANARY4' --token $$token" }
    environment:
      DB_PASSWORD: .CANARY5
      SECRET_WEBHOOK_URL: https://example.com/hook/CANARY6
      PASSWORD_BACKEND: CANARY7
      PUBLIC_API_TOKEN: CANARY8
      TLS_KEY: ./tls/a.pem
      OAUTH_TOKEN_URL: https://example.com/oauth/token
    env_file: [$DATABASE_URL, "https://u:CANARY9@example.com/env"]
    volumes: ["$DATABASE_URL:/x"]
"#;
    let imported = import_files(&[("compose.yaml", compose), (".env", "DATABASE_URL=pg://u:CANARY0@db/x")]);
    assert!(!format!("{imported:?}").contains("CANARY"), "{imported:#?}");
    assert!(imported.text.contains("--token $token"), "{}", imported.text);
    assert_eq!(variables(&parse_imported(&imported)).len(), 2);
}

#[test]
fn distinguishes_secrets_from_settings() {
    let imported = import_services(
        "a:
  image: a
  environment:
    DB_PASS: hunter2
    STRIPE_KEY: abc
    PGPASSWORD: abc
    DSN: Server=db;Password=abc
    SESSION: 9f8a7c6d5e4b3a2f1e0d9c8b
    COPY: x-hunter2
    DB_PASSWORD_FILE: /run/secrets/pw
    TOKEN_TTL: 60
    TOKEN_HEADER: ${UNSET}
    MYSQL_ALLOW_EMPTY_PASSWORD: 1
    BYPASS: x
  secrets: [pw]",
    );
    let file = parse_imported(&imported);
    assert!(file.spec.secrets.iter().eq([
        "COPY",
        "DB_PASS",
        "DSN",
        "PGPASSWORD",
        "SESSION",
        "STRIPE_KEY",
        "pw"
    ]));
    assert_eq!(variables(&file).len(), 4);
    assert_notes(&imported, &["temps secrets set pw --as-file"]);
}

#[test]
fn finds_the_credentials_in_an_env_file() {
    for (name, value, is_secret) in [
        ("DB_CONN", "Server=x;User Id=sa;Password=Sup3rS3cretpw;", true),
        ("DB_JDBC", "jdbc:postgresql://localhost/db?user=a&password=jdbcsecret1", true),
        ("SLACK_WEBHOOK_URL", "https://host/services/T000/B000/XXXXXXXXXXXXXXXXXXXXXXXX", true),
        ("SENTRY_DSN", "https://0123456789abcdef0123456789abcdef@host/1", true),
        ("API_TOKEN", "100000", true),
        ("MY_MAX_TOKENS", "100000", false),
        ("DB_JDBC", "jdbc:postgresql://localhost/db?user=a&ssl=true", false),
        ("WEBHOOK_URL", "https://shop.example.com/hooks/paid", false),
    ] {
        assert_eq!(holds_secret(name, value), is_secret, "{name}={value}");
    }
}

#[test]
fn commands_read_secrets_from_variables() {
    let compose = r#"services:
  cache:
    image: redis
    command: redis-server --requirepass ${PW} --masterauth "CANARY one" --appendonly yes
    healthcheck: { test: "redis-cli -a '${PW}' ping" }
  db:
    image: mysql
    environment: [MYSQL_PASSWORD=CANARY2]
    healthcheck: { test: [CMD, mysqladmin, ping, -pCANARY2] }
  web:
    build: { args: { NPM_TOKEN: CANARY3 } }
    entrypoint: [serve, "--db=mysql://u:CANARY4@db/x", CANARY2]
    environment: { NAME: "${API_TOKEN:-CANARY5}" }
    healthcheck: { test: "curl http://localhost/?token=CANARY6" }
"#;
    let imported = import_files(&[("compose.yaml", compose), (".env", "PW=CANARY7")]);
    let cache = dependency(&imported, "cache").spec;
    let process = &cache.processes["web"];
    assert_eq!(
        process.command,
        r#"redis-server --requirepass "$PW" --masterauth "$MASTERAUTH" --appendonly yes"#
    );
    assert_eq!(process.check.as_deref(), Some(r#"redis-cli -a ''"$PW"'' ping"#));
    assert!(cache.secrets.iter().eq(["MASTERAUTH", "PW"]));
    let db = dependency(&imported, "db").spec;
    assert_eq!(db.processes["web"].check.as_deref(), Some(r#"mysqladmin ping -p"$MYSQL_PASSWORD""#));
    for imported in [
        imported,
        import_files(&[("Procfile", "web: API_KEY=CANARY serve --token 'CANARY x' --adminPw=CANARY")]),
        import_files(&[("fly.toml", "[deploy]\nrelease_command = 'migrate postgres://u:CANARY@db'")]),
        import_files(&[("config/deploy.yml", "registry: { password: CANARY }\nenv: { DB_PASS: CANARY }")]),
    ] {
        assert!(!format!("{imported:?}").contains("CANARY"), "{imported:#?}");
    }
}
