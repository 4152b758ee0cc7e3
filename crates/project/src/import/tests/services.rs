//! Tests how the services of a Compose file become projects, processes and links.

use super::{assert_notes, dependency, import_files, import_services, parse_imported, try_import, variables};
use crate::file::parse;
use crate::import::ImportOptions;

#[test]
fn imports_compose_with_worker_migration_and_database() {
    let compose = r#"
x-app: &app
  build: { context: ., dockerfile: docker/Dockerfile, args: { NODE: "22" } }
  environment: &env
    LOG_LEVEL: ${LOG_LEVEL:-info}
    DATABASE_URL: postgres://app:secret@db/app
    HOST_NAME:
services:
  web:
    <<: *app
    ports: ["${PORT:-8080}:3000", "9229:9229"]
    command: ["npm", "run", "start"]
    healthcheck:
      test: ["CMD", "curl", "-f", "http://localhost:3000/health"]
      interval: 10s
    depends_on: { migrate: { condition: service_completed_successfully }, db: { condition: service_healthy } }
    deploy: { replicas: 2, resources: { limits: { memory: 512m, cpus: "0.5" } } }
    volumes: ["uploads:/app/uploads", "./nginx.conf:/etc/nginx.conf:ro", "./src:/app/src"]
    labels: ["traefik.http.routers.web.rule=Host(`shop.example.com`) || Host(`www.example.com`)"]
    privileged: true
  job_worker:
    <<: *app
    command: npm run worker
    stop_signal: SIGINT
    healthcheck: { test: "npm run alive" }
  migrate:
    <<: *app
    command: npm run migrate
    restart: "no"
  db:
    image: postgres:16
    volumes: ["db:/var/lib/postgresql/data"]
volumes: { uploads: , db: }
"#;
    let imported = import_files(&[("compose.yaml", compose), ("nginx.conf", "x"), ("src/a.js", "")]);
    let file = parse_imported(&imported);
    assert_eq!(imported.project, "my-shop");
    let web = &file.spec.processes["web"];
    assert_eq!((web.command.as_str(), web.port, web.instances), ("npm run start", Some(3000), 2));
    assert_eq!((web.memory, web.cpus), (Some(512 << 20), Some(500)));
    let worker = &file.spec.processes["job-worker"];
    assert_eq!(
        (worker.command.as_str(), worker.http, worker.check.as_deref()),
        ("npm run worker", false, Some("npm run alive"))
    );
    assert_eq!(file.spec.release.unwrap().command, "npm run migrate");
    assert_eq!(file.spec.health.path, "/health");
    assert_eq!(file.spec.volumes["uploads"], "/app/uploads");
    assert_eq!(file.spec.routes.domains.len(), 2);
    assert_eq!(file.files["/etc/nginx.conf"], "nginx.conf");
    assert_eq!(file.spec.variables["LOG_LEVEL"].0, "info");
    assert!(
        file.spec.secrets.contains("DATABASE_URL") && !imported.text.contains("secret@db"),
        "{}",
        imported.text
    );
    assert_eq!(file.build.dockerfile.as_deref(), Some("docker/Dockerfile"));
    assert_notes(
        &imported,
        &["Port 9229", "HOST_NAME has no value", "volumes./app/src`", "`services.web.privileged`"],
    );
    assert_eq!(file.spec.network.links["db"], "my-shop-db");
    let [db] = &imported.dependencies[..] else { panic!("{:#?}", imported.dependencies) };
    assert_eq!((db.directory.as_str(), db.project.as_str()), ("db", "my-shop-db"));
    let db = parse(&db.text, "production").unwrap();
    assert_eq!(db.build.image.as_deref(), Some("postgres:16"));
    let process = &db.spec.processes["web"];
    assert_eq!((process.http, process.port, process.exclusive), (false, Some(5432), true));
    assert!(db.spec.network.allow.contains("my-shop") && db.spec.network.links.is_empty());
}

#[test]
fn links_dependent_services() {
    let compose = "services:
  frontend: { build: ./front, ports: ['80:80'], environment: { API: 'http://api:3000' } }
  api: { build: { context: ./api }, expose: [3000], depends_on: [cache] }
  cache: { image: 'redis:7', volumes: ['./redis.conf:/redis.conf'], command: redis-server /redis.conf }
";
    let imported = import_files(&[("compose.yaml", compose), ("redis.conf", "save 60 1")]);
    let network_rules = |text: &str| parse(text, "production").unwrap().spec.network;
    assert_eq!(network_rules(&imported.text).links["api"], "my-shop-api");
    let [cache, api] = &imported.dependencies[..] else { panic!("{:#?}", imported.dependencies) };
    assert_eq!(network_rules(&api.text).links["cache"], "my-shop-cache");
    assert_eq!(network_rules(&api.text).allow, ["my-shop".to_owned()].into());
    let api_file = parse(&api.text, "production").unwrap();
    assert_eq!((api.directory.as_str(), api_file.build.context), ("api", None));
    assert_eq!(
        (api_file.spec.processes["web"].http, api_file.spec.processes["web"].port),
        (true, Some(3000))
    );
    assert!(cache.files_to_copy["redis.conf"].ends_with("redis.conf"));
    assert_eq!(parse(&cache.text, "production").unwrap().files["/redis.conf"], "redis.conf");
}

#[test]
fn imports_prebuilt_image() {
    let compose = "services:\n  wordpress:\n    image: wordpress:6\n    ports: ['8080:80']\n    volumes: [wp:/var/www/html]\n  db:\n    image: mariadb\n    ports: ['3306:3306']\n";
    let imported = import_files(&[("docker-compose.yml", compose)]);
    assert_eq!(imported.image.as_deref(), Some("wordpress:6"));
    assert_eq!(parse_imported(&imported).spec.processes["web"].port, Some(80));
    assert_eq!(parse_imported(&imported).build.image.as_deref(), Some("wordpress:6"));
}

#[test]
fn chooses_the_service_that_visitors_come_for() {
    for (services, expected) in [
        ("shop: { image: shop }\nclickhouse: { image: clickhouse/clickhouse-server }", "shop"),
        ("api: { image: a, ports: [81] }\nproxy: { image: b, ports: [82], depends_on: [api] }", "proxy"),
        ("a: { image: a, ports: [80] }\nb: { image: b, labels: [traefik.http.routers.b.tls=true] }", "b"),
        ("adminer: { image: adminer, ports: [8080] }\nshop: { image: shop, ports: [3000] }", "shop"),
        ("shop: { image: a }\nqueue-worker: { image: b, depends_on: [shop] }", "shop"),
    ] {
        assert_notes(&import_services(services), &[&format!("The service {expected} is the application")]);
    }
    let files = [("compose.yaml", "services: { web: { image: a }, other: { image: b } }")];
    let options = ImportOptions { main_service: Some("other".to_owned()), ..ImportOptions::default() };
    assert_eq!(try_import(&files, "", &options).unwrap().image.as_deref(), Some("b"));
}

#[test]
fn services_of_a_network_keep_all_their_host_names() {
    let imported = import_services(
        "app: { build: ., ports: [8080], environment: { Q: 'amqp://broker:15672' }, networks: [a] }
worker: { build: ., command: work, environment: { API: 'http://app:8080' }, networks: [a] }
db: { image: postgres, networks: { a: { aliases: [store] } } }
mq: { image: rabbitmq, container_name: broker, expose: [5672], networks: [a] }
elsewhere: { image: redis, networks: [b] }",
    );
    let spec = parse_imported(&imported).spec;
    let links: Vec<_> =
        spec.network.links.iter().map(|(name, project)| format!("{name}>{project}")).collect();
    assert_eq!(
        links,
        ["app>my-shop", "broker>my-shop-mq", "db>my-shop-db", "mq>my-shop-mq", "store>my-shop-db"]
    );
    assert!(spec.network.allow.contains("my-shop"));
    let broker = &dependency(&imported, "mq").spec.processes["web"];
    assert_eq!((broker.port, &broker.extra_ports), (Some(15672), &[5672].into()));
    assert_notes(&imported, &["All processes get these variables of worker: API."]);
}

#[test]
fn never_merges_services_with_data_or_different_variables() {
    let imported = import_services(
        "web: { build: ., ports: [80], environment: [ROLE=web], volumes: ['files:/files'] }
worker: { build: ., command: work, volumes: ['files:/files', 'spool:/spool'] }
mailer: { build: ., command: mail, environment: [ROLE=mail] }
cache: { image: redis }
queue: { image: redis }
one: { image: acme/store, volumes: ['one:/data'] }
two: { image: acme/store, command: serve, volumes: ['two:/data'] }
viewer: { image: nginx, volumes: ['files:/www'] }",
    );
    assert_eq!((imported.dependencies.len(), parse_imported(&imported).spec.processes.len()), (6, 2));
    assert_eq!(variables(&dependency(&imported, "mailer")), ["ROLE=mail"]);
    for name in ["one", "two"] {
        let spec = dependency(&imported, name).spec;
        assert!(spec.processes["app"].exclusive && spec.volumes.keys().eq([name]), "{spec:?}");
    }
    assert_notes(&imported, &["The volume files is no longer shared"]);
}

#[test]
fn links_lead_to_the_service_that_others_address() {
    let imported = import_services(
        "proxy: { image: nginx, ports: [80], command: 'http://site site:9000' }
consumer: { image: a, command: consume }
site: { image: a }",
    );
    assert_eq!(parse_imported(&imported).spec.network.links["site"], "my-shop-site");
    let processes = dependency(&imported, "site").spec.processes;
    assert_eq!((processes["web"].port, processes["consumer"].port), (Some(9000), None));
}

#[test]
fn all_jobs_run_in_their_order() {
    let imported = import_services(
        "web: { image: a, depends_on: { a-seed: &done { condition: service_completed_successfully }, tool: *done } }
a-seed: { image: a, command: seed, depends_on: { migrate: *done } }
migrate: { image: a, command: [db, migrate], ports: [9229] }
tool: { image: b, entrypoint: /make-buckets }",
    );
    let file = parse_imported(&imported);
    let release = file.spec.release.unwrap();
    assert_eq!((release.command.as_str(), release.keep_entrypoint), ("db migrate && \"$@\" seed", true));
    assert_eq!(file.spec.processes.len(), 1);
    assert_eq!(dependency(&imported, "tool").spec.release.unwrap().command, "/make-buckets");
    assert_notes(&imported, &["`services.migrate.ports` was skipped"]);
}

#[test]
fn imports_mounts_by_their_purpose() {
    let imported = import_services(
        "web: { build: ., volumes: ['.:/app', /app/node_modules, /app/.next, /uploads, { type: tmpfs, target: /tmp }] }
db: { image: postgres, volumes: ['./pg:/var/lib/postgresql/data'] }",
    );
    let spec = parse_imported(&imported).spec;
    assert!(
        spec.volumes.values().eq(["/uploads"]) && spec.processes["web"].container.tmpfs.contains_key("/tmp")
    );
    assert!(dependency(&imported, "db").spec.volumes.values().eq(["/var/lib/postgresql/data"]));
    assert_notes(&imported, &["/app/node_modules` were skipped", "a new volume, without the files of pg"]);
}

#[test]
fn udp_is_not_http() {
    let imported = import_services("game: { image: a, ports: ['7777:7777/udp'] }");
    let process = &parse_imported(&imported).spec.processes["web"];
    assert_eq!((process.http, process.port), (false, None));
    assert_notes(&imported, &["only TCP", "game seems to serve no HTTP"]);
}

#[test]
fn an_unknown_port_may_serve_http() {
    let imported = import_services("shop: { image: a, ports: ['${PORT}:${PORT}'] }");
    let spec = parse_imported(&imported).spec;
    assert!(spec.processes["web"].http && spec.routes.options.allow.is_empty());
    assert_notes(&imported, &["the port depends on PORT", "shop publishes an unknown port"]);
}

#[test]
fn offers_valkey_in_place_of_redis() {
    let imported = import_services(
        "web: { build: ., ports: ['80:80'], depends_on: [queue] }\nqueue: { image: 'redis:7' }",
    );
    assert_notes(
        &imported,
        &["create my-shop-queue --for my-shop --replace --engine valkey`. That sets REDIS_URL"],
    );
}

#[test]
fn offers_a_managed_database_under_the_name_that_the_link_has() {
    let imported = import_services(
        "web: { build: ., ports: ['80:80'], depends_on: [db] }\ndb: { image: 'pgvector/pgvector:pg17' }",
    );
    assert_notes(
        &imported,
        &["`temps databases create my-shop-db --for my-shop --replace --extension vector`"],
    );
    assert_eq!(parse_imported(&imported).spec.network.links["db"], "my-shop-db");
}

#[test]
fn two_managed_databases_get_their_own_variables() {
    let imported = import_services(
        "web: { build: ., ports: ['80:80'], environment: ['BROKER=redis://jobs:6379/1', 'PAGES=redis://page-cache', \
         'OPTIONS=--host jobs --site https://example.com'] }\n\
         broker: { image: 'valkey/valkey:8', hostname: jobs }\n\
         page-cache: { image: 'redis:7', command: 'redis-server --maxmemory-policy allkeys-lru' }",
    );
    assert_notes(
        &imported,
        &[
            "login in BROKER then fails: remove each, and set it to \"${REDIS_URL}\"",
            "--engine valkey --variable REDIS_URL_PAGE_CACHE`",
            "login in PAGES then fails: remove each, and set it to \"${REDIS_URL_PAGE_CACHE}\" in [derived_env]. This service evicts",
        ],
    );
}
