//! The command line of `temps databases`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use temps_core::model::DatabaseEngine;
use temps_project::file::parse_memory;
use temps_wire::proto::DatabaseOptions;
use temps_wire::wording::databases as wording;

use super::import::{CutoverArgs, ImportArgs};
use crate::commands::parse_duration;
use crate::exit::Failure;
use crate::settings::ConfirmArgs;
use crate::timeline::now_ms;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum DatabasesCommand {
    /// Start PostgreSQL or Valkey with failover and backups
    #[command(
        after_help = "Examples:\n  temps databases create shop-db --for shop --pool\n  temps databases create queue --engine valkey --for shop"
    )]
    Create {
        /// The database's name, which is also used as its project name and host name
        database: String,
        /// The database engine; Valkey is compatible with Redis clients
        #[arg(long, value_name = "NAME", default_value = "postgres", value_parser = DatabaseEngine::ALL.map(DatabaseEngine::name))]
        engine: String,
        /// Run Valkey as a cache: it evicts keys when memory is full, and has no files or backups
        #[arg(long)]
        cache: bool,
        #[command(flatten)]
        link: LinkArgs,
        #[command(flatten)]
        options: OptionArgs,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// List the databases
    #[command(visible_alias = "ls")]
    List,
    /// Show a database's copies, backups, memory, connections and slowest SQL statements
    Show {
        /// The database's name
        database: String,
    },
    /// Allow an application to connect to a database, and give the application the URL as a secret
    #[command(mut_args = |argument: clap::Arg| argument.requires(clap::builder::Resettable::Reset))]
    #[command(after_help = "Without --for, it links the project of TEMPS_PROJECT or ./temps.toml.")]
    Link {
        /// The database's name
        database: String,
        #[command(flatten)]
        link: LinkArgs,
    },
    /// Close an application's connections to a database, and remove its secret
    Unlink {
        /// The database's name
        database: String,
        /// The application's project; defaults to the one in ./temps.toml [env: TEMPS_PROJECT]
        #[arg(long = "from", alias = "for", value_name = "PROJECT")]
        project: Option<String>,
        /// The application's environment [default: production] [env: TEMPS_ENVIRONMENT]
        #[arg(short, long, value_name = "NAME")]
        environment: Option<String>,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
    /// Print the connection URL that linked applications use, including the password
    Url {
        /// The database's name
        database: String,
        /// Use a read-only login
        #[arg(long)]
        read_only: bool,
    },
    /// Restart the linked applications with new passwords, and then revoke the old ones
    Rotate {
        /// The database's name
        database: String,
        /// Revoke the old passwords at once; requests fail until the applications have restarted
        #[arg(long)]
        now: bool,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
    /// Connect to a database with this machine's psql or valkey-cli, or open a local port for other tools
    #[command(
        after_help = "Examples:\n  temps databases connect shop-db -- -c 'select count(*) from orders'\n  temps databases connect shop-db --port 5433"
    )]
    Connect {
        /// The database's name
        database: String,
        /// Listen on this port of 127.0.0.1 until Ctrl-C, and print the URL; 0 picks a free port
        #[arg(long, conflicts_with = "client_args")]
        port: Option<u16>,
        /// Use a read-only login
        #[arg(long)]
        read_only: bool,
        /// Arguments for psql or valkey-cli
        #[arg(last = true, value_name = "ARGUMENT")]
        client_args: Vec<String>,
    },
    /// Import a dump file or another server's database. If the import fails, nothing is changed
    #[command(after_help = "Examples:\n  temps databases import shop-db shop.dump\n  \
        printenv OLD_URL | temps databases import shop-db --from - --follow")]
    Import(ImportArgs),
    /// Finish `import --follow`: stop writes to the source, and switch to the imported data
    Cutover(CutoverArgs),
    /// Replace a staging database's data with that of production's backups, optionally anonymised
    Refresh(super::refresh::RefreshArgs),
    /// Save a dump in pg_dump's custom format, or Valkey's RDB format
    Export {
        /// The database's name
        database: String,
        /// The output file, which must not exist yet; - for stdout
        file: PathBuf,
        /// Write plain SQL. This is the default for a file named *.sql
        #[arg(long)]
        sql: bool,
    },
    /// Make a backup now, and test that it can be restored
    Backup {
        /// The database's name
        database: String,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Restore a database to a point in time, as a new database
    #[command(
        after_help = "Examples:\n  temps databases restore shop-db --to '2026-12-17 14:05' --as shop-db-2\n  \
        temps databases restore shop-db --as shop-db-preview --copies 1 --for shop -e preview"
    )]
    Restore {
        /// The database whose backups are read; it is not changed. For a removed one, its name or its ID from
        /// `temps databases list`
        database: String,
        /// The time to restore to: a local time, a time with a UTC offset, or a relative time such as '10m
        /// ago' [default: the latest]
        #[arg(long, value_name = "TIME")]
        to: Option<String>,
        /// The name of the new database
        #[arg(long = "as", value_name = "NAME")]
        new_name: String,
        #[command(flatten)]
        link: LinkArgs,
        #[command(flatten)]
        options: OptionArgs,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Hand the primary's role to a standby, without losing any writes
    Switch {
        /// The database's name
        database: String,
        /// The copy that becomes the primary, or the node that it runs on [default: the synchronous standby]
        #[arg(long, value_name = "COPY")]
        to: Option<String>,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
    /// Change a database's options. If no option is given, install the newest minor version
    Update {
        /// The database's name
        database: String,
        #[command(flatten)]
        options: OptionArgs,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
    /// Force a copy to become the primary of a database that has no primary; committed writes may be lost
    Promote {
        /// The database's name
        database: String,
        /// The copy that becomes the primary, or the node that it runs on
        copy: String,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
    /// Remove a database that no application is linked to. It can be restored for as long as it kept its backups
    #[command(visible_alias = "remove")]
    Rm {
        /// The database's name. The ID of a removed database, such as shop-db@7, deletes its keys for good
        database: String,
        /// Remove it even if its primary hangs. If it follows another server, its replication slot stays there
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
}

#[derive(Clone, Debug, clap::Args)]
pub struct LinkArgs {
    /// The project of the application to link
    #[arg(long = "for", value_name = "PROJECT")]
    pub(super) project: Option<String>,
    /// The application's environment; `preview` for all its previews [default: production]
    /// [env: TEMPS_ENVIRONMENT]
    #[arg(short, long, value_name = "NAME", requires = "project")]
    pub(super) environment: Option<String>,
    /// Name of the secret that holds the URL [default: DATABASE_URL, or REDIS_URL for Valkey]
    #[arg(long, value_name = "NAME", requires = "project")]
    pub(super) variable: Option<String>,
    /// Connect through PgBouncer in transaction mode, so that requests do not fail during a switchover
    #[arg(long, requires = "project")]
    pub(super) pool: bool,
    /// The database role to use, which the application must have created [default: app]
    #[arg(long, value_name = "NAME", requires = "project", value_parser = NonEmptyStringValueParser::new())]
    pub(super) role: Option<String>,
    /// Give the application a read-only login
    #[arg(long, requires = "project", conflicts_with = "role")]
    pub(super) read_only: bool,
    /// Overwrite the application's URL variable if it already has a value. An existing link then keeps
    /// neither its role nor the pool
    #[arg(long, requires = "project")]
    pub(super) replace: bool,
}

#[derive(Clone, Debug, clap::Args)]
pub struct OptionArgs {
    /// Number of copies, including the primary: 1 or 3. A new database defaults to 3 if the cluster has at
    /// least three nodes
    #[arg(long, value_name = "N")]
    copies: Option<u32>,
    /// The memory limit of each copy. A new database defaults to 1G for PostgreSQL and 512M for Valkey
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    memory: Option<u64>,
    /// Add an extension, such as vector or postgis; can be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    extension: Vec<String>,
    /// Where to store backups: the name of a bucket from `temps backups`, or `cluster` for a volume in the
    /// cluster. Without this flag, backups go to the first bucket that works
    #[arg(long, value_name = "NAME")]
    backups_to: Option<String>,
    /// Number of days to keep backups. A new database defaults to 14
    #[arg(long, value_name = "DAYS")]
    keep_days: Option<u32>,
    /// Set a PostgreSQL parameter, such as work_mem=16MB; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = wording::parse_setting)]
    set: Vec<(String, String)>,
    /// Reset a parameter to its default; can be repeated
    #[arg(long, value_name = "NAME")]
    unset: Vec<String>,
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub struct WaitArgs {
    /// Return as soon as the operation has started
    #[arg(long)]
    pub(super) detach: bool,
    /// How long to wait; the operation continues after a timeout
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
    pub(super) timeout: Duration,
}

impl OptionArgs {
    pub(super) fn resolve(self) -> Result<DatabaseOptions, Failure> {
        let settings = wording::setting_changes(self.set, self.unset).map_err(Failure::usage)?;
        Ok(DatabaseOptions {
            copies: self.copies,
            memory_bytes: self.memory,
            extensions: self.extension,
            backups_to: self.backups_to.unwrap_or_default(),
            keep_days: self.keep_days,
            settings,
        })
    }
}

/// Returns Unix milliseconds. A local time that occurs twice, or never, is refused.
pub(super) fn parse_time(text: &str, zone: &TimeZone) -> Result<u64, Failure> {
    let invalid = |reason: &str| {
        Failure::usage(format!("{text:?} {reason}"))
            .help("use a time such as '2026-12-17 14:05', '2026-12-17 14:05:30+01:00' or '10m ago'")
    };
    let text = text.trim();
    if let Some(age) = text.strip_suffix(" ago").and_then(|age| parse_duration(age).ok()) {
        return Ok(now_ms().saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)));
    }
    let time = match (temps_schedule::period::parse_with_offset(text), text.parse::<DateTime>()) {
        (Some(time), _) => time,
        (_, Ok(local)) if text.contains(':') && !text.contains('[') => zone
            .to_ambiguous_timestamp(local)
            .unambiguous()
            .map_err(|_| invalid("is in a change of daylight saving time, and needs an offset"))?,
        _ => return Err(invalid("is not a date with a time")),
    };
    u64::try_from(time.as_millisecond()).map_err(|_| invalid("is too long ago"))
}

#[cfg(test)]
mod tests {
    use jiff::tz::TimeZone;

    use super::parse_time;

    #[test]
    fn restore_time_is_read_in_the_local_zone_and_never_guessed() {
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        for text in [
            "2026-12-17 14:05",
            "2026-12-17T13:05:00Z",
            "2026-12-17 13:05:00 UTC",
            "2026-12-17 08:05:00.000-05",
            "2026-12-17 14:05 +0100",
        ] {
            assert_eq!(parse_time(text, &berlin), Ok(1_797_512_700_000), "{text}");
        }
        for text in [
            "2026-10-25 02:30",
            "2026-03-29 02:30",
            "2026-12-17",
            "14:05",
            "yesterday",
            "2026-12-17 14:05[Asia/Tokyo]",
        ] {
            assert!(parse_time(text, &berlin).is_err(), "{text}");
        }
    }
}
