//! Runs test cases on a shared cluster and reports them in libtest's format. After a failure, the cluster's
//! data is kept and the next case gets a new cluster.

use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::time::Instant;

use crate::cluster::Cluster;
use crate::cluster::backend::{Backend, BackendFilter};
use crate::error::{Result, TestError};
use crate::wait;

/// A test that uses a running cluster, which it shares with other tests.
pub type Shared = fn(&mut Cluster) -> Result;

/// A test that starts its own cluster. The shared one is closed first, because an idle cluster still uses CPU time.
pub type Standalone = fn(Backend) -> Result;

/// A test case: the backends it runs on, its name and its function.
pub type Case<F> = (BackendFilter, &'static str, F);

#[derive(Clone, Copy)]
enum Test {
    Shared(Shared),
    Standalone(Standalone),
}

/// Maximum number of test cases that share a cluster. It is limited because their deployments keep running
/// and use up the host's resources.
const MAX_CASES_PER_CLUSTER: usize = 10;

/// Command-line arguments of the test binary.
#[derive(Debug, Default)]
struct Args {
    filters: Vec<String>,
    skip_filters: Vec<String>,
    exact: bool,
    list: bool,
    ignored_only: bool,
}

/// Runs the test cases one by one on the backend that `TEMPS_GROUND` selects (processes by default). If the
/// host does not support the backend, reports each case as ignored.
#[must_use]
pub fn run(shared: &[Case<Shared>], standalone: &[Case<Standalone>]) -> ExitCode {
    run_with_default(Backend::Processes, shared, standalone)
}

/// Like [`run`] for cases that run only on containers, with Docker as the default backend.
#[must_use]
pub fn run_on_containers(
    shared: &[(&'static str, Shared)],
    standalone: &[(&'static str, Standalone)],
) -> ExitCode {
    fn on_containers<F: Copy>(cases: &[(&'static str, F)]) -> Vec<Case<F>> {
        cases.iter().map(|&(name, test)| (BackendFilter::Containers, name, test)).collect()
    }
    run_with_default(Backend::Docker, &on_containers(shared), &on_containers(standalone))
}

fn run_with_default(
    default_backend: Backend,
    shared: &[Case<Shared>],
    standalone: &[Case<Standalone>],
) -> ExitCode {
    let shared = shared.iter().map(|&(filter, name, test)| (filter, name, Test::Shared(test)));
    let standalone = standalone.iter().map(|&(filter, name, test)| (filter, name, Test::Standalone(test)));
    let cases: Vec<_> = shared.chain(standalone).collect();
    if std::env::var_os("TEMPS_GROUND").is_some_and(|backend| backend == "none") {
        print("\nno tests selected: TEMPS_GROUND is none\n\n");
        return ExitCode::SUCCESS;
    }
    match Backend::from_env() {
        Ok(requested_backend) => run_on(requested_backend.unwrap_or(default_backend), &cases),
        Err(error) => {
            print(&format!("{error}\n"));
            ExitCode::FAILURE
        }
    }
}

fn run_on(backend: Backend, cases: &[Case<Test>]) -> ExitCode {
    let args = Args::parse();
    let (applicable_cases, other_backend_cases): (Vec<&Case<Test>>, Vec<_>) =
        cases.iter().partition(|(run_on, ..)| run_on.includes(backend));
    let is_selected = |case: &&&Case<Test>| args.selects(case.1);
    let selected_cases: Vec<_> = applicable_cases.iter().filter(is_selected).collect();
    if args.list {
        for (_, name, _) in &selected_cases {
            print(&format!("{name}: test\n"));
        }
        return ExitCode::SUCCESS;
    }
    print(&format!("\nrunning {} tests on {}\n", selected_cases.len(), backend.as_str()));
    let other_backend = backend.other().as_str();
    if !args.filters.is_empty() {
        for (_, name, _) in other_backend_cases.iter().filter(is_selected) {
            print(&format!("{name} runs with TEMPS_GROUND={other_backend} only\n"));
        }
    } else if applicable_cases.is_empty() {
        print(&format!(
            "all {} tests run with TEMPS_GROUND={other_backend} only\n",
            other_backend_cases.len()
        ));
    }
    let suite_started = Instant::now();
    // Without signal handlers, an interrupt would leave machines and processes behind.
    let signal_setup_result = wait::fail_on_signals();
    let skip_reason = if selected_cases.is_empty() {
        None
    } else {
        signal_setup_result.and_then(|()| backend.check_supported()).err()
    };
    let mut ignored_count = 0;
    let mut cluster: Option<Cluster> = None;
    let mut cases_on_cluster = 0;
    let mut failed_names = Vec::new();
    for (_, name, test) in &selected_cases {
        if wait::is_interrupted() {
            failed_names.push(*name);
            continue;
        }
        print(&format!("test {name} ... "));
        let started = Instant::now();
        let result = match &skip_reason {
            Some(reason) => Err(TestError::skip(reason.to_string())),
            None => {
                cases_on_cluster = if cluster.is_some() { cases_on_cluster + 1 } else { 1 };
                run_case(&mut cluster, backend, *test).and_then(|()| {
                    let retired_cluster = cluster.take_if(|_| cases_on_cluster == MAX_CASES_PER_CLUSTER);
                    retired_cluster.map_or(Ok(()), Cluster::close)
                })
            }
        };
        if let Err(error) = &result
            && error.is_skip()
        {
            ignored_count += 1;
            print(&format!("ignored, {error}\n"));
            continue;
        }
        let status = if result.is_ok() { "ok" } else { "FAILED" };
        print(&format!("{status} ({:.1} s)\n", started.elapsed().as_secs_f64()));
        if let Err(error) = result {
            print(&format!("---- {name} ----\n{error}\n"));
            failed_names.push(*name);
            // Dropping the cluster without closing it keeps its data.
            drop(cluster.take());
        }
    }
    if let Some(Err(error)) = cluster.map(Cluster::close) {
        print(&format!("---- end ----\n{error}\n"));
        failed_names.push("end");
    }
    let status = if failed_names.is_empty() { "ok" } else { "FAILED" };
    let passed_count = selected_cases.len().saturating_sub(failed_names.len() + ignored_count);
    let filtered_out_count = applicable_cases.len() - selected_cases.len();
    let seconds = suite_started.elapsed().as_secs_f64();
    print(&format!(
        "\ntest result: {status}. {passed_count} passed; {} failed; {ignored_count} ignored; 0 measured; {filtered_out_count} filtered out; \
         finished in {seconds:.2}s\n\n",
        failed_names.len()
    ));
    if failed_names.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_case(shared_cluster: &mut Option<Cluster>, backend: Backend, test: Test) -> Result {
    let result = catch_unwind(AssertUnwindSafe(|| match test {
        Test::Shared(test) => {
            let cluster = match shared_cluster {
                Some(cluster) => cluster,
                None => shared_cluster.insert(Cluster::start(backend)?),
            };
            test(cluster)?;
            cluster.heal()
        }
        Test::Standalone(test) => {
            shared_cluster.take().map_or(Ok(()), Cluster::close)?;
            test(backend)
        }
    }));
    result.unwrap_or_else(|_| Err(TestError::new("the test case panicked")))
}

impl Args {
    fn parse() -> Self {
        let mut args = Self::default();
        let mut arguments = std::env::args().skip(1);
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--exact" => args.exact = true,
                "--list" => args.list = true,
                "--ignored" => args.ignored_only = true,
                "--skip" => args.skip_filters.extend(arguments.next()),
                "--test-threads" | "--format" | "--color" | "--logfile" => drop(arguments.next()),
                flag if flag.starts_with('-') => {}
                filter => args.filters.push(filter.to_owned()),
            }
        }
        args
    }

    fn selects(&self, name: &str) -> bool {
        let is_match =
            |filter: &String| if self.exact { name == filter } else { name.contains(filter.as_str()) };
        !self.ignored_only
            && (self.filters.is_empty() || self.filters.iter().any(is_match))
            && !self.skip_filters.iter().any(is_match)
    }
}

fn print(text: &str) {
    let mut out = std::io::stdout();
    // There is nowhere to report a closed stdout.
    let _ = out.write_all(text.as_bytes());
    let _ = out.flush();
}
