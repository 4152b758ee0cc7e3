//! `temps doctor`: checks the cluster for problems and suggests fixes.

use serde_json::{Value, json};
use temps_wire::client::{Api, Client};
use temps_wire::proto::{DiagnoseRequest, Diagnosis};
use temps_wire::states::Severity;

use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::json;
use crate::screen::escape;

pub(in crate::commands) async fn run(console: &mut Console) -> Result<Code, Failure> {
    let findings = fetch(&console.client()?).await?;
    console.print_result(&to_json(&findings), &render(&findings))?;
    Ok(exit_code(&findings))
}

pub(in crate::commands) async fn fetch(client: &Client) -> Result<Vec<Diagnosis>, Failure> {
    Ok(client.send(&DiagnoseRequest {}, Api::diagnose).await?.findings)
}

pub(in crate::commands) fn exit_code(findings: &[Diagnosis]) -> Code {
    if findings.iter().any(|finding| finding.level() == Some(Severity::Problem)) {
        Code::Unhealthy
    } else {
        Code::Success
    }
}

pub(in crate::commands) fn to_json(findings: &[Diagnosis]) -> Value {
    let to_json = |f: &Diagnosis| {
        let (kind, fix) = (json::text_or_null(&f.kind), json::text_or_null(&f.fix));
        json!({ "check": f.check, "level": f.level, "text": f.text, "fix": fix, "kind": kind })
    };
    json!({ "healthy": exit_code(findings) == Code::Success, "findings": findings.iter().map(to_json).collect::<Vec<_>>() })
}

pub(in crate::commands) fn render(findings: &[Diagnosis]) -> String {
    let mut lines = Vec::new();
    for Diagnosis { check, level, text, fix, .. } in findings {
        lines.push(format!("{:<8} {:<14} {}", escape(level), escape(check), escape(text)));
        if !fix.is_empty() {
            lines.push(format!("{:<23} fix: {}", "", escape(fix)));
        }
    }
    lines.join("\n")
}
