//! The fields with which a page asks for a period. The page's script selects the browser's time zone.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use temps_schedule::period::{format_nanos, parse};

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Period {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) since: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) until: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    time_zone: String,
}

impl Period {
    pub(super) fn zone(&self) -> &str {
        if self.time_zone.is_empty() { "UTC" } else { &self.time_zone }
    }

    /// Returns `since` and `until` as the API takes them, or a message for the page.
    pub(super) fn resolve(&self) -> Result<(String, String), String> {
        let zone = temps_schedule::find_zone(jiff::tz::db(), self.zone());
        let zone = zone.ok_or("Temps does not know this time zone; choose UTC")?;
        let period = parse(&self.since, &self.until, &Timestamp::now().to_zoned_datetime(zone))?;
        let unless_empty =
            |text: &str, time| if text.trim().is_empty() { String::new() } else { format_nanos(time) };
        Ok((unless_empty(&self.since, period.start), unless_empty(&self.until, period.end)))
    }

    /// Returns a query string with this period and other parameters, without the empty ones.
    pub(super) fn query_with(&self, params: &[(&str, &str)]) -> String {
        let params = Vec::from_iter(params.iter().filter(|(_, value)| !value.is_empty()));
        let parts = [serde_urlencoded::to_string(params), serde_urlencoded::to_string(self)];
        format!("?{}", Vec::from_iter(parts.into_iter().flatten().filter(|part| !part.is_empty())).join("&"))
    }
}
