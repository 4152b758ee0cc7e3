//! Providers, as stand-ins that were written from the documentation of their APIs.

use std::sync::Mutex;

use serde_json::json;

use super::{Act, Record};
use crate::mock::Mock;
use crate::provider::Provider;

const NAME: &str = "*.shop.example.com";
const HOST: &str = "lb.example.com";
const RECORD: &str = "_acme-challenge.shop.example.com";

fn address(ip: &str) -> Record<'static> {
    Record::Address(ip.parse().unwrap())
}

#[tokio::test]
async fn cloudflare() {
    let mock = Mock::start(|asked, _| {
        let answer = match asked {
            "GET /zones?name=example.com" => json!({ "success": true, "result": [{ "id": "z1" }] }),
            zones if zones.starts_with("GET /zones?name=") => json!({ "success": true, "result": [] }),
            list if list.starts_with("GET /zones/z1/dns_records") => {
                json!({ "result": [{ "id": "r0", "content": "\"other\"" }, { "id": "r1", "content": "\"proof\"" },
                    { "id": "r2", "content": "2001:0db8:0::1" }] })
            }
            _ => json!({ "success": true, "result": {} }),
        };
        (200, answer.to_string())
    })
    .await;
    let provider = Provider::of("cloudflare", &[("token", "t"), ("url", &mock.url)]);
    provider.change(NAME, "proof", Act::Add).await.unwrap();
    let (asked, body) = mock.asked().pop().unwrap();
    assert_eq!(asked, "POST /zones/z1/dns_records");
    assert!(body.contains(RECORD) && body.contains("TXT") && body.contains("proof"), "{body}");
    provider.change(NAME, "proof", Act::Remove).await.unwrap();
    assert_eq!(mock.asked().pop().unwrap().0, "DELETE /zones/z1/dns_records/r1");
    provider.change_record(HOST, HOST, address("2001:db8::1"), Act::Add).await.unwrap();
    let record = json!({ "type": "AAAA", "name": HOST, "content": "2001:db8::1", "ttl": 60 });
    assert_eq!(mock.asked().pop().unwrap().1, record.to_string());
    provider.change_record(HOST, HOST, address("2001:db8::1"), Act::Remove).await.unwrap();
    assert_eq!(mock.asked().pop().unwrap().0, "DELETE /zones/z1/dns_records/r2");
    let why = provider.change("shop.example.org", "proof", Act::Add).await.unwrap_err();
    assert!(why.contains("the token sees no zone for shop.example.org"), "{why}");
}

#[tokio::test]
async fn hetzner() {
    let mock = Mock::start(|asked, _| match asked {
        "GET /zones/example.com" => (200, json!({ "zone": { "id": 1 } }).to_string()),
        zone if zone.starts_with("GET /zones/") => {
            (404, json!({ "error": { "code": "not_found" } }).to_string())
        }
        _ => (201, json!({ "action": { "status": "running" } }).to_string()),
    })
    .await;
    let provider = Provider::of("hetzner", &[("token", "t"), ("url", &mock.url)]);
    provider.change(NAME, "proof", Act::Add).await.unwrap();
    provider.change(NAME, "proof", Act::Remove).await.unwrap();
    let changes: Vec<_> = mock.asked().into_iter().filter(|(asked, _)| asked.starts_with("POST")).collect();
    let of = |word: &str| format!("POST /zones/example.com/rrsets/_acme-challenge.shop/TXT/actions/{word}");
    assert_eq!((&changes[0].0, &changes[1].0), (&of("add_records"), &of("remove_records")));
    assert!(changes[0].1.contains("proof"), "{changes:?}");
    provider.change_record("example.com", "example.com", address("192.0.2.1"), Act::Add).await.unwrap();
    let body = json!({ "ttl": 60, "records": [{ "value": "192.0.2.1" }] }).to_string();
    assert_eq!(
        mock.asked().pop().unwrap(),
        ("POST /zones/example.com/rrsets/@/A/actions/add_records".to_owned(), body)
    );
}

/// A wildcard and the name above it are proven by two values of one record.
#[tokio::test]
async fn route53_keeps_the_value_of_another_order() {
    let values = Mutex::new(vec!["other".to_owned()]);
    let mock = Mock::start(move |asked, body| {
        let mut values = values.lock().unwrap();
        let records = |values: &[String]| {
            let all: String = values.iter().map(|v| format!("<ResourceRecord><Value>&quot;{v}&quot;</Value></ResourceRecord>")).collect();
            format!("<R><ResourceRecordSet><Name>{RECORD}.</Name><Type>TXT</Type><ResourceRecords>{all}</ResourceRecords></ResourceRecordSet></R>")
        };
        if asked.contains("hostedzonesbyname?dnsname=example.com") {
            (200, "<R><HostedZone><Id>/hostedzone/Z1</Id><Name>example.com.</Name></HostedZone></R>".to_owned())
        } else if asked.contains("hostedzonesbyname") {
            (200, "<R><HostedZone><Id>/hostedzone/Z9</Id><Name>other.net.</Name></HostedZone></R>".to_owned())
        } else if asked.starts_with("GET /2013-04-01/hostedzone/Z1/rrset?") {
            (200, records(&values))
        } else {
            let sent = body.split("<Value>\"").skip(1).filter_map(|rest| rest.split('"').next());
            *values = if body.contains("DELETE") { Vec::new() } else { sent.map(str::to_owned).collect() };
            (200, "<R/>".to_owned())
        }
    })
    .await;
    let provider = Provider::of("route53", &[("access_key", "a"), ("secret_key", "s"), ("url", &mock.url)]);
    let last = || mock.asked().pop().unwrap().1;
    provider.change(NAME, "proof", Act::Add).await.unwrap();
    assert!(last().contains("UPSERT") && last().contains("other") && last().contains("proof"), "{}", last());
    provider.change(NAME, "other", Act::Remove).await.unwrap();
    assert!(last().contains("UPSERT") && !last().contains("other"), "{}", last());
    provider.change(NAME, "proof", Act::Remove).await.unwrap();
    assert!(last().contains("DELETE") && last().contains("proof"), "{}", last());
    provider.change_record(HOST, HOST, address("192.0.2.1"), Act::Add).await.unwrap();
    let record = "<Type>A</Type><TTL>30</TTL><ResourceRecords><ResourceRecord><Value>192.0.2.1</Value></ResourceRecord></";
    assert!(last().contains(record), "{}", last());
}

#[tokio::test]
async fn a_program_of_ones_own() {
    let place = tempfile::tempdir().unwrap();
    let (program, told) = (place.path().join("dns"), place.path().join("told"));
    std::fs::write(
        &program,
        "#!/bin/sh\necho \"$TOKEN $*\" >>\"$FILE\"\n[ \"$1\" = add ] || { echo no >&2; exit 1; }\n",
    )
    .unwrap();
    std::fs::set_permissions(&program, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let (run, file) = (program.display().to_string(), told.display().to_string());
    let provider = Provider::of("command", &[("run", &run), ("FILE", &file), ("TOKEN", "t")]);
    provider.change("example.com", "proof", Act::Add).await.unwrap();
    assert_eq!(std::fs::read_to_string(&told).unwrap(), "t add _acme-challenge.example.com proof\n");
    let why = provider.change("example.com", "proof", Act::Remove).await.unwrap_err();
    assert!(why.ends_with("dns failed: no"), "{why}");
    assert!(provider.change_record(HOST, HOST, address("192.0.2.1"), Act::Add).await.is_err());
    assert!(std::fs::read_to_string(&told).unwrap().ends_with("t add-address lb.example.com 192.0.2.1\n"));
}
