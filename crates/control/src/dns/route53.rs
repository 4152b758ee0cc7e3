//! Amazon Route 53 client: XML requests signed with AWS Signature Version 4.

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac;
use bytes::Bytes;
use http::header::{AUTHORIZATION, HOST};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use jiff::Timestamp;
use url::Url;

use super::{RecordValue, candidate_zones};
use crate::dns::Action;
use crate::provider::{MAX_RESPONSE_BYTES, Provider};
use crate::request::{self, OutboundRequest};
use crate::resolve::SystemResolver;

/// Region and service name used in signatures. Route 53 has only this region.
const REGION: &str = "us-east-1";
const SERVICE: &str = "route53";
const API_VERSION: &str = "2013-04-01";

impl Provider {
    pub(super) async fn change_via_route53(
        &self,
        domain: &str,
        record: &str,
        value: RecordValue<'_>,
        action: Action,
    ) -> Result<(), String> {
        let base_url = format!("{}/{API_VERSION}", self.api_url("https://route53.amazonaws.com"));
        for zone in candidate_zones(domain, "") {
            let zone_listing = self
                .send_signed_request(
                    Method::GET,
                    &format!("{base_url}/hostedzonesbyname?dnsname={zone}&maxitems=1"),
                    "",
                )
                .await?;
            // If no zone has this name, the API returns the zone that sorts next, so check the name.
            if element_text(&zone_listing, "Name") != Some(&format!("{zone}.")) {
                continue;
            }
            let id =
                element_text(&zone_listing, "Id").and_then(|id| id.rsplit('/').next()).unwrap_or_default();
            // Other certificate orders may have values in the same record set.
            let (kind, ttl) = (value.kind(), value.ttl(&self.name));
            let url = format!("{base_url}/hostedzone/{id}/rrset?maxitems=1&name={record}&type={kind}");
            let listing = self.send_signed_request(Method::GET, &url, "").await?;
            let existing_values = parse_values(&listing, record, kind);
            let mut desired_values: Vec<_> =
                existing_values.iter().filter(|v| !value.matches(v)).cloned().collect();
            if action == Action::Add {
                desired_values.push(value.content());
            }
            let (verb, record_values, ttl) = match desired_values.is_empty() {
                false => ("UPSERT", desired_values, ttl),
                true if existing_values.is_empty() => return Ok(()),
                // A deletion must match the existing record set exactly.
                true => (
                    "DELETE",
                    existing_values,
                    element_text(&listing, "TTL").and_then(|ttl| ttl.parse().ok()).unwrap_or(ttl),
                ),
            };
            let records_xml: String = record_values
                .iter()
                .map(|value| format!("<ResourceRecord><Value>{value}</Value></ResourceRecord>"))
                .collect();
            let body = format!(
                "<ChangeResourceRecordSetsRequest xmlns=\"https://route53.amazonaws.com/doc/{API_VERSION}/\"><ChangeBatch><Changes>\
                 <Change><Action>{verb}</Action><ResourceRecordSet><Name>{record}</Name><Type>{kind}</Type><TTL>{ttl}</TTL>\
                 <ResourceRecords>{records_xml}</ResourceRecords>\
                 </ResourceRecordSet></Change></Changes></ChangeBatch></ChangeResourceRecordSetsRequest>"
            );
            return self
                .send_signed_request(Method::POST, &format!("{base_url}/hostedzone/{id}/rrset"), &body)
                .await
                .map(drop);
        }
        Err(format!("the AWS credentials give no access to a zone for {domain}"))
    }

    async fn send_signed_request(&self, method: Method, url: &str, body: &str) -> Result<String, String> {
        let parsed_url = Url::parse(url).map_err(|e| e.to_string())?;
        let now = Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
        let host = match parsed_url.port() {
            Some(port) => format!("{}:{port}", parsed_url.host_str().unwrap_or_default()),
            None => parsed_url.host_str().unwrap_or_default().to_owned(),
        };
        let credentials = (self.setting("access_key"), self.setting("secret_key"));
        let auth_header = authorization_header(credentials, &method, &parsed_url, &host, &now, body);
        let header_value = |text: &str| HeaderValue::from_str(text).map_err(|e| e.to_string());
        let headers = HeaderMap::from_iter([
            (HOST, header_value(&host)?),
            (HeaderName::from_static("x-amz-date"), header_value(&now)?),
            (AUTHORIZATION, header_value(&auth_header)?),
        ]);
        let outbound_request = OutboundRequest {
            method,
            content_type: "application/xml",
            url,
            root_cert: None,
            allow_private: !self.setting("url").is_empty(),
            resolver: &SystemResolver,
            headers,
            body: Bytes::copy_from_slice(body.as_bytes()),
        };
        let (status, response) =
            request::fetch(outbound_request, MAX_RESPONSE_BYTES).await.map_err(|e| e.reason)?;
        let response = String::from_utf8_lossy(&response).into_owned();
        if status.is_success() {
            return Ok(response);
        }
        Err(element_text(&response, "Message")
            .map_or_else(|| format!("the server returned {status}"), str::to_owned))
    }
}

/// Returns the text of the first XML element with this name.
fn element_text<'a>(xml: &'a str, element: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{element}>"))?;
    rest.split_once(&format!("</{element}>")).map(|(text, _)| text)
}

/// Returns the values of the first listed record set if it has this name and type.
fn parse_values(xml: &str, record: &str, kind: &str) -> Vec<String> {
    if element_text(xml, "Name") != Some(&format!("{record}.")) || element_text(xml, "Type") != Some(kind) {
        return Vec::new();
    }
    let raw_values = xml.split("<Value>").skip(1).filter_map(|rest| rest.split("</Value>").next());
    raw_values.map(|value| value.replace("&quot;", "\"")).collect()
}

/// Builds the Signature Version 4 `Authorization` header.
fn authorization_header(
    (access_key, secret_key): (&str, &str),
    method: &Method,
    url: &Url,
    host: &str,
    now: &str,
    body: &str,
) -> String {
    let mut query: Vec<&str> =
        url.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()).collect();
    query.sort_unstable();
    let canonical_request = format!(
        "{method}\n{}\n{}\nhost:{host}\nx-amz-date:{now}\n\nhost;x-amz-date\n{}",
        url.path(),
        query.join("&"),
        hex::encode(digest(&SHA256, body.as_bytes()).as_ref())
    );
    let date_stamp = now.get(..8).unwrap_or(now);
    let credential_scope = format!("{date_stamp}/{REGION}/{SERVICE}/aws4_request");
    let string_to_sign = format!(
        "AWS4-HMAC-SHA256\n{now}\n{credential_scope}\n{}",
        hex::encode(digest(&SHA256, canonical_request.as_bytes()).as_ref())
    );
    let hmac_sha256 = |key: &[u8], text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
    };
    let initial_key = format!("AWS4{secret_key}").into_bytes();
    let key = [date_stamp, REGION, SERVICE, "aws4_request"]
        .iter()
        .fold(initial_key, |key, part| hmac_sha256(&key, part));
    let signature = hex::encode(hmac_sha256(&key, &string_to_sign));
    format!(
        "AWS4-HMAC-SHA256 Credential={access_key}/{credential_scope}, SignedHeaders=host;x-amz-date, Signature={signature}"
    )
}

#[cfg(test)]
mod tests {
    use super::element_text;

    #[test]
    fn extracts_xml_element_text() {
        let xml = "<A><HostedZone><Id>/hostedzone/Z1</Id><Name>example.com.</Name></HostedZone></A>";
        assert_eq!(
            (element_text(xml, "Id"), element_text(xml, "Name")),
            (Some("/hostedzone/Z1"), Some("example.com."))
        );
        assert_eq!(element_text(xml, "Message"), None);
    }
}
