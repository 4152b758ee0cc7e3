//! Tests new visitors and old tabs across three deployments and a rollback, with a killed leader and a node
//! that joins late.

use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use fantoccini::wd::WindowHandle;
use temps_tests::clients::chrome::Chrome;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::deployment_number;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::{Result, TestError};
use temps_tests::{check, check_eq, wait};

use crate::balancer::Balancer;
use crate::site::{self, PROJECT};

/// Minimum number of visits in each step. Visits continue for as long as the step takes.
const MIN_VISITS: usize = 5;

/// Flags that reduce the number of renderer processes, which saves most of a visit's CPU time.
const CHROME_FLAGS: [&str; 2] = [
    "--process-per-site",
    "--disable-features=BackForwardCache,RenderDocument,ProactivelySwapBrowsingInstance,SpareRendererForSitePerProcess",
];

/// Loads the lazy chunk, and returns the versions of the page, its stylesheet and that chunk.
const PAGE_VERSIONS_SCRIPT: &str = "
    const style = getComputedStyle(document.documentElement).getPropertyValue('--version') || 'no stylesheet';
    const chunk = window.app?.loadChart().then((chart) => chart.version, () => 'no lazy chunk');
    return Promise.all([document.title, style, chunk ?? 'no entry script']);";

#[test]
#[ignore = "needs Chromium"]
fn new_visits_and_old_tabs_work_across_releases() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let mut late_node = cluster.new_node("n4", "15s")?;
        let late_edge = late_node.config.edge_addr;
        let mut edges: Vec<_> = cluster.nodes.iter().map(|node| node.config.edge_addr).collect();
        let balancer = Balancer::start(edges[0])?;
        let reachable_addresses = edges.iter().copied().chain([late_edge, balancer.address]);
        let chrome = Chrome::start_with(cluster.root(), reachable_addresses, &CHROME_FLAGS)?;
        let visitor_tab = chrome.new_tab()?;
        let mut users =
            SimulatedUsers { chrome, visitor_tab, user_count: 0, report: Vec::new(), broken_count: 0 };

        await_success(cluster, deploy(cluster, "v1")?)?;
        users.visit_during("without a deployment", &edges, || Ok(()))?;
        let direct_tabs = users.open_tabs("v1", &edges)?;
        let balancer_tabs = users.open_tabs("v1", &[balancer.address; 2])?;

        users.visit_during("during v2", &edges, || await_success(cluster, deploy(cluster, "v2")?))?;
        users.visit_during("during v3 with the leader killed", &edges, || {
            let hold = cluster.root().join(site::HOLD_DIR);
            fs::create_dir(&hold)?;
            let number = deploy(cluster, "v3")?;
            cluster
                .await_deployment(number, "to shift traffic", DEPLOY_TIMEOUT, |d| d.has_event("admitted"))?;
            let leader = cluster.leader()?;
            cluster.nodes[leader].kill()?;
            let followers: Vec<_> = (0..3).filter(|node| *node != leader).collect();
            wait::find("another leader", DEPLOY_TIMEOUT, || {
                cluster.leader_seen_by(&followers).filter(|new_leader| *new_leader != leader)
            })?;
            check_eq!(cluster.deployment(number)?.count_events("admitted"), 1, "new instances at the crash");
            fs::rename(&hold, hold.with_extension("over"))?;
            cluster.heal()?;
            await_success(cluster, number)
        })?;
        users.check_tabs("of v1 after v3", &direct_tabs)?;

        let (seed_address, token) = (cluster.nodes[0].config.listen_addr.to_string(), cluster.join_token()?);
        late_node.launch(&["--join", &seed_address, "--token", &token])?;
        cluster.nodes.push(late_node);
        // Like a load balancer, the test uses the new node as soon as its edge serves the application.
        users.chrome.switch_to(&users.visitor_tab)?;
        wait::until("the new edge to serve", DEPLOY_TIMEOUT, || {
            users.open(late_edge).is_ok_and(|title| title == "v3")
        })?;
        balancer.forward_to(late_edge);
        users.check_tabs("of v1 through the node that joined after v3", &balancer_tabs)?;

        edges.push(late_edge);
        let v3_tabs = users.open_tabs("v3", &[edges[0], late_edge])?;
        users.visit_during("during the rollback", &edges, || {
            let response =
                cluster.cli().json(&["deployments", "rollback", "-p", PROJECT, "-y", "--detach"])?;
            await_success(cluster, deployment_number(&response)?)
        })?;
        users.check_tabs("of v3 after the rollback", &v3_tabs)?;
        users.chrome.switch_to(&users.visitor_tab)?;
        check_eq!(users.open(late_edge)?, "v2", "the version after the rollback");

        check!(users.broken_count == 0, "\n{}", users.report.join("\n"));
        Ok(())
    })
}

/// Starts a deployment and returns its number.
fn deploy(cluster: &Cluster, version: &str) -> Result<u64> {
    let dir = site::write(cluster.root(), version)?;
    deployment_number(&cluster.cli().json(&["deploy", PROJECT, &dir, "-y", "--detach"])?)
}

/// Waits until a deployment has succeeded without errors.
fn await_success(cluster: &Cluster, number: u64) -> Result {
    let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
    let timeline = deployment.timeline();
    check!(deployment.phase == "succeeded" && timeline.contains("Zero errors."), "{timeline}");
    Ok(())
}

/// The browser, and the results of its simulated users so far.
struct SimulatedUsers {
    chrome: Chrome,
    /// The tab that all new visitors use.
    visitor_tab: WindowHandle,
    /// Number of users simulated so far. Each has a different `User-Agent`, which the edge uses to choose a
    /// release.
    user_count: usize,
    report: Vec<String>,
    broken_count: usize,
}

impl SimulatedUsers {
    /// Loads the page in the current tab as a new user, and returns its title, which is its version.
    fn open(&mut self, edge: SocketAddr) -> Result<String> {
        self.user_count += 1;
        self.chrome
            .set_user_agent(&format!("Mozilla/5.0 (X11; Linux x86_64) Chrome/140.0.{}.0", self.user_count))?;
        self.chrome.open(&format!("http://{PROJECT}.localhost:{}/", edge.port()))?;
        Ok(self.chrome.evaluate("return document.title")?.as_str().unwrap_or_default().to_owned())
    }

    /// Loads the lazy chunk in the current tab. Returns the versions of the page's parts if they differ.
    fn check_page(&self) -> Result<Option<String>> {
        let versions = self.chrome.evaluate(PAGE_VERSIONS_SCRIPT)?;
        Ok((versions[0] != versions[1] || versions[0] != versions[2]).then(|| versions.to_string()))
    }

    /// Runs `operation` while new visitors load the page through `edges`, one after another.
    fn visit_during(
        &mut self,
        title: &str,
        edges: &[SocketAddr],
        operation: impl FnOnce() -> Result,
    ) -> Result {
        self.chrome.switch_to(&self.visitor_tab)?;
        let done = AtomicBool::new(false);
        let (result, visits) = thread::scope(|scope| {
            let visitor_thread = scope.spawn(|| -> Result<_> {
                let mut visits = Vec::new();
                while visits.len() < MIN_VISITS || !done.load(Ordering::SeqCst) {
                    self.open(edges[visits.len() % edges.len()])?;
                    visits.push(self.check_page()?);
                }
                Ok(visits)
            });
            let result = operation();
            done.store(true, Ordering::SeqCst);
            (result, visitor_thread.join())
        });
        self.record(
            &format!("visits {title}"),
            &visits.map_err(|_| TestError::new("the visitor thread panicked"))??,
        );
        result.map_err(|error| TestError::new(format!("{error}\n{}", self.report.join("\n"))))
    }

    /// Opens a tab through each edge, without loading the lazy chunk.
    fn open_tabs(&mut self, version: &str, edges: &[SocketAddr]) -> Result<Vec<WindowHandle>> {
        let mut tabs = Vec::new();
        for edge in edges {
            tabs.push(self.chrome.new_tab()?);
            let title = self.open(*edge)?;
            check!(title == version, "a new tab shows {title:?} instead of {version}");
        }
        Ok(tabs)
    }

    fn check_tabs(&mut self, title: &str, tabs: &[WindowHandle]) -> Result {
        let results = tabs.iter().map(|tab| self.chrome.switch_to(tab).and_then(|()| self.check_page()));
        let problems = results.collect::<Result<Vec<_>>>()?;
        self.record(&format!("tabs {title}"), &problems);
        Ok(())
    }

    fn record(&mut self, title: &str, outcomes: &[Option<String>]) {
        let problems: Vec<_> = outcomes.iter().flatten().collect();
        let first_problem = problems.first().map(|problem| format!(", first: {problem}")).unwrap_or_default();
        self.report.push(format!("{} of {} {title} broken{first_problem}", problems.len(), outcomes.len()));
        self.broken_count += problems.len();
    }
}
