//! Amazon Route 53: XML, signed with AWS's fourth version of signatures.

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac;
use bytes::Bytes;
use http::header::{AUTHORIZATION, HOST};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use jiff::Timestamp;
use url::Url;

use super::{Record, zones};
use crate::address::NameServers;
use crate::dns::Act;
use crate::provider::{ANSWER_MAX, Provider};
use crate::request::{self, Outgoing};

/// Its only region, and the name of the service in signatures.
const REGION: &str = "us-east-1";
const SERVICE: &str = "route53";
const VERSION: &str = "2013-04-01";

impl Provider {
    pub(super) async fn route53(
        &self,
        base: &str,
        record: &str,
        value: Record<'_>,
        act: Act,
    ) -> Result<(), String> {
        let api = format!("{}/{VERSION}", self.api("https://route53.amazonaws.com"));
        for zone in zones(base, "") {
            let found = self
                .signed(Method::GET, &format!("{api}/hostedzonesbyname?dnsname={zone}&maxitems=1"), "")
                .await?;
            // The next zone in order is listed where there is none of this name.
            if text(&found, "Name") != Some(&format!("{zone}.")) {
                continue;
            }
            let id = text(&found, "Id").and_then(|id| id.rsplit('/').next()).unwrap_or_default();
            // Other orders may have a value in the same record.
            let (kind, ttl) = (value.kind(), value.ttl(&self.name));
            let listed = format!("{api}/hostedzone/{id}/rrset?maxitems=1&name={record}&type={kind}");
            let listed = self.signed(Method::GET, &listed, "").await?;
            let known = values(&listed, record, kind);
            let mut wanted: Vec<_> = known.iter().filter(|known| !value.matches(known)).cloned().collect();
            if act == Act::Add {
                wanted.push(value.content());
            }
            let (word, all, ttl) = match wanted.is_empty() {
                false => ("UPSERT", wanted, ttl),
                true if known.is_empty() => return Ok(()),
                // What is deleted has to be named as it is.
                true => {
                    ("DELETE", known, text(&listed, "TTL").and_then(|ttl| ttl.parse().ok()).unwrap_or(ttl))
                }
            };
            let all: String = all
                .iter()
                .map(|value| format!("<ResourceRecord><Value>{value}</Value></ResourceRecord>"))
                .collect();
            let body = format!(
                "<ChangeResourceRecordSetsRequest xmlns=\"https://route53.amazonaws.com/doc/{VERSION}/\"><ChangeBatch><Changes>\
                 <Change><Action>{word}</Action><ResourceRecordSet><Name>{record}</Name><Type>{kind}</Type><TTL>{ttl}</TTL>\
                 <ResourceRecords>{all}</ResourceRecords>\
                 </ResourceRecordSet></Change></Changes></ChangeBatch></ChangeResourceRecordSetsRequest>"
            );
            return self.signed(Method::POST, &format!("{api}/hostedzone/{id}/rrset"), &body).await.map(drop);
        }
        Err(format!("the access key sees no zone for {base}"))
    }

    async fn signed(&self, method: Method, url: &str, body: &str) -> Result<String, String> {
        let parsed = Url::parse(url).map_err(|why| why.to_string())?;
        let now = Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
        let host = match parsed.port() {
            Some(port) => format!("{}:{port}", parsed.host_str().unwrap_or_default()),
            None => parsed.host_str().unwrap_or_default().to_owned(),
        };
        let keys = (self.setting("access_key"), self.setting("secret_key"));
        let signature = authorization(keys, &method, &parsed, &host, &now, body);
        let value = |text: &str| HeaderValue::from_str(text).map_err(|why| why.to_string());
        let headers = HeaderMap::from_iter([
            (HOST, value(&host)?),
            (HeaderName::from_static("x-amz-date"), value(&now)?),
            (AUTHORIZATION, value(&signature)?),
        ]);
        let sent = Outgoing {
            method,
            kind: "application/xml",
            url,
            root: None,
            allow_private: !self.setting("url").is_empty(),
            names: &NameServers,
            headers,
            body: Bytes::copy_from_slice(body.as_bytes()),
        };
        let (status, said) = request::ask(sent, ANSWER_MAX).await.map_err(|why| why.why)?;
        let said = String::from_utf8_lossy(&said).into_owned();
        if status.is_success() {
            return Ok(said);
        }
        Err(text(&said, "Message").map_or_else(|| format!("it answered {status}"), str::to_owned))
    }
}

/// The text of the first element of this name.
fn text<'a>(xml: &'a str, element: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{element}>"))?;
    rest.split_once(&format!("</{element}>")).map(|(text, _)| text)
}

/// The values of a record, where the first one that is listed is this one.
fn values(xml: &str, record: &str, kind: &str) -> Vec<String> {
    if text(xml, "Name") != Some(&format!("{record}.")) || text(xml, "Type") != Some(kind) {
        return Vec::new();
    }
    let all = xml.split("<Value>").skip(1).filter_map(|rest| rest.split("</Value>").next());
    all.map(|value| value.replace("&quot;", "\"")).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The header by which a request is known to be of the holder of a key.
fn authorization(
    (access, secret): (&str, &str),
    method: &Method,
    url: &Url,
    host: &str,
    now: &str,
    body: &str,
) -> String {
    let mut query: Vec<&str> =
        url.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()).collect();
    query.sort_unstable();
    let request = format!(
        "{method}\n{}\n{}\nhost:{host}\nx-amz-date:{now}\n\nhost;x-amz-date\n{}",
        url.path(),
        query.join("&"),
        hex(digest(&SHA256, body.as_bytes()).as_ref())
    );
    let day = now.get(..8).unwrap_or(now);
    let scope = format!("{day}/{REGION}/{SERVICE}/aws4_request");
    let signed =
        format!("AWS4-HMAC-SHA256\n{now}\n{scope}\n{}", hex(digest(&SHA256, request.as_bytes()).as_ref()));
    let by = |key: &[u8], text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
    };
    let first = format!("AWS4{secret}").into_bytes();
    let key = [day, REGION, SERVICE, "aws4_request"].iter().fold(first, |key, part| by(&key, part));
    let signature = hex(&by(&key, &signed));
    format!(
        "AWS4-HMAC-SHA256 Credential={access}/{scope}, SignedHeaders=host;x-amz-date, Signature={signature}"
    )
}

#[cfg(test)]
mod tests {
    use super::text;

    #[test]
    fn an_element_is_found() {
        let xml = "<A><HostedZone><Id>/hostedzone/Z1</Id><Name>example.com.</Name></HostedZone></A>";
        assert_eq!((text(xml, "Id"), text(xml, "Name")), (Some("/hostedzone/Z1"), Some("example.com.")));
        assert_eq!(text(xml, "Message"), None);
    }
}
