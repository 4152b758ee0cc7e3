//! A Valkey database with three copies, and a PostgreSQL database with one.

use std::cell::{Cell, RefCell};

use serde_json::{Value, json};
use temps_tests::cluster::Cluster;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::databases::{DATABASE, Member, await_database, await_ready, holder_of, run};
use temps_tests::error::Result;
use temps_tests::{check_eq, wait};

use super::{TIMEOUT, check_fits_a_phone};
use crate::walk::Walk;

const VALKEY_PAGE: &str = "/databases/shop-db";
const POSTGRES_PAGE: &str = "/databases/orders";
const SHOW_POSTGRES: &[&str] = &["databases", "show", "orders"];

/// Gives the second round of a case other values than the first, where its effect cannot be undone.
#[derive(Default)]
struct Round(Cell<usize>);

impl Round {
    fn pick(&self, values: [&'static str; 2]) -> impl Fn() -> Result<String> {
        move || Ok(values[self.0.get()].to_owned())
    }

    fn next(&self) -> impl Fn() -> Result {
        || {
            self.0.set(1);
            Ok(())
        }
    }
}

pub(super) fn create(cluster: &Cluster, walk: &Walk) {
    let round = Round::default();
    walk.form("CreateDatabase", "/databases")
        .having("engine", round.pick(["postgres", "valkey"]))
        .fill("name", round.pick(["orders", DATABASE]))
        .fill("copies", round.pick(["1", "3"]))
        .fill("memory", "384M")
        .invalid("name", "store", "already the name")
        .invalid("memory", "100M", "at least 384M")
        .says("is being created")
        .reads_with(|| names(cluster))
        .undo_with(round.next())
        .run();
}

pub(super) fn change(cluster: &Cluster, walk: &Walk) -> Result {
    await_ready(cluster)?;
    valkey(cluster, walk);
    // The cluster notices the loss of two copies while the other database's forms are submitted.
    let outage = RefCell::new(Outage::begin(cluster)?);
    wait::until("the first backup", TIMEOUT, || {
        run(cluster, "show orders").is_ok_and(|database| database["state"] == "ready")
    })?;
    options_and_links(walk)?;
    restore_and_remove(cluster, walk)?;
    let survivor = || Ok(outage.borrow().survivor.clone());
    walk.form("PromoteCopy", VALKEY_PAGE)
        .having("copy", survivor)
        .asks("Confirmed writes that it lacks are lost for good.")
        .says("is being promoted")
        .reads_with(|| primary(cluster))
        .expects(|primary| *primary == *outage.borrow().survivor)
        .undo_with(|| {
            outage.borrow().end(cluster)?;
            outage.replace(Outage::begin(cluster)?);
            await_database(&cluster.cli(), "the outage", |database| database["state"] == "down").map(drop)
        })
        .within(TIMEOUT)
        .run();
    outage.borrow().end(cluster)
}

fn valkey(cluster: &Cluster, walk: &Walk) {
    walk.form("BackUpDatabase", VALKEY_PAGE)
        .says("A backup of shop-db and its restore test were requested")
        .reads(&["databases", "show", DATABASE], "/backups/tested_at")
        .within(TIMEOUT)
        .run();
    walk.form("RotateDatabase", VALKEY_PAGE)
        .asks("Restart the applications of shop-db with new URLs")
        .says("The rotation of the passwords of shop-db has begun")
        .reads(&["databases", "url", DATABASE], "/url")
        .then(|| {
            await_database(&cluster.cli(), "the rotation", |database| database["rotation"].is_null())
                .map(drop)
        })
        .within(TIMEOUT)
        .run();
    let switchover = || {
        let database = await_ready(cluster)?;
        check_eq!(database["switch_failure"], Value::Null, "the failure of the switchover");
        Ok(())
    };
    walk.form("SwitchDatabase", VALKEY_PAGE)
        .asks("the primary of shop-db")
        .says("The switchover of shop-db")
        .reads_with(|| primary(cluster))
        .then(switchover)
        .within(TIMEOUT)
        .run();
}

fn options_and_links(walk: &Walk) -> Result {
    walk.form("UpdateDatabase", POSTGRES_PAGE)
        .fill("keep_days", "7")
        .fill("settings", "jit=off\nwork_mem=16MB")
        .invalid("settings", "jit=maybe", "use on or off")
        .invalid("keep_days", "0", "1 to 3650 days")
        .asks("This deletes standbys or backups of orders.")
        .says("The update of orders has begun")
        .reads(SHOW_POSTGRES, "/options")
        .expects(|options| {
            options["keep_days"] == 7 && options["settings"] == json!({ "jit": "off", "work_mem": "16MB" })
        })
        .undo(&["databases", "update", "orders", "--keep-days", "14", "--detach"])
        .run();
    let unlink = ["databases", "unlink", "orders", "--from", "store", "--yes"];
    walk.form("LinkDatabase", POSTGRES_PAGE)
        .fill("target", "store/production")
        .fill("replace", "on")
        .invalid("role", "postgres", "is reserved")
        .invalid("variable", "a b", "a b")
        .asks("Replace DATABASE_URL of store / production with the URL of orders")
        .says("store (production) gets the secret DATABASE_URL")
        .reads(SHOW_POSTGRES, "/links")
        .expects(|links| links[0]["variable"] == "DATABASE_URL")
        .undo(&unlink)
        .run();
    check_fits_a_phone(walk, POSTGRES_PAGE)?;
    walk.form("UnlinkDatabase", POSTGRES_PAGE)
        .asks("Close the connections of store (production) to orders")
        .says("was unlinked")
        .reads(SHOW_POSTGRES, "/links")
        .undo(&["databases", "link", "orders", "--for", "store"])
        .run();
    Ok(())
}

/// The time is entered in the browser's zone, which the user does not have to choose.
fn restore_and_remove(cluster: &Cluster, walk: &Walk) -> Result {
    const NAMES: [&str; 2] = ["first", "second"];
    walk.chrome.set_time_zone("Asia/Tokyo")?;
    let time = jiff::Timestamp::from_second(jiff::Timestamp::now().as_second()).unwrap_or_default();
    let local = time.to_zoned_datetime(jiff::tz::offset(9).to_time_zone());
    let round = Round::default();
    walk.form("RestoreDatabase", POSTGRES_PAGE)
        .fill("name", round.pick(NAMES))
        // A browser leaves out the seconds if they are zero.
        .fill("time", local.strftime(if local.second() == 0 { "%FT%R" } else { "%FT%T" }).to_string())
        .invalid("time", "2020-01-01T12:00", "before the oldest backup")
        .invalid("name", "orders", "already the name")
        .asks(format!("{} in Asia/Tokyo ({} UTC)", local.strftime("%F %T"), time.strftime("%F %T")))
        .says("is being restored from orders")
        .shows(format!("restored from orders as of {}", local.strftime("%F %T")))
        .reads_with(|| names(cluster))
        .undo_with(round.next())
        .run();
    // The question says whether a database has a backup, and is asked again if that changes before the answer.
    for name in NAMES {
        wait::until("the first backup of a restored database", TIMEOUT, || {
            run(cluster, &format!("show {name}"))
                .is_ok_and(|database| !database["backups"]["restorable_until"].is_null())
        })?;
    }
    let round = Round::default();
    let effect = "An admin of the cluster can restore it from its backups";
    walk.form("RemoveDatabase", round.pick(["/databases/first", "/databases/second"]))
        .asks(|| Ok(format!("Remove the database {}?\n\n{effect}", round.pick(NAMES)()?)))
        .says("The removal of")
        .reads_with(|| names(cluster))
        .undo_with(round.next())
        .run();
    check_fits_a_phone(walk, "/databases")
}

/// Two frozen copies, one of them the primary. The third cannot take over by itself.
struct Outage {
    victims: [Member; 2],
    survivor: String,
}

impl Outage {
    fn begin(cluster: &Cluster) -> Result<Self> {
        let victims = [Member::with_role(cluster, "standby")?, Member::with_role(cluster, "primary")?];
        let database = await_ready(cluster)?;
        let mut names = json_list(&database, "copies").iter().map(|copy| json_str(copy, "name"));
        let survivor = names.find(|name| victims.iter().all(|victim| victim.name != *name));
        victims
            .iter()
            .try_for_each(|victim| cluster.engine(victim.node)?.pause_container(&victim.container.id))?;
        Ok(Self { survivor: survivor.unwrap_or_default(), victims })
    }

    fn end(&self, cluster: &Cluster) -> Result {
        self.victims.iter().try_for_each(|victim| cluster.engine(victim.node)?.remove(&victim.container.id))
    }
}

fn primary(cluster: &Cluster) -> Result<Value> {
    let database = run(cluster, &format!("show {DATABASE}"))?;
    Ok(holder_of(&database, "primary").map_or(Value::Null, |copy| copy["name"].clone()))
}

/// Returns the names of the databases that are not being removed.
fn names(cluster: &Cluster) -> Result<Value> {
    let list = run(cluster, "list")?;
    let remaining = json_list(&list, "databases").iter().filter(|database| database["state"] != "removing");
    Ok(remaining.map(|database| database["name"].clone()).collect())
}
