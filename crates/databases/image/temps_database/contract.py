"""The types of the messages between this program and its node.

The fields are documented on the Rust types in src/contract.rs. Tests check both sides against the examples in contract/.
"""

from typing import Literal, NotRequired, TypedDict

CopyStatus = Literal["down", "starting", "cloning", "disconnected", "streaming", "primary"]
MigrationOutcome = Literal["ready", "passed", "refused", "unavailable", "waiting", "guarded", "blocked", "closed"]
Shortage = Literal["memory", "connections", "archive", "import"]


class DiskSpace(TypedDict):
    free: int
    total: int


class PartReport(TypedDict, total=False):
    switch: int
    logins: int | None
    missing_role: str | None
    version: str
    bytes: int | None
    disk: DiskSpace | None
    shortages: dict[Shortage, bool]
    failure: str | None
    restored_to: int | None
    protocol: int
    revision: int
    follows_standby: bool
    invalid_indexes: str


class WalArchiveStatus(TypedDict):
    marker: int
    until: int
    segment: str
    timeline: int
    is_failing: bool
    dropped_at: int


class StoredBackups(TypedDict):
    oldest: int | None
    newest: int | None
    bytes: int


class RepositoryStatus(StoredBackups):
    handled_request: int
    tested_at: int | None
    test_failure: str | None


class ReplicationReport(TypedDict):
    epoch: int
    status: CopyStatus
    offset: int
    standbys: dict[int, int]


class MigrationResult(TypedDict):
    outcome: MigrationOutcome
    summary: str
    details: list[str]
    missed_rows: NotRequired[bool]


class MigrationReport(MigrationResult):
    id: int


class Transaction(TypedDict):
    pid: int
    age_ms: int
    role: str
    state: str
    statement: str


class SlowStatement(TypedDict):
    statement: str
    calls: int
    total_us: int
    mean_us: int
    max_us: int


class Queue(TypedDict):
    name: str
    database: int
    kind: str
    length: int


class Activity(TypedDict, total=False):
    unavailable: str
    memory_bytes: int
    memory_limit_bytes: int
    connections: int
    connection_limit: int
    active_connections: int
    idle_in_transaction: int
    archive_backlog_bytes: int
    archive_delay_ms: int
    oldest_transaction: Transaction | None
    slowest_statements: list[SlowStatement]
    longest_queues: list[Queue]
    has_unread_keys: bool


class ImportOptions(TypedDict, total=False):
    follow: bool
    allow_stale: bool
    check: bool
    replace: bool
    skip: list[str]
    row_security: str | None
    jobs: int | None
    url: str
    verify_all: bool


class Bucket(TypedDict):
    endpoint: str
    name: str
    path: str
    region: str
    access_key: str
    secret_key: str


class Location(TypedDict):
    bucket: Bucket | None
    password: str
    tls_seed: str


class Origin(TypedDict):
    target: int | None
    repository: Location | None
    abandoned: list[list[int]] | None
    archive: WalArchiveStatus | None
    is_archiving: bool


class GuardLogin(TypedDict):
    name: str
    password: str
    acts_as: str


class Guard(TypedDict):
    id: int
    # The flags that make `temps run` use the deployment's release.
    run_flags: str
    logins: list[GuardLogin]
    max_blocking: int | None
    has_exited: bool
    awaits_report: bool


class RehearsalRequest(TypedDict):
    id: int
    environment: str
    stage: Literal["prepare", "run", "judge"]
    is_repeated: NotRequired[bool]


class Pause(TypedDict):
    id: int
    port: int


class OtherCopy(TypedDict):
    id: int
    ports: list[int]
    may_succeed: bool


class ValkeyAccess(TypedDict):
    revision: int
    passwords: list[str]


class Login(TypedDict):
    name: str
    password: str
    role: str
    is_operator: bool
    is_linked: bool


class Access(TypedDict):
    revision: int
    logins: list[Login]
    pool_password: str


class BackupPasswords(TypedDict):
    replicator: str


class ValkeyPasswords(TypedDict):
    admin: str
    replicator: str
    sentinel: str


class PostgresPasswords(TypedDict):
    app: str
    postgres: str
    replicator: str


class Instructions(TypedDict):
    # Only the programs of earlier versions read these.
    protocol: int
    accepts_revision: bool


class BackupInstructions(Instructions):
    repository: Location
    keep_days: int
    has_primary: bool
    request: int
    archive: WalArchiveStatus
    abandoned: list[list[int]]
    status: RepositoryStatus


class ValkeyBackups(BackupInstructions):
    passwords: BackupPasswords


class PoolInstructions(Instructions):
    password: str
    pause: int
    access: Access
    connections: int
    resets_sessions: bool


class CopyInstructions(Instructions):
    name: str
    ports: list[int]
    primary: str | None
    creates_data: bool
    origin: Origin | None


class ValkeyCopy(CopyInstructions):
    others: list[OtherCopy]
    session: int | None
    status: CopyStatus
    epoch: int
    promotable: list[int]
    followed_port: int
    has_lock: bool
    may_lead: bool
    may_fail_over: bool
    pause: Pause | None
    passwords: ValkeyPasswords
    access: ValkeyAccess
    is_cache: bool
    max_data_bytes: int
    max_silence_ms: int


class PostgresCopy(CopyInstructions):
    passwords: PostgresPasswords
    access: Access
    tls_seed: str
    parameters: dict[str, str]
    max_connections: int | None
    extensions: list[str]
    addable_extensions: list[str]
    releases: dict[str, int | None]
    rehearsal: RehearsalRequest | None
    guards: list[Guard]
    least_free_bytes: int | None
    forced_promotions: int
    has_lock: bool
    is_healthy: bool
    is_primary_unattended: bool
    newest_timeline: int
    is_disconnected: bool
    should_stream: bool
    awaited_timeline: int | None
    nosync: bool
    checkpoint: int
    archive: WalArchiveStatus
    marker_after: int
    newest_backup: int | None
