//! Tests whether visitors can reach the machines. The test runs on this computer, because the nodes are
//! behind the provider's firewall and cannot tell what it blocks.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use temps_core::problems::Area;
use temps_wire::proto::Diagnosis;
use temps_wire::states::Severity;
use tokio::net::TcpStream;

use super::plan::NewNode;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Adds a warning to the `doctor` results in `findings` for each machine whose port 80 or 443 is unreachable.
/// A closed port is not an error, because a firewall may deliberately admit only a load balancer or a private
/// network.
pub(super) async fn check_ports(nodes: &[NewNode], findings: &mut Vec<Diagnosis>) {
    let check = async |NewNode { machine, .. }: &NewNode| {
        let mut hosts: Vec<_> = machine.network.public.iter().map(IpAddr::to_string).collect();
        hosts.extend(hosts.is_empty().then(|| machine.host.clone()));
        // Check ports 80 and 443, except where the machine's `server.toml` configures a different port.
        let ports = [("edge.http", 80), ("edge.https", 443)];
        let ports: Vec<_> = ports
            .iter()
            .filter(|(key, port)| machine.temps.config.has_port(key, *port))
            .map(|(_, port)| *port)
            .collect();
        describe_closed(&hosts, &ports).await.map(|text| machine.ssh.describe(&text))
    };
    add_warnings(findings, join_all(nodes.iter().map(check)).await.into_iter().flatten().collect());
}

async fn describe_closed(hosts: &[String], ports: &[u16]) -> Option<String> {
    let of_host = async |host: &String| {
        let results = join_all(ports.iter().map(|port| is_closed(host, *port))).await;
        let closed: Vec<_> = ports
            .iter()
            .zip(results)
            .filter(|(_, is_closed)| *is_closed)
            .map(|(port, _)| format!("port {port}"))
            .collect();
        (!closed.is_empty()).then(|| format!("{} of {host}", closed.join(" and ")))
    };
    let closed: Vec<_> = join_all(hosts.iter().map(of_host)).await.into_iter().flatten().collect();
    (!closed.is_empty()).then(|| format!("this computer cannot reach {}", closed.join(", or ")))
}

async fn is_closed(host: &str, port: u16) -> bool {
    match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect((host, port))).await {
        Ok(Ok(_)) => false,
        // For an IPv6 address, count only a refusal or a timeout as closed. Other errors may mean that this
        // computer has no IPv6 connectivity.
        Ok(Err(error)) if host.contains(':') => {
            matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::TimedOut)
        }
        Ok(Err(_)) | Err(_) => true,
    }
}

/// Adds the warnings to `findings`, and removes the finding that reports the ports as ok.
fn add_warnings(findings: &mut Vec<Diagnosis>, texts: Vec<String>) {
    let Some(last) = texts.len().checked_sub(1) else { return };
    let is_ports = |finding: &Diagnosis| finding.check == Area::Ports.as_str();
    let position = findings.iter().position(is_ports).unwrap_or(findings.len());
    findings.retain(|finding| !is_ports(finding) || finding.level() != Some(Severity::Ok));
    let fix = "Open TCP ports 80 and 443 in the provider's firewall. Visitors need them, and so do certificate orders.";
    let warnings = texts.into_iter().enumerate().map(|(index, text)| Diagnosis {
        check: Area::Ports.into(),
        level: Severity::Warning.into(),
        text,
        fix: if index == last { fix.to_owned() } else { String::new() },
        ..Diagnosis::default()
    });
    findings.splice(position..position, warnings);
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::describe_closed;

    #[tokio::test]
    async fn only_closed_ports_are_named() {
        let (listener, socket) =
            (TcpListener::bind("127.0.0.1:0").await.unwrap(), TcpSocket::new_v4().unwrap());
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let (open, closed) = (listener.local_addr().unwrap().port(), socket.local_addr().unwrap().port());
        let hosts = ["127.0.0.1".to_owned()];
        assert_eq!(describe_closed(&hosts, &[open]).await, None);
        assert_eq!(
            describe_closed(&hosts, &[open, closed]).await,
            Some(format!("this computer cannot reach port {closed} of 127.0.0.1"))
        );
    }
}
