"""The causes of an unexpected exit, by the log lines that show them.

The patterns are the servers' own messages: TiKV and PD 6.0 to 8.5, the etcd inside PD, and the emulated members.
"""

from __future__ import annotations

from dataclasses import dataclass

from drillyard.health.causes.cause import KEPT
from drillyard.model.member import EndedBy

TIMESTAMP_RACE = "timestamp-race"
DUPLICATE_ADDRESS = "duplicate-store-address"


@dataclass(frozen=True, slots=True)
class EndRule:
    """An exit that is recognised by who caused it, or by a last log line that matches `pattern`. {member}, {found} (the
    match) and {option} are filled in."""

    name: str
    meaning: str
    pattern: str  # empty: no log line shows it
    text: str
    data: str
    fix: str
    by: EndedBy | None = None
    is_replaced: bool = False  # by an empty one, with `drillyard replace`; `fix` is for members that cannot be replaced
    is_emptied: bool = False  # `fix` offers to start without the data

    @property
    def destroys_data(self) -> bool:
        return self.is_replaced or self.is_emptied


UNTOUCHED = "its data was not touched: it ended before it served"

# Members log these while they run, too.
DISK_FULL = r"no space left on device.*|storage failed \(disk.full\).*|mvcc: database space exceeded"
OPEN_FILES = r"too many open files.*"
TOMBSTONE = r"store (?:\d+ )?is (?:a )?tombstone.*"
MORE_FILES = (
    "raise the limit (TIKV_OPEN_FILES for containers, `ulimit -n` elsewhere), or lower rocksdb.max-open-files and "
    "raftdb.max-open-files"
)
# `pd-ctl store delete` cannot force, and PD refuses without it while too few other stores are left.
FORCED_DELETE = "`DELETE /pd/api/v1/store/ID?force=true`"

# A root cause stands before its symptoms: the first rule that fits is the cause.
END_RULES: tuple[EndRule, ...] = (
    EndRule(
        "keeper-lost",
        "A member ended because the process that manages the members was lost.",
        "",
        "{member} ended because the keeper of the deployment's processes was lost",
        KEPT,
        "`drillyard up{option}`",
        EndedBy.KEEPER_LOST,
    ),
    EndRule(
        "removed",
        "A member's container was removed.",
        "",
        "{member} has no container any more: it was removed",
        "its data is in a named volume, which a removed container leaves alone",
        "`drillyard down{option}`, then `drillyard up{option}`: its data is in a volume and stays",
        EndedBy.REMOVED,
    ),
    EndRule(
        "missing-image",
        "A member's pod does not start, because its image cannot be had.",
        "",
        "{member} has no image: {found}",
        UNTOUCHED,
        "name an image that the nodes have or can pull: `drillyard down{option}`, then `up` with `--pd-image` or "
        "`--tikv-image`",
        EndedBy.NO_IMAGE,
    ),
    EndRule(
        "unbound-claim",
        "A member's pod does not start, because its claim gets no volume.",
        "",
        "{member} has no volume: {found}",
        UNTOUCHED,
        "set a default StorageClass; or `drillyard down --delete-data{option}`, then `up` with STORAGE_CLASS",
        EndedBy.UNBOUND,
        is_emptied=True,
    ),
    EndRule(
        "unschedulable",
        "A member's pod does not start, because it fits no node.",
        "",
        "{member} fits no node: {found}",
        UNTOUCHED,
        "add a node or free one; or `drillyard down{option}`, then `up` with less in PD_MEMORY and TIKV_MEMORY",
        EndedBy.UNSCHEDULABLE,
    ),
    EndRule(
        "wrong-architecture",
        "A member's program is made for another CPU architecture.",
        r"exec format error",
        "{member} cannot run: its program is made for another architecture than this machine's",
        UNTOUCHED,
        "name a multi-architecture image, such as pingcap/pd and pingcap/tikv",
    ),
    EndRule(
        "port-taken",
        "A member cannot listen, because another program has its port.",
        r"port is already allocated.*|address already in use|maybe another instance is binding with this address.*",
        "{member} cannot listen: {found}",
        UNTOUCHED,
        "stop what listens there, or choose another port",
    ),
    EndRule(
        "cannot-run",
        "A member's program is missing or cannot be started.",
        r"cannot run \S+: .*|executable file not found.*|exec: .*(?:no such file|not found).*",
        "{member} could not be started: {found}",
        UNTOUCHED,
        "see that the image or the executable holds the server",
        EndedBy.NOT_STARTED,
    ),
    EndRule(
        "other-release",
        "A member does not start, because another release of Drillyard started the cluster.",
        r"another release of drillyard started this cluster",
        "{member} does not start: {found}",
        UNTOUCHED,
        "`drillyard down{option}`, then `drillyard up{option}`; the data is kept",
    ),
    EndRule(
        "bad-flag",
        "A member refuses a command-line flag.",
        r"unknown (?:shorthand )?flag:? .*|Found argument .* which wasn't expected.*|flag provided but not defined: .*"
        r"|parse cmd flags error.*|unknown argument .*|invalid (?:capacity|label): .*",
        "{member} refuses a flag: {found}",
        UNTOUCHED,
        "take the flag out, or write it as the server knows it",
    ),
    EndRule(
        "bad-config",
        "A member refuses its configuration.",
        r"invalid configuration: .*|invalid auto generated configuration file.*|^toml: .*|^Near line \d+ .*"
        r"|failed to validate (?:raftstore )?config(?!: invalid configuration).*"
        r"|unable to switch `storage.api_version`.*"
        r"|unknown configuration options: .*|critical config check failed: .*|-server: \S+\.toml: (?P<found>.*)",
        "{member} refuses its configuration: {found}",
        UNTOUCHED,
        "fix the setting that it names",
    ),
    EndRule(
        "cluster-id-mismatch",
        "A member has the data of another cluster.",
        r"cluster ID mismatch.*|no longer belongs to cluster .*",
        "{member} holds the data of another cluster: {found}",
        "nothing was written: a member never serves the data of one cluster to another",
        "give it the PD that its data belongs to, or start all members empty (`drillyard down --delete-data{option}`)",
        is_emptied=True,
    ),
    EndRule(
        "pd-data-lost",
        "A PD's data is lost or does not fit the PD cluster.",
        r"has already been bootstrapped|member count is unequal|error validating peerURLs.*"
        r"|has been permanently removed from the cluster|has already been part of this cluster with another data.*"
        r"|tocommit\(\d+\) is out of range",
        "{member} does not fit the PD cluster that is there: {found}",
        "what PD knows is safe while a quorum of the other PD has it; this member takes no part",
        "start all PD with the data of one cluster, or all of them empty",
        is_replaced=True,
    ),
    EndRule(
        DUPLICATE_ADDRESS,
        "PD refuses a store, because another store has its address. If the store lacks its own data, the cause behind "
        "that is data-lost or wrong-data-dir.",
        r"duplicated store address.*",
        "{member} has the address of another store: {found}",
        "nothing was written; the old store's replicas count as lost until it is back or removed",
        f"if the old store's data is gone, delete that store in PD ({FORCED_DELETE}) and start this one again",
        is_replaced=True,
    ),
    EndRule(
        "store-tombstone",
        "A store was removed from the cluster for good.",
        TOMBSTONE,
        "{member} was removed from the cluster for good: {found}",
        "its replicas were moved to other stores before it was removed; what is on its disk is out of date",
        "start it with an empty data directory: it comes back as a new store",
        is_replaced=True,
    ),
    EndRule(
        "open-files",
        "A member may open too few files.",
        r"maximum number of open file descriptors is too small.*|" + OPEN_FILES,
        "{member} may open too few files: {found}",
        KEPT,
        MORE_FILES,
    ),
    EndRule(
        "data-in-use",
        "Another process uses a member's data directory.",
        r"maybe another instance is using this directory.*|file already locked.*|is in use by pid \d+",
        "{member} finds its data directory in use by another process",
        "nothing was written: the lock on the directory keeps two processes from mixing",
        "end the other process; one directory serves one member",
    ),
    EndRule(
        "not-its-data",
        "A member's data directory has files that are not its own.",
        r"is no data directory of an emulated member.*",
        "{member} does not take what is in its data directory for its own: {found}",
        "nothing was written",
        "give it an empty directory",
        is_emptied=True,
    ),
    EndRule(
        "newer-format",
        "A newer version wrote a member's data.",
        r"has on-disk format \d+; this version reads up to \d+",
        "{member} does not know the format of its data: {found}",
        UNTOUCHED,
        "start it with the version that wrote the data, or give it an empty directory",
        is_emptied=True,
    ),
    EndRule(
        "data-corrupted",
        "A member's data is damaged.",
        r"storage failed \(corrupted\).*|cannot be opened \(corrupted\).*|has lost acknowledged writes.*"
        r"|the identity record \S+ cannot be read|\bCorruption(?:: |\().*|panic_mark_file \S+ exists"
        r"|wal(?:pb)?: crc mismatch|failed to open database.*(?:invalid database|checksum error)"
        r"|log at recorded commit index .*? may lose data"
        r"|Page expected to be: \d+, but self identifies as \d+",
        "{member} finds its data damaged, and serves none of it: {found}",
        "the other replicas have all acknowledged writes; its own copy is not to be trusted",
        f"move its data away and let it come back empty: a store is deleted in PD first ({FORCED_DELETE}), a PD "
        "member removed and joined again",
        is_replaced=True,
    ),
    EndRule(
        "disk-full",
        "A member has no disk space left.",
        DISK_FULL,
        "{member} has no disk space left",
        KEPT,
        "free some, then start it again",
    ),
    EndRule(
        TIMESTAMP_RACE,
        "A store asked for a timestamp before PD could grant one, and exited.",
        r"failed to get timestamp from PD.*",
        "{member} asked for a timestamp before PD could grant one, and gave up",
        UNTOUCHED,
        "start it again: PD grants timestamps by now",
    ),
)
