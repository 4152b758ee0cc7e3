//! Tests of the DNS providers that cannot run locally, against mocks based on their API documentation.

mod existing;

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::json;

use super::{Action, RecordValue};
use crate::mock::MockHttpServer;
use crate::provider::Provider;

const WILDCARD_NAME: &str = "*.shop.example.com";
const HOST: &str = "lb.example.com";
const CHALLENGE_RECORD: &str = "_acme-challenge.shop.example.com";
const PROOF: RecordValue<'static> = RecordValue::Text("proof");

fn address_record(ip: &str) -> RecordValue<'static> {
    RecordValue::Address(ip.parse().unwrap())
}

/// Returns the request line and body of the last request that changed something.
fn last_change(mock: &MockHttpServer) -> (String, String) {
    mock.requests().into_iter().rfind(|(request, _)| !request.starts_with("GET")).unwrap()
}

#[test]
fn honours_stored_waits_and_tolerates_malformed_ones() {
    let wait = |text| Provider::with_settings("cloudflare", &[("wait", text)]).propagation_delay().as_secs();
    assert_eq!(["", "45", "120s", "2m", "9h", "soon"].map(wait), [10, 45, 120, 120, 3_600, 10]);
}

#[tokio::test]
async fn changes_cloudflare_records() {
    let mock = MockHttpServer::start(|request, _| {
        let result = match request {
            "GET /zones?name=example.com" => json!([{ "id": "z1", "name": "example.com" }]),
            "GET /zones/z1/dns_records?type=CNAME&name=_acme-challenge.moved.example.com" => {
                json!([{ "id": "r3", "content": "moved.acme.example.com" }])
            }
            "GET /zones/z1/dns_records?type=CNAME&name=_acme-challenge.loop.example.com" => {
                json!([{ "id": "r4", "content": "_acme-challenge.loop.example.com" }])
            }
            line if line.starts_with("GET /zones?name=") || line.contains("type=CNAME") => json!([]),
            line if line.starts_with("GET /zones/z1/dns_records") => {
                json!([{ "id": "r0", "content": "\"other\"" }, { "id": "r1", "content": "\"proof\"" },
                    { "id": "r2", "content": "2001:0db8:0::1" }])
            }
            _ => json!({ "id": "r1" }),
        };
        (200, json!({ "success": true, "errors": [], "result": result }).to_string())
    })
    .await;
    let provider = Provider::with_settings("cloudflare", &[("token", "t"), ("url", &mock.url)]);
    assert_eq!(provider.challenge_record(WILDCARD_NAME).await.unwrap(), CHALLENGE_RECORD);
    assert_eq!(provider.challenge_record("moved.example.com").await.unwrap(), "moved.acme.example.com");
    assert!(provider.challenge_record("loop.example.com").await.unwrap_err().contains("form a loop"));
    provider.change_record(CHALLENGE_RECORD, RecordValue::Text("new"), Action::Add).await.unwrap();
    let record = json!({ "type": "TXT", "name": CHALLENGE_RECORD, "content": "\"new\"", "ttl": 60 });
    assert_eq!(last_change(&mock), ("POST /zones/z1/dns_records".to_owned(), record.to_string()));
    provider.change_record(CHALLENGE_RECORD, PROOF, Action::Remove).await.unwrap();
    assert_eq!(last_change(&mock).0, "DELETE /zones/z1/dns_records/r1");
    provider.change_record(HOST, address_record("2001:db8::2"), Action::Add).await.unwrap();
    let record = json!({ "type": "AAAA", "name": HOST, "content": "2001:db8::2", "ttl": 60 });
    assert_eq!(last_change(&mock).1, record.to_string());
    provider.change_record(HOST, address_record("2001:db8::1"), Action::Remove).await.unwrap();
    assert_eq!(last_change(&mock).0, "DELETE /zones/z1/dns_records/r2");
    let error = provider.change_record("shop.example.org", PROOF, Action::Add).await.unwrap_err();
    assert!(error.contains("the token has no access to a zone for shop.example.org"), "{error}");
}

#[tokio::test]
async fn changes_hetzner_records_and_waits_for_action() {
    let mock = MockHttpServer::start(|request, body| {
        let record_set = |value: &str| json!({ "rrset": { "ttl": 60, "records": [{ "value": value }] } });
        let action =
            |id: u32, status: &str| json!({ "action": { "id": id, "status": status, "error": null } });
        let (status, response) = match request {
            "GET /zones/example.com" => (200, json!({ "zone": { "id": 1, "name": "example.com" } })),
            "GET /zones/example.com/rrsets/@/AAAA" => (200, record_set("2001:db8:0::1")),
            "GET /zones/example.com/rrsets/_acme-challenge.moved/CNAME" => (200, record_set("moved.acme")),
            "GET /actions/1" => (200, action(1, "success")),
            "GET /actions/2" => {
                let error = json!({ "code": "action_failed", "message": "Action failed" });
                (200, json!({ "action": { "id": 2, "status": "error", "error": error } }))
            }
            line if line.starts_with("GET") => (404, json!({ "error": { "code": "not_found" } })),
            _ => (201, action(if body.contains("doomed") { 2 } else { 1 }, "running")),
        };
        (status, response.to_string())
    })
    .await;
    let provider = Provider::with_settings("hetzner", &[("token", "t"), ("url", &mock.url)]);
    assert_eq!(provider.challenge_record("moved.example.com").await.unwrap(), "moved.acme.example.com");
    provider.change_record(CHALLENGE_RECORD, PROOF, Action::Add).await.unwrap();
    assert_eq!(mock.requests().pop().unwrap().0, "GET /actions/1");
    let addition = (
        "POST /zones/example.com/rrsets/_acme-challenge.shop/TXT/actions/add_records".to_owned(),
        json!({ "ttl": 60, "records": [{ "value": "\"proof\"" }] }).to_string(),
    );
    assert_eq!(last_change(&mock), addition);

    // Adding a record that exists, or removing one that does not, starts no action.
    provider.change_record("example.com", address_record("2001:db8::1"), Action::Add).await.unwrap();
    provider.change_record("example.com", address_record("192.0.2.1"), Action::Remove).await.unwrap();
    assert_eq!(last_change(&mock), addition);
    provider.change_record("example.com", address_record("2001:db8::1"), Action::Remove).await.unwrap();
    let (request, body) = last_change(&mock);
    assert_eq!(request, "POST /zones/example.com/rrsets/@/AAAA/actions/remove_records");
    assert_eq!(body, json!({ "records": [{ "value": "2001:db8:0::1" }] }).to_string());

    let error = provider.change_record(CHALLENGE_RECORD, RecordValue::Text("doomed"), Action::Add).await;
    assert_eq!(error.unwrap_err(), "DNS provider hetzner: the change failed: Action failed");
}

/// Mocks an AWS account whose first request is throttled. Its challenge record already has the value `other`.
async fn start_route53(change_status: fn(u32) -> (u16, String)) -> MockHttpServer {
    let values = Mutex::new(vec!["other".to_owned()]);
    let (request_count, poll_count) = (AtomicU32::new(0), AtomicU32::new(0));
    MockHttpServer::start(move |request, body| {
        let mut values = values.lock();
        if request_count.fetch_add(1, Ordering::SeqCst) == 0 {
            return route53_error(400, "Throttling");
        }
        if request == "GET /2013-04-01/change/C1" {
            return change_status(poll_count.fetch_add(1, Ordering::SeqCst));
        }
        if request.contains("hostedzonesbyname") {
            let zones = [("ZPRIVATE", "example.com", true), ("ZPUBLIC", "example.com", false), ("ZINNER", "inner.example.com", true)];
            let zones = zones.map(|(id, name, is_private)| {
                format!("<HostedZone><Id>/hostedzone/{id}</Id><Name>{name}.</Name><Config><PrivateZone>{is_private}</PrivateZone></Config></HostedZone>")
            });
            return (200, format!("<ListHostedZonesByNameResponse><HostedZones>{}</HostedZones></ListHostedZonesByNameResponse>", zones.concat()));
        }
        if request.starts_with("POST") {
            let sent_values = body.split("<Value>\"").skip(1).filter_map(|rest| rest.split('"').next());
            *values = if body.contains("DELETE") { Vec::new() } else { sent_values.map(str::to_owned).collect() };
            return route53_change("PENDING");
        }
        let (name, kind, values) = if request.ends_with("name=_acme-challenge.moved.example.com&type=CNAME") {
            ("_acme-challenge.moved.example.com", "CNAME", vec!["moved.acme.example.com.".to_owned()])
        } else {
            (CHALLENGE_RECORD, "TXT", values.iter().map(|value| format!("&quot;{value}&quot;")).collect())
        };
        let records: String = values.iter().map(|v| format!("<ResourceRecord><Value>{v}</Value></ResourceRecord>")).collect();
        (200, format!("<ResourceRecordSet><Name>{name}.</Name><Type>{kind}</Type><TTL>7</TTL><ResourceRecords>{records}</ResourceRecords></ResourceRecordSet>"))
    })
    .await
}

fn route53_change(status: &str) -> (u16, String) {
    (200, format!("<ChangeInfo><Id>/change/C1</Id><Status>{status}</Status></ChangeInfo>"))
}

fn route53_error(status: u16, code: &str) -> (u16, String) {
    (
        status,
        format!("<ErrorResponse><Error><Code>{code}</Code><Message>No</Message></Error></ErrorResponse>"),
    )
}

fn route53(mock: &MockHttpServer, zone_id: &str) -> Provider {
    Provider::with_settings(
        "route53",
        &[("access_key", "a"), ("secret_key", "s"), ("url", &mock.url), ("zone_id", zone_id)],
    )
}

#[tokio::test]
async fn route53_publishes_challenge_in_public_zone_and_waits_for_sync() {
    let mock = start_route53(|polls| route53_change(if polls == 0 { "PENDING" } else { "INSYNC" })).await;
    let provider = route53(&mock, "");
    assert_eq!(provider.challenge_record(WILDCARD_NAME).await.unwrap(), CHALLENGE_RECORD);
    assert_eq!(provider.challenge_record("moved.example.com").await.unwrap(), "moved.acme.example.com");
    provider.change_record(CHALLENGE_RECORD, PROOF, Action::Add).await.unwrap();
    let (request, body) = last_change(&mock);
    assert_eq!(request, "POST /2013-04-01/hostedzone/ZPUBLIC/rrset");
    assert!(["UPSERT", "<TTL>1<", "other", "proof"].iter().all(|part| body.contains(part)), "{body}");
    assert_eq!(mock.requests().iter().filter(|(request, _)| request.ends_with("/change/C1")).count(), 2);

    provider.change_record(CHALLENGE_RECORD, RecordValue::Text("other"), Action::Remove).await.unwrap();
    let (_, body) = last_change(&mock);
    assert!(body.contains("UPSERT") && !body.contains("other"), "{body}");
    provider.change_record(CHALLENGE_RECORD, PROOF, Action::Remove).await.unwrap();
    let (_, body) = last_change(&mock);
    assert!(["DELETE", "<TTL>7<", "proof"].iter().all(|part| body.contains(part)), "{body}");
}

#[tokio::test]
async fn route53_waits_without_permission_to_read_changes() {
    let mock = start_route53(|_| route53_error(403, "AccessDenied")).await;
    let provider = route53(&mock, "");
    let mut change = std::pin::pin!(provider.change_record(CHALLENGE_RECORD, PROOF, Action::Add));
    let was_denied = || mock.requests().iter().any(|(request, _)| request.ends_with("/change/C1"));
    loop {
        let is_last_round = was_denied();
        let result = tokio::time::timeout(Duration::from_millis(300), &mut change).await;
        assert!(result.is_err(), "the change must neither fail nor count as complete: {result:?}");
        if is_last_round {
            break;
        }
    }
}

#[tokio::test]
async fn route53_puts_addresses_in_closest_or_configured_zone() {
    let mock = start_route53(|_| route53_change("PENDING")).await;
    let address = address_record("192.0.2.1");
    for (zone_id, host, zone) in
        [("", HOST, "ZPUBLIC"), ("", "lb.inner.example.com", "ZINNER"), ("ZPRIVATE", HOST, "ZPRIVATE")]
    {
        route53(&mock, zone_id).change_record(host, address, Action::Add).await.unwrap();
        let (request, body) = last_change(&mock);
        assert_eq!(request, format!("POST /2013-04-01/hostedzone/{zone}/rrset"));
        assert!(
            body.contains("<Type>A</Type><TTL>30</TTL><ResourceRecords><ResourceRecord><Value>192.0.2.1<"),
            "{body}"
        );
    }
    let error = route53(&mock, "ZINNER").change_record(HOST, address, Action::Add).await.unwrap_err();
    assert!(error.contains("the hosted zone ZINNER does not contain lb.example.com"), "{error}");
}

#[tokio::test]
async fn command_provider_runs_user_program() {
    let dir = tempfile::tempdir().unwrap();
    let (program, output_file) = (dir.path().join("dns"), dir.path().join("told"));
    std::fs::write(
        &program,
        "#!/bin/sh\necho \"$TOKEN $*\" >>\"$FILE\"\n[ \"$1\" = add ] || { echo no >&2; exit 1; }\n",
    )
    .unwrap();
    std::fs::set_permissions(&program, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let (program_path, output_path) = (program.display().to_string(), output_file.display().to_string());
    let provider =
        Provider::with_settings("command", &[("run", &program_path), ("FILE", &output_path), ("TOKEN", "t")]);
    let record = provider.challenge_record("example.com").await.unwrap();
    provider.change_record(&record, PROOF, Action::Add).await.unwrap();
    assert_eq!(std::fs::read_to_string(&output_file).unwrap(), "t add _acme-challenge.example.com proof\n");
    let error = provider.change_record(&record, PROOF, Action::Remove).await.unwrap_err();
    assert!(error.ends_with("dns failed: no"), "{error}");
    assert!(provider.change_record(HOST, address_record("192.0.2.1"), Action::Add).await.is_err());
    assert!(
        std::fs::read_to_string(&output_file).unwrap().ends_with("t add-address lb.example.com 192.0.2.1\n")
    );
}
