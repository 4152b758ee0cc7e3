//! Tests with a name that has records before Temps manages it. The mocks keep their records, and refuse what the
//! providers refuse.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{HOST, address_record, last_change, route53, route53_change};
use crate::dns::Action;
use crate::mock::MockHttpServer;
use crate::provider::Provider;

const OLD: &str = "192.0.2.1";
const NEW: &str = "192.0.2.2";

/// Adds `ip` twice, and checks that the second time changes nothing.
async fn add(provider: &str, mock: &MockHttpServer, ip: &str) {
    let provider = Provider::with_settings(provider, &[("token", "t"), ("url", &mock.url)]);
    provider.change_record(HOST, address_record(ip), Action::Add).await.unwrap();
    let count = mock.requests().len();
    provider.change_record(HOST, address_record(ip), Action::Add).await.unwrap();
    assert!(mock.requests()[count..].iter().all(|(request, _)| request.starts_with("GET")));
}

async fn start_hetzner(set: Arc<Mutex<Value>>) -> MockHttpServer {
    MockHttpServer::start(move |request, body| {
        let (mut set, body) = (set.lock(), serde_json::from_str::<Value>(body).unwrap_or_default());
        let error = |status, message: &str| (status, json!({ "error": { "message": message } }).to_string());
        match (request, request.strip_prefix("POST /zones/example.com/rrsets/lb/A/actions/")) {
            ("GET /zones/example.com", _) => return (200, "{}".to_owned()),
            ("GET /zones/example.com/rrsets/lb/A", _) => return (200, json!({ "rrset": *set }).to_string()),
            (_, Some("change_ttl")) => set["ttl"] = body["ttl"].clone(),
            (_, Some("add_records")) if body["ttl"] != set["ttl"] => {
                return error(422, "differing record TTLs");
            }
            (_, Some("add_records")) => {
                set["records"].as_array_mut().unwrap().push(body["records"][0].clone())
            }
            _ => return error(404, "not found"),
        }
        (201, json!({ "action": { "id": 1, "status": "success" } }).to_string())
    })
    .await
}

#[tokio::test]
async fn hetzner_shortens_the_ttl() {
    // A set without a TTL has the zone's default.
    for ttl in [json!(3600), Value::Null] {
        for (ip, records) in
            [(OLD, json!([{ "value": OLD }])), (NEW, json!([{ "value": OLD }, { "value": NEW }]))]
        {
            let set = Arc::new(Mutex::new(json!({ "ttl": ttl, "records": [{ "value": OLD }] })));
            add("hetzner", &start_hetzner(Arc::clone(&set)).await, ip).await;
            assert_eq!(*set.lock(), json!({ "ttl": 60, "records": records }));
        }
    }
}

/// A record's type, content, TTL and proxy setting. Its position is its ID.
type Record = (String, String, u64, bool);

fn record(kind: &str, content: &str, ttl: u64, is_proxied: bool) -> Record {
    (kind.to_owned(), content.to_owned(), ttl, is_proxied)
}

async fn start_cloudflare(records: Arc<Mutex<Vec<Record>>>) -> MockHttpServer {
    MockHttpServer::start(move |request, body| {
        let (mut records, body) = (records.lock(), serde_json::from_str::<Value>(body).unwrap_or_default());
        let text = |field: &str| body[field].as_str().unwrap();
        let ttl = |is_proxied| if is_proxied { 1 } else { body["ttl"].as_u64().unwrap() };
        let mut result = json!([]);
        if request == "GET /zones?name=example.com" {
            result = json!([{ "id": "z1" }]);
        } else if let Some(query) = request.strip_prefix("GET /zones/z1/dns_records?type=") {
            let listed = records.iter().enumerate().filter(|(_, record)| query == format!("{}&name={HOST}", record.0));
            let to_json = |(id, record): (usize, &Record)| {
                json!({ "id": id.to_string(), "content": record.1, "ttl": record.2, "proxied": record.3 })
            };
            result = listed.map(to_json).collect();
        } else if let Some(id) = request.strip_prefix("PATCH /zones/z1/dns_records/") {
            let record = &mut records[id.parse::<usize>().unwrap()];
            record.3 = body["proxied"].as_bool().unwrap_or(record.3);
            record.2 = ttl(record.3);
        } else if request == "POST /zones/z1/dns_records" {
            if records.iter().any(|record| record.1 == text("content")) {
                let error = json!({ "code": 81058, "message": "An identical record already exists." });
                return (400, json!({ "errors": [error] }).to_string());
            }
            let is_proxied = body["proxied"] == true;
            records.push(record(text("type"), text("content"), ttl(is_proxied), is_proxied));
        }
        (200, json!({ "result": result }).to_string())
    })
    .await
}

#[tokio::test]
async fn cloudflare_shortens_the_ttl_and_keeps_the_proxy_setting() {
    let (direct, proxied) = (|ip| record("A", ip, 60, false), |ip| record("A", ip, 1, true));
    for (before, ip, after) in [
        (record("A", OLD, 3600, false), OLD, vec![direct(OLD)]),
        // The automatic TTL is five minutes.
        (record("A", OLD, 1, false), NEW, vec![direct(OLD), direct(NEW)]),
        (proxied(OLD), OLD, vec![proxied(OLD)]),
        (proxied(OLD), NEW, vec![proxied(OLD), proxied(NEW)]),
        (proxied(OLD), "2001:db8::1", vec![proxied(OLD), record("AAAA", "2001:db8::1", 1, true)]),
    ] {
        let records = Arc::new(Mutex::new(vec![before]));
        add("cloudflare", &start_cloudflare(Arc::clone(&records)).await, ip).await;
        assert_eq!(*records.lock(), after);
    }
}

#[tokio::test]
async fn route53_shortens_the_ttl() {
    let records =
        format!("<ResourceRecords><ResourceRecord><Value>{OLD}</Value></ResourceRecord></ResourceRecords>");
    let set = format!(
        "<ResourceRecordSet><Name>{HOST}.</Name><Type>A</Type><TTL>3600</TTL>{records}</ResourceRecordSet>"
    );
    let mock = MockHttpServer::start(move |request, _| {
        if request.contains("hostedzonesbyname") {
            (200, "<HostedZone><Id>/hostedzone/Z1</Id><Name>example.com.</Name></HostedZone>".to_owned())
        } else if request.starts_with("GET") {
            (200, set.clone())
        } else {
            route53_change("PENDING")
        }
    })
    .await;
    route53(&mock, "").change_record(HOST, address_record(OLD), Action::Add).await.unwrap();
    let (_, body) = last_change(&mock);
    assert!(body.contains("UPSERT") && body.contains(&format!("<TTL>30</TTL>{records}")), "{body}");
}
