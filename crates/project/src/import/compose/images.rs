//! What the names of well-known images and services say about them.

use crate::import::values::has_word;

/// Images of backing services, such as databases, with their default ports.
const BACKING_SERVICES: [(&str, u16); 19] = [
    (
        "postgres postgresql postgis pgvector timescaledb timescaledb-ha pgautoupgrade paradedb pgvecto-rs",
        5432,
    ),
    ("mysql mysql-server mariadb percona percona-server", 3306),
    ("mongo mongodb mongodb-community-server", 27017),
    ("redis redismod redis-stack-server valkey keydb dragonfly", 6379),
    ("memcached", 11211),
    ("rabbitmq", 5672),
    ("elasticsearch opensearch", 9200),
    ("minio", 9000),
    ("nats", 4222),
    ("kafka cp-kafka redpanda", 9092),
    ("zookeeper cp-zookeeper", 2181),
    ("mailhog mailpit", 1025),
    ("clickhouse clickhouse-server", 8123),
    ("meilisearch", 7700),
    ("typesense", 8108),
    ("clamav", 3310),
    ("mssql azure-sql-edge", 1433),
    ("cassandra scylla", 9042),
    ("etcd", 2379),
];
/// Further ports at which nobody serves HTTP.
const OTHER_PROTOCOL_PORTS: [u16; 16] =
    [21, 22, 25, 53, 143, 443, 465, 587, 993, 1194, 1883, 2222, 5900, 8883, 9229, 25565];
/// Health check paths for images that redirect requests for `/`.
const HEALTH_PATHS: [(&str, &str); 5] = [
    ("wordpress", "/wp-admin/install.php"),
    ("nextcloud", "/status.php"),
    ("grafana", "/api/health"),
    ("metabase", "/api/health"),
    ("n8n", "/healthz"),
];
/// Proxies and tunnels that decide who reaches the other services, by rules that the import does not see.
const GATEWAYS: &str =
    "cloudflared tailscale newt ngrok wireguard gluetun nginx-proxy caddy-docker-proxy authelia oauth2-proxy";
/// Tools that assist an application.
const TOOLS: &str = "adminer phpmyadmin pgadmin4 mongo-express redis-commander watchtower certbot mc";
/// Words that identify further supporting images (images that are not applications), such as cloud emulators.
const SUPPORTING_WORDS: &str = "maildev mailcatcher mailcrab inbucket smtp4dev localstack azurite s3mock rustfs \
    seaweedfs emulator dynamodb cockroach couchdb neo4j influxdb libsql qdrant weaviate chroma solr pgbouncer pgweb \
    wsproxy redisinsight kibana jaeger zipkin opentelemetry otel prometheus grafana selenium gotenberg tika keycloak \
    inngest soketi";
/// Supporting services and images that are matched by exact name, because these names are too generic to
/// match as substrings.
const SUPPORTING_NAMES: &str = "db database pg cache smtp s3 redis-stack stripe-cli stripe-mock \
    serverless-redis-http local-neon-http-proxy ps-http-sim fake-gcs-server kafka-ui garage aws-cli";
/// Words in the names of services that work in the background.
const WORKER_WORDS: &str = "worker workers cron scheduler sidekiq celery queue beat backup init migrate migration migrations setup \
    celerybeat celeryworker flower";

/// Returns the image name without its registry, namespace and tag, such as `postgres`.
pub(super) fn short_name(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or(image);
    if name.contains("/mssql/") {
        return "mssql";
    }
    name.rsplit('/').next().and_then(|name| name.split(':').next()).unwrap_or(name)
}

fn is_in(list: &str, word: &str) -> bool {
    list.split(' ').any(|item| item == word)
}

pub(super) fn backing_port(short_name: &str) -> Option<u16> {
    BACKING_SERVICES.iter().find(|(names, _)| is_in(names, short_name)).map(|(_, port)| *port)
}

pub(super) fn may_be_http(port: u16) -> bool {
    let is_database = matches!(port, 5432 | 3306 | 27017 | 6379 | 11211 | 5672 | 9092 | 1433);
    !is_database && !OTHER_PROTOCOL_PORTS.contains(&port)
}

pub(super) fn health_path(short_name: &str) -> Option<&'static str> {
    HEALTH_PATHS.iter().find(|(name, _)| *name == short_name).map(|(_, path)| *path)
}

pub(super) fn is_gateway(short_name: &str) -> bool {
    is_in(GATEWAYS, short_name)
}

/// Returns whether a service is unlikely to be what visitors come for.
pub(super) fn is_auxiliary(service: &str, short_name: &str) -> bool {
    is_in(TOOLS, short_name) || is_gateway(short_name) && short_name != "oauth2-proxy" || is_worker(service)
}

pub(super) fn is_worker(service: &str) -> bool {
    service.split(['-', '_', '.']).any(|word| is_in(WORKER_WORDS, word))
}

/// Returns whether the name of a service or image is that of a database or of a tool.
pub(super) fn is_supporting(name: &str) -> bool {
    backing_port(name).is_some()
        || is_in(TOOLS, name)
        || is_in(SUPPORTING_NAMES, name)
        || has_word(name, SUPPORTING_WORDS)
}

pub(super) fn is_proxy(name: &str) -> bool {
    has_word(name, "proxy gateway nginx openresty caddy traefik haproxy httpd apache")
}
