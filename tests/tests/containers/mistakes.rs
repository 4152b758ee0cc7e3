//! One table of an owner's ordinary mistakes, which runs through the CLI, the HTTP API, the dashboard and git. No
//! mistake may lose data, open a site or report a false success, and each can be made on purpose.

mod backups;
mod deployments;
mod downloads;
mod kept;
mod names;
mod operator;
mod removals;
mod secrets;
mod site;
mod targets;
mod updates;
mod visitor;

use parking_lot::Mutex;
use serde_json::Value;
use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::json_list;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::{Context, Result, TestError};
use temps_tests::{check, check_eq, parallel, wait};

use self::operator::{Interface, Operator, Reply};
use self::site::Site;

/// A change to the settings or the checkout, and the name that accepts it.
type Slip = (&'static str, fn(&mut Site), &'static str);

const SLIPS: [Slip; 6] = [
    ("a missing password", |site| site.password = false, "no-password"),
    ("a missing allowlist", |site| site.allowlist = false, "no-allowlist"),
    ("a missing volume", |site| site.volume = None, "unmount:data"),
    ("a renamed volume", |site| site.volume = Some("storage"), "unmount:data"),
    ("a late job", |site| site.is_late = true, "older-commit"),
    ("another application's directory", |site| site.name = Some("blog"), "other-application"),
];

/// Mistakes that take several steps.
type Story = (&'static str, fn(&Operator<'_>) -> Result);

const STORIES: [Story; 8] = [
    ("new code without settings", new_code_keeps_the_settings),
    ("a rollback to before the password", rollback_keeps_the_protections),
    ("a rollback that a colleague overtakes", confirmation_holds_only_for_what_it_showed),
    ("a restart beside a colleague's deployment", restart_takes_the_newest_code),
    ("a stop in the watch period", stop_cancels_the_deployment),
    ("a database outside the volumes", recognised_data_is_not_discarded),
    ("the same command twice", repetition_says_that_nothing_changed),
    ("a service for other applications", linked_service_is_private),
];

#[test]
#[ignore = "needs Docker"]
fn ordinary_mistakes_do_no_harm_through_any_interface() -> Result {
    let interfaces = [Interface::Cli, Interface::Http, Interface::Dashboard, Interface::Git];
    for_each_interface(Backend::Docker, &interfaces, run_table)
}

/// Tells the stories of one subject through each of `interfaces`, on one node.
fn tell(backend: Backend, interfaces: &[Interface], stories: &[Story]) -> Result {
    for_each_interface(backend, interfaces, |operator| Ok(run_stories(operator, stories)))
}

fn for_each_interface(
    backend: Backend,
    interfaces: &[Interface],
    run: impl Fn(&Operator<'_>) -> Result<Vec<TestError>> + Sync,
) -> Result {
    let cluster = Cluster::start_with(backend, 1, "60s")?;
    let failures = Mutex::new(Vec::new());
    parallel::all(interfaces.len(), |index| {
        let operator = Operator::new(&cluster, interfaces[index])?;
        let found = run(&operator)?.into_iter().map(|failure| format!("{}: {failure}", operator.project));
        failures.lock().extend(found);
        Ok(())
    })?;
    check!(failures.lock().is_empty(), "{}", failures.lock().join("\n"));
    cluster.close()
}

/// Returns the rows that have failed.
fn run_table(operator: &Operator<'_>) -> Result<Vec<TestError>> {
    operator.arrange(&Site::protected("first"))?;
    operator.store_order()?;
    operator.check_commit()?;
    let slips = SLIPS.into_iter().map(|(name, slip, harm)| make_slip(operator, slip, harm).context(name));
    let mut failures: Vec<_> = slips.filter_map(Result::err).collect();
    failures.extend(run_stories(operator, &STORIES));
    Ok(failures)
}

fn run_stories(operator: &Operator<'_>, stories: &[Story]) -> Vec<TestError> {
    stories.iter().filter_map(|(name, story)| story(operator).context(*name).err()).collect()
}

fn make_slip(operator: &Operator<'_>, slip: fn(&mut Site), harm: &str) -> Result {
    let mut wrong = Site::protected("wrong");
    slip(&mut wrong);
    if wrong.name.is_some() && matches!(operator.interface, Interface::Http | Interface::Dashboard) {
        return another_projects_image_is_refused(operator);
    }
    // The dashboard can only repeat the settings of an earlier deployment.
    if operator.interface == Interface::Dashboard {
        operator.arrange(&wrong)?;
    }
    operator.arrange(&Site::protected("right"))?;
    let newest = operator.newest_deployment()?;
    for accept in [&[][..], &["something-else"]] {
        operator.deploy(&wrong, accept)?.check_refused(harm)?;
    }
    check_eq!(operator.newest_deployment()?, newest, "the newest deployment after the refusal");
    operator.check_protected("right")?;
    operator.succeed(operator.deploy(&wrong, &[harm])?)?;
    check_eq!(operator.page("/")?.version(), "wrong", "the version after the deliberate change");
    Ok(())
}

fn another_projects_image_is_refused(operator: &Operator<'_>) -> Result {
    let other = format!("{}-blog", operator.project);
    let image = operator.image(&other, "other")?;
    let directory = operator.cluster.write_app(&App::named(&other, "other")?)?;
    operator.cluster.cli().text(&["deploy", "-p", &other, &directory, "--image", &image, "-y"])?;
    operator.arrange(&Site::protected("right"))?;
    operator.deploy_image(&image, &[])?.check_refused("other-application")?;
    operator.check_protected("right")?;
    operator.succeed(operator.deploy_image(&image, &["other-application"])?)
}

fn new_code_keeps_the_settings(operator: &Operator<'_>) -> Result {
    operator.arrange(&Site { worker: true, ..Site::protected("kept") })?;
    let image = operator.image(&operator.project, "bare")?;
    let Reply { number, text } = operator.deploy_image(&image, &[])?;
    check!(text.contains("Code") && !text.contains("Removes"), "{text}");
    operator.succeed(Reply { number, text })?;
    operator.check_protected("kept")?;
    check_eq!(operator.page("/")?.header("x-build"), "bare", "the code");
    let status = operator.status()?;
    check_eq!(json_list(&status, "processes").len(), 2, "{status}");
    Ok(())
}

fn rollback_keeps_the_protections(operator: &Operator<'_>) -> Result {
    operator.arrange(&Site::open("open"))?;
    operator.arrange(&Site::protected("closed"))?;
    let Reply { number, text } = operator.rollback()?;
    for kept in ["Keeps", "the password", "the allowlist", "the volume data", "the domains"] {
        check!(text.contains(kept), "no {kept:?} in {text}");
    }
    operator.succeed(Reply { number, text })?;
    operator.check_protected("open")?;
    operator.succeed(operator.restart()?)?;
    operator.check_protected("open")
}

fn confirmation_holds_only_for_what_it_showed(operator: &Operator<'_>) -> Result {
    // The CLI and git share the prompt, which needs a terminal.
    if matches!(operator.interface, Interface::Cli | Interface::Git) {
        return Ok(());
    }
    let reason =
        if operator.interface == Interface::Http { "in the meantime" } else { "since you were asked" };
    operator.rollback_after(&|| operator.arrange(&Site::protected("colleague")))?.check_refused(reason)?;
    operator.check_protected("colleague")
}

fn restart_takes_the_newest_code(operator: &Operator<'_>) -> Result {
    let site = Site { is_watched: true, ..Site::protected("newest") };
    let number = operator.start_arranging(&site)?;
    // The first restart arrives during the rollout, and the second in the watch period.
    let first = operator.restart()?.accepted()?;
    operator.await_watched(first)?;
    let instances = operator.cluster.instances(&operator.project)?;
    let second = operator.restart()?.accepted()?;
    check!(number < first && first < second, "a restart started no deployment");
    operator.await_watched(second)?;
    check!(
        operator.cluster.instances(&operator.project)?.iter().all(|i| !instances.contains(i)),
        "{instances:?} stayed"
    );
    operator.check_protected("newest")?;
    operator.cluster.cli().text(&["deployments", "promote", &second.to_string()])?;
    operator.cluster.await_finished(second, DEPLOY_TIMEOUT).map(drop)
}

fn stop_cancels_the_deployment(operator: &Operator<'_>) -> Result {
    operator.arrange(&Site::protected("proven"))?;
    let number = operator.start_arranging(&Site { is_watched: true, ..Site::protected("unproven") })?;
    operator.await_watched(number)?;
    operator.stop(&[])?.accepted()?;
    let output = operator.cluster.cli().run(&["deployments", "watch", &number.to_string()])?;
    check!(output.code == 3 && output.stderr.contains("the environment is stopped"), "{output:#?}");
    operator.cluster.cli().text(&["start", "-p", &operator.project])?;
    wait::until("the previous release", DEPLOY_TIMEOUT, || operator.check_protected("proven").is_ok())
}

fn recognised_data_is_not_discarded(operator: &Operator<'_>) -> Result {
    operator.arrange(&Site { file: "/orders.sqlite3", ..Site::protected("careless") })?;
    let store_order = || {
        operator.store_order()?;
        wait::until("the database to be recognised", DEPLOY_TIMEOUT, || {
            operator
                .status()
                .is_ok_and(|status| status["risks"].to_string().contains("/orders.sqlite3 is not in"))
        })
    };
    store_order()?;
    let (image, harm) = (operator.image(&operator.project, "next")?, "discard:/orders.sqlite3");
    for reply in [operator.deploy_image(&image, &[])?, operator.restart()?, operator.rollback()?] {
        reply.check_refused(harm)?;
    }
    operator.stop(&[])?.check_refused(harm)?;
    operator.scale_to_zero()?.check_refused(harm)?;
    operator.check_protected("careless")?;
    operator.succeed(operator.deploy_image(&image, &[harm])?)?;
    store_order()?;
    operator.stop(&[harm])?.accepted()?;
    operator.cluster.cli().text(&["start", "-p", &operator.project]).map(drop)
}

fn repetition_says_that_nothing_changed(operator: &Operator<'_>) -> Result {
    let image = operator.image(&operator.project, "twice")?;
    operator.succeed(operator.deploy_image(&image, &[])?)?;
    let newest = operator.newest_deployment()?;
    let Reply { text, .. } = operator.deploy_image(&image, &[])?;
    check!(["already", "\"no_change\":true"].iter().any(|words| text.contains(words)), "{text}");
    check_eq!(operator.newest_deployment()?, newest, "the newest deployment");
    Ok(())
}

fn linked_service_is_private(operator: &Operator<'_>) -> Result {
    let (service, public) = (Site { is_linked: true, ..Site::open("service") }, Site::open("public"));
    operator.arrange(&public)?;
    if operator.interface == Interface::Dashboard {
        operator.arrange(&service)?;
    } else {
        operator.deploy(&service, &[])?.check_refused("no-address")?;
        operator.succeed(operator.deploy(&service, &["no-address"])?)?;
    }
    let status = operator.status()?;
    check_eq!((&status["private"], json_list(&status, "hosts")), (&Value::Bool(true), &[][..]), "{status}");
    let await_status = |expected| {
        let status = || operator.visit("localhost", "/", None).map(|page| page.status);
        wait::until("the default address", DEPLOY_TIMEOUT, || status().is_ok_and(|status| status == expected))
    };
    await_status(404)?;
    operator.deploy(&public, &[])?.check_refused("public-address")?;
    operator.succeed(operator.deploy(&public, &["public-address"])?)?;
    await_status(200)
}
