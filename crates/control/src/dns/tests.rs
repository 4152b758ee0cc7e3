//! Tests of DNS providers against mocks based on their API documentation.

use std::sync::Mutex;

use serde_json::json;

use super::{Action, RecordValue};
use crate::mock::MockHttpServer;
use crate::provider::Provider;

const WILDCARD_NAME: &str = "*.shop.example.com";
const HOST: &str = "lb.example.com";
const CHALLENGE_RECORD: &str = "_acme-challenge.shop.example.com";

fn address_record(ip: &str) -> RecordValue<'static> {
    RecordValue::Address(ip.parse().unwrap())
}

#[tokio::test]
async fn changes_cloudflare_records() {
    let mock = MockHttpServer::start(|request, _| {
        let response = match request {
            "GET /zones?name=example.com" => json!({ "success": true, "result": [{ "id": "z1" }] }),
            line if line.starts_with("GET /zones?name=") => json!({ "success": true, "result": [] }),
            line if line.starts_with("GET /zones/z1/dns_records") => {
                json!({ "result": [{ "id": "r0", "content": "\"other\"" }, { "id": "r1", "content": "\"proof\"" },
                    { "id": "r2", "content": "2001:0db8:0::1" }] })
            }
            _ => json!({ "success": true, "result": {} }),
        };
        (200, response.to_string())
    })
    .await;
    let provider = Provider::with_settings("cloudflare", &[("token", "t"), ("url", &mock.url)]);
    provider.change_challenge_record(WILDCARD_NAME, "proof", Action::Add).await.unwrap();
    let (request, body) = mock.requests().pop().unwrap();
    assert_eq!(request, "POST /zones/z1/dns_records");
    assert!(body.contains(CHALLENGE_RECORD) && body.contains("TXT") && body.contains("proof"), "{body}");
    provider.change_challenge_record(WILDCARD_NAME, "proof", Action::Remove).await.unwrap();
    assert_eq!(mock.requests().pop().unwrap().0, "DELETE /zones/z1/dns_records/r1");
    provider.change_record(HOST, HOST, address_record("2001:db8::1"), Action::Add).await.unwrap();
    let record = json!({ "type": "AAAA", "name": HOST, "content": "2001:db8::1", "ttl": 60 });
    assert_eq!(mock.requests().pop().unwrap().1, record.to_string());
    provider.change_record(HOST, HOST, address_record("2001:db8::1"), Action::Remove).await.unwrap();
    assert_eq!(mock.requests().pop().unwrap().0, "DELETE /zones/z1/dns_records/r2");
    let error = provider.change_challenge_record("shop.example.org", "proof", Action::Add).await.unwrap_err();
    assert!(error.contains("the token has no access to a zone for shop.example.org"), "{error}");
}

#[tokio::test]
async fn changes_hetzner_records() {
    let mock = MockHttpServer::start(|request, _| match request {
        "GET /zones/example.com" => (200, json!({ "zone": { "id": 1 } }).to_string()),
        line if line.starts_with("GET /zones/") => {
            (404, json!({ "error": { "code": "not_found" } }).to_string())
        }
        _ => (201, json!({ "action": { "status": "running" } }).to_string()),
    })
    .await;
    let provider = Provider::with_settings("hetzner", &[("token", "t"), ("url", &mock.url)]);
    provider.change_challenge_record(WILDCARD_NAME, "proof", Action::Add).await.unwrap();
    provider.change_challenge_record(WILDCARD_NAME, "proof", Action::Remove).await.unwrap();
    let changes: Vec<_> =
        mock.requests().into_iter().filter(|(request, _)| request.starts_with("POST")).collect();
    let action_request =
        |verb: &str| format!("POST /zones/example.com/rrsets/_acme-challenge.shop/TXT/actions/{verb}");
    assert_eq!(
        (&changes[0].0, &changes[1].0),
        (&action_request("add_records"), &action_request("remove_records"))
    );
    assert!(changes[0].1.contains("proof"), "{changes:?}");
    provider
        .change_record("example.com", "example.com", address_record("192.0.2.1"), Action::Add)
        .await
        .unwrap();
    let body = json!({ "ttl": 60, "records": [{ "value": "192.0.2.1" }] }).to_string();
    assert_eq!(
        mock.requests().pop().unwrap(),
        ("POST /zones/example.com/rrsets/@/A/actions/add_records".to_owned(), body)
    );
}

/// A wildcard and its base domain are validated by two values in the same record set.
#[tokio::test]
async fn route53_preserves_other_txt_values() {
    let values = Mutex::new(vec!["other".to_owned()]);
    let mock = MockHttpServer::start(move |request, body| {
        let mut values = values.lock().unwrap();
        let record_set_xml = |values: &[String]| {
            let records_xml: String = values.iter().map(|v| format!("<ResourceRecord><Value>&quot;{v}&quot;</Value></ResourceRecord>")).collect();
            format!("<R><ResourceRecordSet><Name>{CHALLENGE_RECORD}.</Name><Type>TXT</Type><ResourceRecords>{records_xml}</ResourceRecords></ResourceRecordSet></R>")
        };
        if request.contains("hostedzonesbyname?dnsname=example.com") {
            (200, "<R><HostedZone><Id>/hostedzone/Z1</Id><Name>example.com.</Name></HostedZone></R>".to_owned())
        } else if request.contains("hostedzonesbyname") {
            (200, "<R><HostedZone><Id>/hostedzone/Z9</Id><Name>other.net.</Name></HostedZone></R>".to_owned())
        } else if request.starts_with("GET /2013-04-01/hostedzone/Z1/rrset?") {
            (200, record_set_xml(&values))
        } else {
            let sent_values = body.split("<Value>\"").skip(1).filter_map(|rest| rest.split('"').next());
            *values = if body.contains("DELETE") { Vec::new() } else { sent_values.map(str::to_owned).collect() };
            (200, "<R/>".to_owned())
        }
    })
    .await;
    let provider =
        Provider::with_settings("route53", &[("access_key", "a"), ("secret_key", "s"), ("url", &mock.url)]);
    let last_body = || mock.requests().pop().unwrap().1;
    provider.change_challenge_record(WILDCARD_NAME, "proof", Action::Add).await.unwrap();
    assert!(
        last_body().contains("UPSERT") && last_body().contains("other") && last_body().contains("proof"),
        "{}",
        last_body()
    );
    provider.change_challenge_record(WILDCARD_NAME, "other", Action::Remove).await.unwrap();
    assert!(last_body().contains("UPSERT") && !last_body().contains("other"), "{}", last_body());
    provider.change_challenge_record(WILDCARD_NAME, "proof", Action::Remove).await.unwrap();
    assert!(last_body().contains("DELETE") && last_body().contains("proof"), "{}", last_body());
    provider.change_record(HOST, HOST, address_record("192.0.2.1"), Action::Add).await.unwrap();
    let record = "<Type>A</Type><TTL>30</TTL><ResourceRecords><ResourceRecord><Value>192.0.2.1</Value></ResourceRecord></";
    assert!(last_body().contains(record), "{}", last_body());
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
    provider.change_challenge_record("example.com", "proof", Action::Add).await.unwrap();
    assert_eq!(std::fs::read_to_string(&output_file).unwrap(), "t add _acme-challenge.example.com proof\n");
    let error = provider.change_challenge_record("example.com", "proof", Action::Remove).await.unwrap_err();
    assert!(error.ends_with("dns failed: no"), "{error}");
    assert!(provider.change_record(HOST, HOST, address_record("192.0.2.1"), Action::Add).await.is_err());
    assert!(
        std::fs::read_to_string(&output_file).unwrap().ends_with("t add-address lb.example.com 192.0.2.1\n")
    );
}
