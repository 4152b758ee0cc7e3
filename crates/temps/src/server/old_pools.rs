//! Makes connection pools with an image of Temps 0.15 reset their sessions, so that no client gets the `SET` of
//! another. Such a pool ignores that instruction, and only a restart of its database would replace the image.
//! PgBouncer's console changes the setting without closing a connection.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use temps_api::backends::Commands;
use temps_core::databases::{self, routing::POOL_PORT};
use temps_core::model::{ClusterState, InstanceId, NodeId};
use temps_ledger::Ledger;
use temps_wire::proto::{CommandOutput, StartCommand};

const TASK: &str = "the reset of connection pools";
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(30);
/// The settings that `temps_database/pool.py` gives to newer pools.
const SETTINGS: [&str; 2] = [
    "server_reset_query = 'reset all; reset role; discard temp; deallocate all'",
    "server_reset_query_always = 1",
];

pub(super) async fn reset_sessions(ledger: Arc<dyn Ledger>, commands: Arc<dyn Commands>) {
    let mut configured = BTreeSet::new();
    loop {
        let pools = old_pools(&ledger.state(), ledger.node());
        let mut result = Ok(());
        for pool in &pools - &configured {
            match configure(&*commands, pool).await {
                Ok(()) => _ = configured.insert(pool),
                Err(error) => result = Err(format!("{pool}: {error}")),
            }
        }
        ledger.tasks().record(TASK, result);
        configured.retain(|pool| pools.contains(pool));
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn old_pools(state: &ClusterState, node: NodeId) -> BTreeSet<InstanceId> {
    let of_database = |view: databases::DatabaseView<'_>| {
        let pools = view.parts().filter(|part| part.pool_node() == Some(node));
        let instances =
            pools.filter(|pool| !view.speaks_protocol(*pool)).filter_map(|pool| view.instance(pool));
        instances.filter(|instance| instance.is_serving()).map(|instance| instance.id).collect::<Vec<_>>()
    };
    databases::all(state).flat_map(of_database).collect()
}

async fn configure(commands: &dyn Commands, pool: InstanceId) -> Result<(), String> {
    let mut words = ["psql", "--no-psqlrc", "--quiet", "--set=ON_ERROR_STOP=1", "--username=pgbouncer"]
        .map(str::to_owned)
        .to_vec();
    words.push(format!("--port={POOL_PORT}"));
    words.extend(SETTINGS.map(|setting| format!("--command=set {setting}")));
    words.push("pgbouncer".to_owned());
    let start = StartCommand { instance: Some(pool.0), words, ..StartCommand::default() };
    let output = commands.run(start, stream::empty().boxed()).try_collect::<Vec<CommandOutput>>();
    let output = tokio::time::timeout(TIMEOUT, output).await.map_err(|_| "PgBouncer did not respond")??;
    if output.iter().any(|message| message.exit_code == Some(0)) {
        return Ok(());
    }
    Err(output.iter().map(|message| String::from_utf8_lossy(&message.text)).collect())
}
