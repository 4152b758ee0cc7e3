//! The tabs of an environment.

/// An environment's tab bar and its selected tab.
#[derive(Clone, Debug)]
pub(super) struct Tabs {
    pub(super) project: String,
    pub(super) environment: String,
    selected: &'static str,
}

/// Each tab's last path segment and label.
const TABS: [(&str, &str); 9] = [
    ("", "Overview"),
    ("deployments", "Deployments"),
    ("requests", "Requests"),
    ("logs", "Logs"),
    ("jobs", "Jobs"),
    ("volumes", "Volumes"),
    ("variables", "Variables"),
    ("domains", "Domains"),
    ("settings", "Settings"),
];

impl Tabs {
    pub(super) fn new(project: &str, environment: &str, selected: &'static str) -> Self {
        Self { project: project.to_owned(), environment: environment.to_owned(), selected }
    }

    /// Returns each tab's URL and label, and whether it is selected.
    pub(super) fn links(&self) -> impl Iterator<Item = (String, &'static str, bool)> {
        let base_path = format!("/projects/{}/{}", self.project, self.environment);
        TABS.into_iter().map(move |(segment, label)| {
            let url = if segment.is_empty() { base_path.clone() } else { format!("{base_path}/{segment}") };
            (url, label, segment == self.selected)
        })
    }
}
