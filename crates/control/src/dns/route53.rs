//! Amazon Route 53 client: XML requests signed with AWS Signature Version 4.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac;
use http::header::{AUTHORIZATION, HOST};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use jiff::Timestamp;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;
use url::Url;

use super::{Action, Alias, RecordValue, STATUS_POLL_INTERVAL, candidate_zones};
use crate::provider::Provider;
use crate::request::host_header;

/// Region and service name used in signatures. Route 53 has only this region.
const REGION: &str = "us-east-1";
const SERVICE: &str = "route53";
const API_VERSION: &str = "2013-04-01";
/// According to AWS, changes generally reach all name servers within this time.
const SYNC_TIME: Duration = Duration::from_secs(60);
/// Route 53 allows five requests per second and account, and one change of a zone at a time.
const BUSY_ERRORS: [&str; 2] = ["Throttling", "PriorRequestNotComplete"];
const MAX_BUSY_RETRIES: u32 = 3;

impl Provider {
    pub(super) async fn alias_at_route53(&self, record: &str) -> Result<Alias, String> {
        let Some(zone) = self.route53_zone(record).await? else {
            return Ok(Alias::Unknown);
        };
        let (targets, _) = self.route53_records(&zone, record, "CNAME").await?;
        Ok(targets.into_iter().next().map_or(Alias::Absent, Alias::Target))
    }

    /// Returns once a new challenge has reached all name servers. Address changes do not wait, because the
    /// next change of a failover must follow at once.
    pub(super) async fn change_via_route53(
        &self,
        record: &str,
        value: RecordValue<'_>,
        action: Action,
    ) -> Result<(), String> {
        let zone = self.route53_zone(record).await?.ok_or_else(|| match self.setting("zone_id") {
            "" => format!("the AWS credentials give no access to a zone for {record}"),
            id => format!("the hosted zone {id} does not contain {record}; check `zone_id`"),
        })?;
        let kind = value.kind();
        let (existing_values, existing_ttl) = self.route53_records(&zone, record, kind).await?;
        let mut desired_values: Vec<_> =
            existing_values.iter().filter(|v| !value.matches(v)).cloned().collect();
        if action == Action::Add {
            desired_values.push(value.content());
        } else if desired_values == existing_values {
            return Ok(());
        }
        let (verb, values, ttl) = if desired_values.is_empty() {
            // A deletion must match the existing record set exactly.
            ("DELETE", existing_values, existing_ttl.unwrap_or(self.ttl(value)))
        } else {
            ("UPSERT", desired_values, self.ttl(value))
        };
        let records_xml: String = values
            .iter()
            .map(|value| format!("<ResourceRecord><Value>{value}</Value></ResourceRecord>"))
            .collect();
        let body = format!(
            "<ChangeResourceRecordSetsRequest xmlns=\"https://route53.amazonaws.com/doc/{API_VERSION}/\"><ChangeBatch><Changes>\
             <Change><Action>{verb}</Action><ResourceRecordSet><Name>{record}</Name><Type>{kind}</Type><TTL>{ttl}</TTL>\
             <ResourceRecords>{records_xml}</ResourceRecords>\
             </ResourceRecordSet></Change></Changes></ChangeBatch></ChangeResourceRecordSetsRequest>"
        );
        let change = self.call_route53(Method::POST, &format!("hostedzone/{zone}/rrset"), &body).await?;
        if matches!(value, RecordValue::Text(_)) && action == Action::Add {
            self.wait_until_in_sync(change).await;
        }
        Ok(())
    }

    async fn wait_until_in_sync(&self, mut change: String) {
        let (path, expected_at) = (format!("change/{}", resource_id(&change)), Instant::now() + SYNC_TIME);
        while element_text(&change, "Status") != Some("INSYNC") {
            sleep(STATUS_POLL_INTERVAL).await;
            match self.call_route53(Method::GET, &path, "").await {
                Ok(response) => change = response,
                // The credentials need not allow `route53:GetChange`.
                Err(error) => {
                    warn!(error, "cannot read the status of a Route 53 change; waiting a minute instead");
                    return sleep_until(expected_at).await;
                }
            }
        }
    }

    /// Returns the ID of the closest hosted zone for `record`. Among zones of the same name, a public one is preferred.
    async fn route53_zone(&self, record: &str) -> Result<Option<String>, String> {
        let configured_id = self.setting("zone_id");
        let mut private_id = None;
        for name in candidate_zones(record) {
            let listing =
                self.call_route53(Method::GET, &format!("hostedzonesbyname?dnsname={name}"), "").await?;
            // The listing continues with the zones that sort after this name.
            for zone in listing.split("<HostedZone>").filter(|zone| has_name(zone, name)) {
                let id = resource_id(zone);
                if !configured_id.is_empty() && id != configured_id {
                    continue;
                }
                if element_text(zone, "PrivateZone") != Some("true") {
                    return Ok(Some(id.to_owned()));
                }
                private_id.get_or_insert_with(|| id.to_owned());
            }
            if private_id.is_some() {
                break;
            }
        }
        Ok(private_id)
    }

    /// Returns the values of a record set and their TTL.
    async fn route53_records(
        &self,
        zone: &str,
        record: &str,
        kind: &str,
    ) -> Result<(Vec<String>, Option<u32>), String> {
        let path = format!("hostedzone/{zone}/rrset?maxitems=1&name={record}&type={kind}");
        let listing = self.call_route53(Method::GET, &path, "").await?;
        // If there is no such record set, the listing has the one that sorts next.
        if !has_name(&listing, record) || element_text(&listing, "Type") != Some(kind) {
            return Ok((Vec::new(), None));
        }
        let values = listing.split("<Value>").skip(1).filter_map(|rest| rest.split("</Value>").next());
        let ttl = element_text(&listing, "TTL").and_then(|ttl| ttl.parse().ok());
        Ok((values.map(|value| value.replace("&quot;", "\"")).collect(), ttl))
    }

    async fn call_route53(&self, method: Method, path: &str, body: &str) -> Result<String, String> {
        let url = format!("{}/{API_VERSION}/{path}", self.api_url("https://route53.amazonaws.com"));
        let mut retries = 0;
        loop {
            let (status, response) = self.send_signed_request(method.clone(), &url, body).await?;
            if status.is_success() {
                return Ok(response);
            }
            let is_busy = element_text(&response, "Code").is_some_and(|code| BUSY_ERRORS.contains(&code));
            if !is_busy || retries == MAX_BUSY_RETRIES {
                let message = element_text(&response, "Message");
                return Err(message.map_or_else(|| format!("the server returned {status}"), str::to_owned));
            }
            retries += 1;
            sleep(STATUS_POLL_INTERVAL * retries).await;
        }
    }

    async fn send_signed_request(
        &self,
        method: Method,
        url: &str,
        body: &str,
    ) -> Result<(StatusCode, String), String> {
        let parsed_url = Url::parse(url).map_err(|e| e.to_string())?;
        let now = Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
        let host = host_header(&parsed_url);
        let credentials = (self.setting("access_key"), self.setting("secret_key"));
        let auth_header = authorization_header(credentials, &method, &parsed_url, host, &now, body);
        let header_value = |text: &str| HeaderValue::from_str(text).map_err(|e| e.to_string());
        let headers = HeaderMap::from_iter([
            (HOST, header_value(host)?),
            (HeaderName::from_static("x-amz-date"), header_value(&now)?),
            (AUTHORIZATION, header_value(&auth_header)?),
        ]);
        let response = self.fetch(method, url, headers, "application/xml", body.to_owned().into()).await?;
        Ok((response.status(), String::from_utf8_lossy(response.body()).into_owned()))
    }
}

/// Returns the text of the first XML element with this name.
fn element_text<'a>(xml: &'a str, element: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{element}>"))?;
    rest.split_once(&format!("</{element}>")).map(|(text, _)| text)
}

/// Whether the first zone or record set in `xml` has this name.
fn has_name(xml: &str, name: &str) -> bool {
    element_text(xml, "Name").and_then(|listed| listed.strip_suffix('.')) == Some(name)
}

/// Returns the first ID in `xml` without its prefix, such as `Z1` for `/hostedzone/Z1`.
fn resource_id(xml: &str) -> &str {
    element_text(xml, "Id").and_then(|id| id.rsplit('/').next()).unwrap_or_default()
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
