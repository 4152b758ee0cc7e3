//! Exchanges DNS messages with name servers over TCP, and looks up CNAME records.

use std::io;
use std::time::Duration;

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use temps_core::text::parse::dns as parse;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The C library also uses only the first three.
const MAX_SYSTEM_RESOLVERS: usize = 3;
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends one message to `server` (`HOST:PORT`) and returns the response.
pub(super) async fn exchange(server: &str, message: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], message].concat()).await?;
    let length = stream.read_u16().await?;
    let mut response = vec![0; usize::from(length)];
    stream.read_exact(&mut response).await?;
    Ok(response)
}

/// Asks `resolver`, or the system's resolvers if it is empty, for the target of the CNAME record at `record`.
pub(super) async fn resolve_alias(resolver: &str, record: &str) -> Result<Option<String>, String> {
    let resolvers = if resolver.is_empty() {
        system_resolvers(&tokio::fs::read_to_string(RESOLV_CONF).await.unwrap_or_default())
    } else {
        vec![parse::server(resolver)?]
    };
    let mut last_error = format!("{RESOLV_CONF} lists no name server");
    for resolver in resolvers {
        match query_alias(&resolver, record).await {
            Ok(target) => return Ok(target),
            Err(error) => last_error = format!("{resolver}: {error}"),
        }
    }
    Err(format!("{last_error}; the setting `resolver` selects another resolver"))
}

/// Asks `server` for the target of the CNAME record at `record`.
pub(super) async fn query_alias(server: &str, record: &str) -> Result<Option<String>, String> {
    let mut query = Packet::new_query(rand::random());
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    let name = Name::new(record).map_err(|error| error.to_string())?;
    query.questions.push(Question::new(name, TYPE::CNAME.into(), CLASS::IN.into(), false));
    let message = query.build_bytes_vec().map_err(|error| error.to_string())?;
    let response = timeout(QUERY_TIMEOUT, exchange(server, &message)).await;
    let response = response.map_err(|_| "the query timed out")?.map_err(|error| error.to_string())?;
    let response = Packet::parse(&response).ok().filter(|response| response.id() == query.id());
    let response = response.ok_or("unexpected response")?;
    if !matches!(response.rcode(), RCODE::NoError | RCODE::NameError) {
        return Err(format!("the query failed with {:?}", response.rcode()));
    }
    Ok(response.answers.iter().find_map(|answer| match &answer.rdata {
        RData::CNAME(target) if answer.name.to_string().eq_ignore_ascii_case(record) => {
            Some(target.0.to_string())
        }
        _ => None,
    }))
}

/// Returns the name servers in the text of a `resolv.conf`, each as `HOST:PORT`.
fn system_resolvers(resolv_conf: &str) -> Vec<String> {
    let hosts =
        resolv_conf.lines().filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next());
    // The system's lookup takes IPv6 addresses without brackets, also with an interface after `%`.
    hosts.take(MAX_SYSTEM_RESOLVERS).map(|host| format!("{host}:53")).collect()
}

#[cfg(test)]
mod tests {
    use super::system_resolvers;

    #[test]
    fn reads_name_servers_from_resolv_conf() {
        let text =
            "# nameserver 192.0.2.9\nsearch example.com\nnameserver\t192.0.2.1 # first\nnameserver ::1\n";
        assert_eq!(system_resolvers(text), ["192.0.2.1:53", "::1:53"]);
    }
}
