//! Implements `temps doctor`, which combines the cluster's known problems with live probes of the nodes and
//! of infrastructure such as DNS. Works without a quorum.

mod isolation;
mod machines;
mod names;

use temps_core::backups::exposure;
use temps_core::model::ClusterState;
use temps_core::problems::{Area, Problem};
use temps_core::recovery;
use temps_wire::proto::{DiagnoseRequest, DiagnoseResponse, Diagnosis};
use temps_wire::states::Severity;
use temps_wire::wording::backups::describe_loss;

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::handlers::backups::backup_destinations::loss_view;
use crate::problems::Observed;
use crate::result::ApiResult;

/// The findings of one check.
struct CheckFindings {
    area: Area,
    findings: Vec<Diagnosis>,
}

impl CheckFindings {
    fn new(area: Area) -> Self {
        Self { area, findings: Vec::new() }
    }

    /// Records a current failure, with a suggested fix.
    fn add_problem(&mut self, text: impl Into<String>, fix: impl Into<String>) {
        self.add(Severity::Problem, text.into(), fix.into());
    }

    /// Records a risk, such as an upcoming expiry or missing redundancy, with a suggested fix.
    fn add_warning(&mut self, text: impl Into<String>, fix: impl Into<String>) {
        self.add(Severity::Warning, text.into(), fix.into());
    }

    /// Returns the findings. If there are none, returns a single `Ok` finding with `text`.
    fn findings_or_ok(mut self, text: impl Into<String>) -> Vec<Diagnosis> {
        if self.findings.is_empty() {
            self.add(Severity::Ok, text.into(), String::new());
        }
        self.findings
    }

    fn add(&mut self, level: Severity, text: String, fix: String) {
        self.findings.push(Diagnosis {
            check: self.area.into(),
            level: level.into(),
            text,
            fix,
            kind: String::new(),
        });
    }
}

pub(crate) async fn diagnose(
    context: &ApiContext,
    caller: Caller,
    _: DiagnoseRequest,
) -> ApiResult<DiagnoseResponse> {
    context.await_first_report().await;
    let observed = Observed::read(context).await;
    let state = &*observed.snapshot.state;
    let (reports, dns_findings, node_addresses) = tokio::join!(
        machines::collect_reports(context, state),
        names::check_dns(context, state),
        isolation::node_addresses(state)
    );
    let all = [
        observed.all_problems(&caller).iter().map(to_finding).collect(),
        machines::check_ports(&reports, &context.node_name(state)),
        machines::check_clocks(&reports),
        machines::check_engines(&reports),
        isolation::check_firewalls(&reports),
        isolation::check_allowlists(state, &reports, &node_addresses),
        dns_findings?,
        describe_protected_data(state),
    ]
    .concat();
    let findings = Area::NAMES.iter().filter_map(|name| Area::from_name(name)).flat_map(|area| {
        let findings = all.iter().filter(|finding| finding.check == area.as_str()).cloned().collect();
        // Without a quorum, no failure is recorded, so the absence of one in the state proves nothing.
        match describe_success(state, area).filter(|_| observed.snapshot.is_fresh) {
            Some(text) => CheckFindings { area, findings }.findings_or_ok(text),
            None => findings,
        }
    });
    Ok(DiagnoseResponse { findings: findings.collect() })
}

fn to_finding(problem: &Problem) -> Diagnosis {
    Diagnosis {
        check: problem.kind.area().into(),
        level: problem.severity.into(),
        text: problem.text.clone(),
        fix: problem.fix().to_owned(),
        kind: problem.kind.into(),
    }
}

/// Returns the message that `temps doctor` prints when it finds nothing wrong in `area`. Returns `None` if
/// the area has no such message, or if its live probe produces the message itself.
fn describe_success(state: &ClusterState, area: Area) -> Option<String> {
    let text = match area {
        Area::Quorum => return Some(format!("all {} nodes are up", state.nodes.len())),
        Area::Ports => "all live nodes can reach each other",
        Area::Disks => "all nodes have enough free disk space",
        Area::Memory => "the memory limits of all instances fit within the nodes' memory",
        Area::Engines => "all nodes can start instances",
        Area::Addresses if state.addresses.is_empty() => "a single node needs no public address",
        Area::Addresses => "all addresses point to serving nodes",
        Area::Certificates if state.tls.certificates.is_empty() => "there are no certificates",
        Area::Certificates => "no certificate expires soon",
        Area::Applications => "no application is down",
        Area::Notifications => "no notification channel is failing",
        Area::Clocks | Area::Firewall | Area::Allowlists | Area::Dns => return None,
        Area::Waits | Area::Jobs | Area::Backups | Area::Repositories | Area::Tokens | Area::Tasks => {
            return None;
        }
    };
    Some(text.to_owned())
}

fn describe_protected_data(state: &ClusterState) -> Vec<Diagnosis> {
    let mut check = CheckFindings::new(Area::Backups);
    for exposure in
        exposure::all(state).iter().filter(|e| e.advice.is_none() && !recovery::is_rehearsal(state))
    {
        let [one, all] =
            [exposure.one_machine, exposure.all_machines].map(|loss| describe_loss(Some(&loss_view(loss))));
        let text = format!("{}: {one} would be lost with one machine, and {all} with all", exposure.subject);
        check.add(Severity::Ok, text, String::new());
    }
    check.findings
}
