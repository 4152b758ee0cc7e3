//! New visitors and old tabs through three deployments and a rollback, with a killed leader and a node that joins later.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use fantoccini::wd::WindowHandle;
use temps_tests::chrome::Chrome;
use temps_tests::cluster::{Cluster, DEPLOYMENT};
use temps_tests::deployment::number_in;
use temps_tests::trouble::{Result, Trouble};
use temps_tests::{check, check_eq, wait};

use crate::balancer::Balancer;
use crate::site::{self, PROJECT};

/// Minimum number of visits in each step. Visits continue for as long as the step takes.
const VISITS: usize = 5;

/// Fewer renderer processes save most of a visit's CPU time.
const FLAGS: [&str; 2] = [
    "--process-per-site",
    "--disable-features=BackForwardCache,RenderDocument,ProactivelySwapBrowsingInstance,SpareRendererForSitePerProcess",
];

/// Loads the lazy chunk, and returns the versions of the page, its stylesheet and that chunk.
const USE: &str = "
    const style = getComputedStyle(document.documentElement).getPropertyValue('--version') || 'no stylesheet';
    const chunk = window.app?.loadChart().then((chart) => chart.version, () => 'no lazy chunk');
    return Promise.all([document.title, style, chunk ?? 'no entry script']);";

pub(crate) fn releases_change(cluster: &mut Cluster) -> Result {
    let mut late = cluster.another("n4", "15s")?;
    let late_edge = late.shape.edge;
    let mut edges: Vec<_> = cluster.nodes.iter().map(|node| node.shape.edge).collect();
    let balancer = Balancer::start(edges[0])?;
    let reachable = edges.iter().copied().chain([late_edge, balancer.address]);
    let chrome = Chrome::start_with(cluster.root(), reachable, &FLAGS)?;
    let visitor = chrome.new_tab()?;
    let mut users = Users { chrome, visitor, count: 0, report: Vec::new(), broken: 0 };

    complete(cluster, deploy(cluster, "v1")?)?;
    users.visit("without a deployment", &edges, || Ok(()))?;
    let staying = users.open_tabs("v1", &edges)?;
    let moving = users.open_tabs("v1", &[balancer.address; 2])?;

    users.visit("during v2", &edges, || complete(cluster, deploy(cluster, "v2")?))?;
    users.visit("during v3 with the leader killed", &edges, || {
        let leader = cluster.leader()?;
        let number = deploy(cluster, "v3")?;
        cluster.await_deployment(number, "to shift traffic", DEPLOYMENT, |d| d.has("admitted") || d.ended)?;
        cluster.nodes[leader].kill()?;
        let others: Vec<_> = (0..3).filter(|node| *node != leader).collect();
        wait::find("another leader", DEPLOYMENT, || {
            cluster.leader_seen_by(&others).filter(|new| *new != leader)
        })?;
        cluster.heal()?;
        complete(cluster, number)
    })?;
    users.use_tabs("of v1 after v3", &staying)?;

    let (founder, token) = (cluster.nodes[0].shape.listen.to_string(), cluster.join_token()?);
    late.launch(&["--join", &founder, "--token", &token])?;
    cluster.nodes.push(late);
    // Like a load balancer, the test uses the new node as soon as its edge serves the application.
    users.chrome.switch_to(&users.visitor)?;
    wait::until("the new edge to serve", DEPLOYMENT, || {
        users.open(late_edge).is_ok_and(|title| title == "v3")
    })?;
    balancer.forward_to(late_edge);
    users.use_tabs("of v1 through the node that joined after v3", &moving)?;

    edges.push(late_edge);
    let newest = users.open_tabs("v3", &[edges[0], late_edge])?;
    users.visit("during the rollback", &edges, || {
        let started = cluster.cli().json(&["deployments", "rollback", "-p", PROJECT, "-y", "--detach"])?;
        complete(cluster, number_in(&started)?)
    })?;
    users.use_tabs("of v3 after the rollback", &newest)?;
    users.chrome.switch_to(&users.visitor)?;
    check_eq!(users.open(late_edge)?, "v2", "the version after the rollback");

    check!(users.broken == 0, "\n{}", users.report.join("\n"));
    Ok(())
}

/// Starts a deployment and returns its number.
fn deploy(cluster: &Cluster, version: &str) -> Result<u64> {
    let dir = site::write(cluster.root(), version)?;
    number_in(&cluster.cli().json(&["deploy", PROJECT, &dir, "-y", "--detach"])?)
}

/// Waits until a deployment has succeeded without errors.
fn complete(cluster: &Cluster, number: u64) -> Result {
    let deployment = cluster.await_end(number, DEPLOYMENT)?;
    let story = deployment.story();
    check!(deployment.phase == "succeeded" && story.contains("Zero errors."), "{story}");
    Ok(())
}

/// The browser, and what its users have seen so far.
struct Users {
    chrome: Chrome,
    /// The tab that all new visitors use.
    visitor: WindowHandle,
    /// Number of users so far. Each has a different `User-Agent`, by which the edge chooses a release.
    count: usize,
    report: Vec<String>,
    broken: usize,
}

impl Users {
    /// Loads the page in the current tab as a new user, and returns its title, which is its version.
    fn open(&mut self, edge: SocketAddr) -> Result<String> {
        self.count += 1;
        self.chrome
            .set_user_agent(&format!("Mozilla/5.0 (X11; Linux x86_64) Chrome/140.0.{}.0", self.count))?;
        self.chrome.open(&format!("http://{PROJECT}.localhost:{}/", edge.port()))?;
        Ok(self.chrome.evaluate("return document.title")?.as_str().unwrap_or_default().to_owned())
    }

    /// Uses the page in the current tab, and returns what is wrong with it.
    fn problem(&self) -> Result<Option<String>> {
        let parts = self.chrome.evaluate(USE)?;
        Ok((parts[0] != parts[1] || parts[0] != parts[2]).then(|| parts.to_string()))
    }

    /// Sends one new visitor after another through these edges while an operation runs.
    fn visit(&mut self, title: &str, edges: &[SocketAddr], operation: impl FnOnce() -> Result) -> Result {
        self.chrome.switch_to(&self.visitor)?;
        let done = AtomicBool::new(false);
        let (operated, visits) = thread::scope(|scope| {
            let visitor = scope.spawn(|| -> Result<_> {
                let mut visits = Vec::new();
                while visits.len() < VISITS || !done.load(Ordering::SeqCst) {
                    self.open(edges[visits.len() % edges.len()])?;
                    visits.push(self.problem()?);
                }
                Ok(visits)
            });
            let operated = operation();
            done.store(true, Ordering::SeqCst);
            (operated, visitor.join())
        });
        self.record(&format!("visits {title}"), &visits.map_err(|_| Trouble::new("the visitor panicked"))??);
        operated.map_err(|error| Trouble::new(format!("{error}\n{}", self.report.join("\n"))))
    }

    /// Opens a tab through each edge, without loading the lazy chunk.
    fn open_tabs(&mut self, version: &str, edges: &[SocketAddr]) -> Result<Vec<WindowHandle>> {
        let mut tabs = Vec::new();
        for edge in edges {
            tabs.push(self.chrome.new_tab()?);
            let shown = self.open(*edge)?;
            check!(shown == version, "a new tab shows {shown:?} instead of {version}");
        }
        Ok(tabs)
    }

    fn use_tabs(&mut self, title: &str, tabs: &[WindowHandle]) -> Result {
        let used = tabs.iter().map(|tab| self.chrome.switch_to(tab).and_then(|()| self.problem()));
        let problems = used.collect::<Result<Vec<_>>>()?;
        self.record(&format!("tabs {title}"), &problems);
        Ok(())
    }

    fn record(&mut self, title: &str, outcomes: &[Option<String>]) {
        let problems: Vec<_> = outcomes.iter().flatten().collect();
        let first = problems.first().map(|problem| format!(", first: {problem}")).unwrap_or_default();
        self.report.push(format!("{} of {} {title} broken{first}", problems.len(), outcomes.len()));
        self.broken += problems.len();
    }
}
