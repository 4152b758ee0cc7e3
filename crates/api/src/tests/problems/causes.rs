//! One cause for each kind of problem, as the log entries that users, agents and the leader's duties write.

use temps_core::apply::{DataRecovery, Recovery, recover};
use temps_core::command::{
    AcmeUpdate, AddressCommand, BackupCommand, Command, DataReport, DatabaseChanges, DatabaseRequest,
    DeliveryAttempt, DeliveryFailure, JobCommand, NewDatabase, NewLink, NewRepository, NewToken,
    NotifyCommand, Observation, ProblemCommand, Reboot, RepositoryCommand, StoreWrite, TaskRequest,
    VolumeCommand,
};
use temps_core::databases;
use temps_core::model::{
    Acme, Certificate, CertificateId, CertificateOrigin, CopyId, CronSchedule, DAY, DISK_FULL, DatabaseLink,
    DatabasePart, ErrorLines, FailingTask, Forge, Instance, JobSpec, Memory, Millis, NodeId, Order,
    PartReport, ProcessSpec, Ratio, Redacted, Repository, RepositoryStatus, Role, SavedBackup, UnsavedData,
    UnsavedKind, WalArchiveStatus,
};
use temps_core::problems::{Freshness, ProblemKind as Kind};
use temps_ledger::wall_clock;

use super::world::{ADDRESS, DESTINATION, MINUTE, SHOP, World};
use crate::tests::cluster::{artifact, digest};

/// A name under `localhost`, so that `temps doctor` does not look it up.
const DOMAIN: &str = "store.localhost";
const REASON: &str = "access denied";

impl World {
    pub(super) fn cause(&mut self, kind: Kind) {
        match kind {
            Kind::NoQuorum => self.freshness = Freshness::NoQuorum,
            Kind::NodeStarting => self.freshness = Freshness::Starting(NodeId(1)),
            Kind::NodeLost => self.write(Command::Liveness { lost: vec![NodeId(3)], returned: vec![] }),
            Kind::NodeRebooting => {
                self.write(Command::Reboot(Reboot::Begin { node: NodeId(3), force: false }))
            }
            Kind::FewNodes => self.remove_node(NodeId(3)),
            Kind::NodeUnreachable => {
                for node in [1, 2] {
                    self.report_facts(node, |facts| facts.unreachable_peers = [NodeId(3)].into());
                }
            }
            Kind::DiskFull => self.report_facts(3, |facts| facts.problem = Some(DISK_FULL.into())),
            Kind::DiskLow => {
                self.report_facts(3, |f| (f.free_disk, f.disk_size) = (Some(1 << 30), Some(40 << 30)))
            }
            Kind::MemoryLow => {
                self.report_facts(3, |facts| facts.memory = Some(Memory { total: 1 << 30, low: true }))
            }
            Kind::EngineFailing => self.report_facts(3, |facts| facts.problem = Some(REASON.into())),
            Kind::TaskFailing | Kind::NodeAtRisk => {
                let task = FailingTask {
                    since: wall_clock(),
                    reason: REASON.into(),
                    is_warning: kind == Kind::NodeAtRisk,
                };
                let failures = [("the daily backup".into(), task)].into();
                self.write(Command::Problems(ProblemCommand::TaskFailures { node: NodeId(3), failures }));
            }
            Kind::AddressFailing => {
                let (epoch, outcome) = (self.state.addresses[ADDRESS].epoch, Err(REASON.into()));
                self.write(Command::Addresses(AddressCommand::Applied {
                    address: ADDRESS.into(),
                    epoch,
                    outcome,
                }));
            }
            Kind::NoFailover => {
                self.write(Command::Addresses(AddressCommand::Remove { address: ADDRESS.into() }))
            }
            Kind::CertificateMissing => self.fail_order(None),
            Kind::RenewalFailing => self.fail_order(Some(certificate(wall_clock() + 20 * DAY))),
            Kind::CertificateRemoved => {
                self.upload_certificate(wall_clock() + 90 * DAY);
                self.write(Command::RemoveCertificate { certificate: CertificateId(1) });
            }
            Kind::CertificateExpired => self.upload_certificate(wall_clock() - DAY),
            Kind::CertificateExpiring => self.upload_certificate(wall_clock() + 14 * DAY - MINUTE),
            Kind::TokenExpiring => {
                self.age = 76 * DAY + MINUTE;
                let (hash, grant) = (digest("ci"), Role::Deployer.into());
                self.write(Command::CreateToken(NewToken {
                    name: "ci".into(),
                    hash,
                    grant,
                    ttl: Some(90 * DAY),
                }));
                self.now += std::mem::take(&mut self.age);
                self.back_up();
            }
            Kind::AppDown => {
                self.starts_instances = false;
                for instance in self.state.instances_in(SHOP).cloned().collect::<Vec<_>>() {
                    self.crash(&instance);
                }
            }
            Kind::VolumesLost => {
                let instance = self.deploy_with_volume();
                self.remove_node(instance.node);
            }
            Kind::InstancesMissing => {
                self.starts_instances = false;
                self.scale(3);
                self.advance(self.state.releases[&self.newest_instance().release].spec.deploy.deadline);
            }
            Kind::ValueNotApplied => self.fail_with_new_variable(),
            Kind::SingleInstance => self.scale(1),
            Kind::DataAtRisk => {
                // With a destination, this data would also be reported as unprotected.
                self.write(Command::Backups(BackupCommand::RemoveDestination { name: DESTINATION.into() }));
                let Instance { id, node, .. } = self.newest_instance();
                let places =
                    vec![UnsavedData { path: "/app/shop.db".into(), kind: UnsavedKind::DatabaseFile }];
                self.write(Command::Volumes(VolumeCommand::Report {
                    node,
                    report: DataReport::Unsaved { instance: id, places },
                }));
            }
            Kind::UnusableLogin => self.deploy_with_login("anna:password\n"),
            Kind::DeploymentCaveat => self.deploy_failing_worker(),
            Kind::NearMemoryLimit => {
                self.deploy("production", |spec| {
                    spec.processes.values_mut().for_each(|process| process.memory = Some(64 << 20));
                });
                let Instance { id, node, .. } =
                    *self.state.instances_in(SHOP).find(|i| i.is_serving()).unwrap();
                self.write(Command::Problems(ProblemCommand::NearMemoryLimit {
                    node,
                    instances: [id].into(),
                }));
            }
            Kind::OldImage => {
                self.age = 90 * DAY + MINUTE;
                self.deploy("production", |_| {});
            }
            Kind::DatabaseDegraded => {
                self.start_database();
                self.store(StoreWrite::Archive(WalArchiveStatus {
                    is_failing: true,
                    ..WalArchiveStatus::default()
                }));
            }
            Kind::DatabaseNotCreated => {
                self.create_database();
                self.store(StoreWrite::Report(Box::new(PartReport {
                    failure: Some(REASON.into()),
                    ..PartReport::default()
                })));
            }
            Kind::InvalidIndex => {
                self.start_database();
                self.store(StoreWrite::Report(Box::new(PartReport {
                    protocol: databases::PROTOCOL,
                    revision: temps_core::model::DatabaseEngine::Postgres.program_revision(),
                    invalid_indexes: Some("has the invalid index public.users_email".into()),
                    ..PartReport::default()
                })));
            }
            Kind::DatabaseAtRisk => self.start_database(),
            Kind::OldDatabaseProgram => {
                self.start_database();
                self.store(StoreWrite::Report(Box::new(PartReport { revision: 0, ..PartReport::default() })));
            }
            Kind::Blocked => {
                let failures = Some(Ratio { count: 90, total: 100 });
                self.report(NodeId(1), Observation::FailingRequests { environment: SHOP, failures });
            }
            Kind::JobFailing => self.fail_job(),
            Kind::ScheduleStopped => self.deploy_with_job("Europe/Atlantis"),
            Kind::BackupFailing => {
                self.write(Command::Backups(BackupCommand::Attempted {
                    name: DESTINATION.into(),
                    outcome: Err(REASON.into()),
                }));
            }
            Kind::VolumeBackupFailing => self.fail_volume_backups(),
            Kind::BackupOverdue => self.now += 2 * DAY,
            Kind::NotBackedUp => {
                self.write(Command::Backups(BackupCommand::RemoveDestination { name: DESTINATION.into() }))
            }
            Kind::NotInDestination => {
                let recipient = format!("age1{}", "z".repeat(58));
                self.write(Command::SetRecoveryKey { recipient, verifier: digest("another key") });
            }
            Kind::Unprotected => {
                let contents = temps_core::backups::contents(&self.state).map(Box::new);
                let backup = SavedBackup { contents, is_write_only: true, ..SavedBackup::default() };
                let name = DESTINATION.into();
                self.write(Command::Backups(BackupCommand::Attempted { name, outcome: Ok(backup) }));
            }
            Kind::OldBackupPassword => self.write(Command::Volumes(VolumeCommand::RotateKey)),
            Kind::RecoveryUnfinished => self.recover(|data| data.images.clear()),
            Kind::RecoveryRehearsal => self.recover(|data| data.is_rehearsal = true),
            Kind::RepositoryUnreadable => self.connect_repository(RepositoryCommand::Polled {
                project: "shop".into(),
                heads: Err(REASON.into()),
                initial_branch: None,
                pull_requests: [].into(),
            }),
            Kind::RepositoryDegraded => self.connect_repository(RepositoryCommand::SetProblems {
                project: "shop".into(),
                problems: [(Repository::PULL_REQUEST_PROBLEM.into(), REASON.into())].into(),
            }),
            Kind::NoChannel => self.write(Command::RemoveChannel { name: "team".into() }),
            Kind::ChannelFailing => self.fail_delivery(),
        }
        self.age = 0;
    }

    fn remove_node(&mut self, node: NodeId) {
        self.write(Command::Liveness { lost: vec![node], returned: vec![] });
        self.write(Command::RemoveNode { node, force: true });
    }

    fn scale(&mut self, count: u32) {
        let instances = [("web".into(), count)].into();
        self.write(Command::Scale { project: "shop".into(), environment: "production".into(), instances });
    }

    fn add_domain(&mut self) {
        self.write(Command::AddDomain {
            project: "shop".into(),
            environment: "production".into(),
            name: DOMAIN.into(),
        });
    }

    fn upload_certificate(&mut self, not_after: Millis) {
        self.add_domain();
        self.write(Command::PutCertificate(certificate(not_after)));
        self.write(Command::Notify(NotifyCommand::Expiring));
    }

    fn fail_order(&mut self, issued: Option<Certificate>) {
        self.add_domain();
        let acme = Acme {
            directory: "https://acme.invalid".into(),
            contact: None,
            root_cert: None,
            account: None,
            external_account: None,
            profile: None,
            dns: None,
        };
        self.write(Command::SetAcme { acme: Some(acme), basis: None });
        if let Some(certificate) = issued {
            self.write(Command::Certify(AcmeUpdate::Issued(certificate)));
        }
        self.write(Command::Certify(AcmeUpdate::Failed {
            name: DOMAIN.into(),
            reason: REASON.into(),
            retry_at: 0,
            earliest_retry_at: None,
        }));
    }

    fn set_variable(&mut self, name: &str, value: &str) {
        let set = [(name.to_owned(), Redacted(value.into()))].into();
        self.write(Command::SetVariables {
            project: "shop".into(),
            environment: "production".into(),
            set,
            remove: vec![],
        });
    }

    fn fail_with_new_variable(&mut self) {
        self.set_variable("MAINTENANCE", "1");
        self.starts_instances = false;
        self.begin_deployment("production", |spec| spec.deploy.deadline = MINUTE);
        self.advance(2 * MINUTE);
        self.starts_instances = true;
    }

    fn deploy_with_login(&mut self, login: &str) {
        self.set_variable("LOGIN", login);
        self.deploy("production", |spec| {
            spec.routes.options.basic_auth = Some("LOGIN".into());
        });
    }

    fn deploy_failing_worker(&mut self) {
        self.begin_deployment("production", |spec| {
            let worker =
                ProcessSpec { command: "./work".into(), http: false, instances: 1, ..ProcessSpec::default() };
            spec.processes.insert("worker".into(), worker);
        });
        let Instance { id, node, deployment, .. } = *self.state.instances_of(SHOP, "worker").next().unwrap();
        let lines = ErrorLines { count: 1_000, duration: 10_000 };
        self.report(node, Observation::ErrorLines { deployment: deployment.unwrap(), instance: id, lines });
    }

    fn deploy_with_job(&mut self, timezone: &str) {
        let schedule = CronSchedule { expression: "0 3 * * *".into(), timezone: timezone.into() };
        let job = JobSpec {
            command: "./report".into(),
            schedule,
            timeout: MINUTE,
            process: "web".into(),
            memory: None,
            cpus: None,
        };
        self.deploy("production", |spec| spec.jobs = [("report".into(), job)].into());
    }

    fn fail_job(&mut self) {
        self.age = DAY;
        self.deploy_with_job("UTC");
        self.age = 0;
        let (after, due_at) = (self.state.environments[&SHOP].jobs["report"].handled_until, wall_clock());
        self.write(Command::Jobs(JobCommand::Due {
            environment: SHOP,
            job: "report".into(),
            after,
            due_at,
            skipped_count: 0,
        }));
        self.advance(0);
        self.crash(&self.newest_instance());
    }

    fn deploy_with_volume(&mut self) -> Instance {
        self.deploy("staging", |spec| {
            spec.volumes.insert("data".into(), "/data".into());
            let web = spec.processes.get_mut("web").unwrap();
            (web.instances, web.exclusive, web.order) = (1, true, Order::StopFirst);
        });
        let instance = self.newest_instance();
        let Instance { environment, node, .. } = instance;
        let (generation, volumes) =
            (self.state.volumes[&environment].generation, [("data".into(), Some(1_000))].into());
        self.write(Command::Volumes(VolumeCommand::Found { environment, node, generation, volumes }));
        instance
    }

    fn fail_volume_backups(&mut self) {
        let environment = self.deploy_with_volume().environment;
        for _ in 0..2 {
            let (after, request) = (self.state.volumes[&environment].last_task(), TaskRequest::Backup);
            self.write(Command::Volumes(VolumeCommand::Due { environment, after, request, refusal: None }));
            let task = self.state.volumes[&environment].task.as_ref().unwrap();
            let (task, stage, result) = (task.id, task.stage, Err(REASON.into()));
            self.write(Command::Volumes(VolumeCommand::Finished { environment, task, stage, result }));
        }
    }

    /// Creates a database with a single copy, and links it to the application.
    fn create_database(&mut self) {
        let link = DatabaseLink { variable: "DATABASE_URL".into(), ..DatabaseLink::default() };
        let database = NewDatabase {
            secret: Redacted("secret".into()),
            context: artifact("database"),
            changes: DatabaseChanges { copies: Some(1), ..DatabaseChanges::default() },
            link: Some(NewLink {
                project: "shop".into(),
                environment: "production".into(),
                link,
                replace: false,
            }),
            ..NewDatabase::default()
        };
        self.write(Command::Database {
            name: "orders".into(),
            request: DatabaseRequest::Create(Box::new(database)),
        });
        self.finish_build();
    }

    fn start_database(&mut self) {
        self.create_database();
        self.store(StoreWrite::CreateSession);
        let acquire = Some(self.state.index);
        for (key, value) in [("leader", ""), ("members/copy-1", r#"{"state":"running","role":"primary"}"#)] {
            self.store(StoreWrite::Put { key: key.into(), value: value.into(), cas: None, acquire });
        }
        self.advance(MINUTE);
        let time = wall_clock();
        self.store(StoreWrite::Archive(WalArchiveStatus {
            marker: time,
            until: time,
            ..WalArchiveStatus::default()
        }));
        let backups =
            RepositoryStatus { oldest: Some(time), newest: Some(time), ..RepositoryStatus::default() };
        self.store_from(DatabasePart::Backups, StoreWrite::Backups(backups));
        self.back_up();
    }

    fn store(&mut self, write: StoreWrite) {
        self.store_from(DatabasePart::Copy(CopyId(1)), write);
    }

    fn store_from(&mut self, part: DatabasePart, write: StoreWrite) {
        let database = databases::find(&self.state, "orders").unwrap();
        let instance = database.instance(part).unwrap().id;
        self.write(Command::DatabaseStore { instance, write });
    }

    fn recover(&mut self, change: impl FnOnce(&mut DataRecovery)) {
        let (wall_time, images) = (wall_clock(), [self.shop_image().digest].into());
        let mut data =
            DataRecovery { backup: "backup".into(), taken_at: wall_time, images, is_rehearsal: false };
        change(&mut data);
        let recovery = Recovery {
            abandoned_nodes: vec![NodeId(2), NodeId(3)],
            new_node: None,
            elapsed: 0,
            wall_time,
            signature: String::new(),
            token_hash: None,
            is_trial: false,
            data: Some(data),
        };
        recover(&mut self.state, &recovery);
        self.report_facts(1, |_| {});
    }

    fn connect_repository(&mut self, first_result: RepositoryCommand) {
        self.write(Command::Repositories(RepositoryCommand::Connect(NewRepository {
            project: "shop".into(),
            forge: Forge::Forgejo,
            url: "https://forge.invalid/team/shop".into(),
            directory: String::new(),
            secret: Redacted("{}".into()),
            api_url: None,
            app_id: None,
            root_cert: None,
            allow_private: false,
            basis: None,
        })));
        self.write(Command::Repositories(first_result));
    }

    fn fail_delivery(&mut self) {
        self.add_channel("pager");
        self.deploy("production", |_| {});
        let (&channel, pager) = self.state.notifications.channels.last_key_value().unwrap();
        let notification = *pager.pending.keys().next().unwrap();
        let failure = Some(DeliveryFailure { reason: REASON.into(), retry_at: self.now + MINUTE });
        self.write(Command::Notify(NotifyCommand::Attempted(vec![DeliveryAttempt {
            channel,
            notification,
            failure,
        }])));
    }
}

fn certificate(not_after: Millis) -> Certificate {
    Certificate {
        names: [DOMAIN.into()].into(),
        chain: "chain".into(),
        key: Redacted("key".into()),
        not_before: not_after - 90 * DAY,
        not_after,
        renew_at: not_after - 30 * DAY,
        issuer: "Test CA".into(),
        origin: CertificateOrigin::Uploaded,
        environment: None,
    }
}
