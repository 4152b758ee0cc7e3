//! `temps doctor`: checks the cluster, and says how to fix what is wrong.

use serde_json::json;
use temps_wire::proto::{DiagnoseRequest, Diagnosis};

use super::Console;
use crate::exit::{Code, Failure};
use crate::json;
use crate::screen::escape;

pub(super) async fn run(console: &mut Console) -> Result<Code, Failure> {
    let findings = console
        .client()?
        .call(|mut api| async move { api.diagnose(DiagnoseRequest {}).await })
        .await?
        .findings;
    let is_healthy = findings.iter().all(|finding| finding.level != "problem");
    if console.screen.is_json() {
        let shape = |f: &Diagnosis| json!({ "check": f.check, "level": f.level, "text": f.text, "fix": json::text(&f.fix) });
        console.screen.object(
            &json!({ "healthy": is_healthy, "findings": findings.iter().map(shape).collect::<Vec<_>>() }),
        )?;
    } else {
        for Diagnosis { check, level, text, fix } in &findings {
            console.screen.say(&format!("{:<8} {:<14} {}", escape(level), escape(check), escape(text)))?;
            if !fix.is_empty() {
                console.screen.say(&format!("{:<23} fix: {}", "", escape(fix)))?;
            }
        }
    }
    Ok(if is_healthy { Code::Live } else { Code::Unhealthy })
}
