//! Reads the state of `temps-firewall.service` on this machine. The server lacks the privilege to read the rules
//! directly.

use std::path::Path;

pub(crate) const ON: &str = "on";
pub(crate) const OFF: &str = "off";
/// The state reported when the operator has opted out of the firewall by masking its systemd service.
const DECLINED: &str = "declined";

/// This directory exists only while the firewall service runs.
const RUNTIME_DIR: &str = "/run/temps-firewall";
const UNIT_OVERRIDE: &str = "/etc/systemd/system/temps-firewall.service";

pub(super) fn local_state() -> &'static str {
    if Path::new(RUNTIME_DIR).exists() {
        ON
    } else if std::fs::read_link(UNIT_OVERRIDE).is_ok_and(|target| target == Path::new("/dev/null")) {
        DECLINED
    } else {
        OFF
    }
}
