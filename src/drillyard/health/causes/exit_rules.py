"""Rules that map log messages to the causes of unexpected exits.

The patterns match messages from TiKV and PD 6.0 to 8.5, PD's embedded etcd, and the emulated members.
"""

from __future__ import annotations

from dataclasses import dataclass

from drillyard.health.causes.cause import NO_DATA_LOST
from drillyard.model.member import EndedBy

TIMESTAMP_RACE = "timestamp-race"
DUPLICATE_ADDRESS = "duplicate-store-address"


@dataclass(frozen=True, slots=True)
class ExitRule:
    """A rule that recognises one cause of a member's exit.

    The rule matches if the runtime reports the exit reason `by`, or if a log line matches `pattern`. The `text`
    template can use the placeholders {member} and {found} (the matched text). The `fix` template can use {member}
    and {option}. It must be safe to follow whatever the state of the other members.
    """

    name: str
    meaning: str
    pattern: str  # empty if the cause does not appear in the log
    text: str
    data: str
    fix: str
    by: EndedBy | None = None
    is_replaced: bool = False  # if True, `data_advice` suggests `drillyard replace` instead of `fix` when that is safe
    is_emptied: bool = False  # True if the diagnosis may lead the owner to discard the member's data

    @property
    def destroys_data(self) -> bool:
        return self.is_replaced or self.is_emptied


DATA_UNCHANGED = "its data is unchanged, because it never started serving"

# A member can log these errors without exiting, so the rules for running members use the same patterns.
DISK_FULL = r"no space left on device.*|storage failed \(disk.full\).*|mvcc: database space exceeded"
OPEN_FILES = r"too many open files.*"
TOMBSTONE = r"store (?:\d+ )?is (?:a )?tombstone.*"
OPEN_FILES_FIX = (
    "raise the limit (TIKV_OPEN_FILES for containers, `ulimit -n` elsewhere), or lower rocksdb.max-open-files and "
    "raftdb.max-open-files"
)
FREE_SPACE_FIX = (
    "enlarge the disk or remove rotated server logs, but nothing in a data directory (its *.log files hold data)"
)
PD_REMOVED = "has been permanently removed from the cluster"
REMOVED_PD_FIX = (
    "ask the cluster's owner whether it was removed on purpose; if so, keep it stopped, and if not, let it join as a "
    "new member with an empty data directory (see the command `replace`)"
)
REMOVED_STORE_FIX = (
    "ask the cluster's owner whether it was decommissioned; if so, take it out of the member list and the monitoring "
    "(see the action `forget`), and if not, add a new store"
)
_REBUILD_FIX = (
    "keep its data directory, and check that the other members have a quorum (`drillyard verify{option}`); only then "
    "remove it from PD and let it join with a new, empty directory"
)

# The first matching rule wins, so root causes come before their symptoms.
EXIT_RULES: tuple[ExitRule, ...] = (
    ExitRule(
        "keeper-lost",
        "A member exited because the cluster's supervisor process (the keeper) died.",
        "",
        "{member} exited because the cluster's supervisor process died",
        NO_DATA_LOST,
        "`drillyard up{option}`",
        EndedBy.KEEPER_LOST,
    ),
    ExitRule(
        "removed",
        "A member's container was removed.",
        "",
        "{member}'s container was removed",
        "its data is safe in a named volume, which outlives the container",
        "`drillyard down{option}`, then `drillyard up{option}`; the data is kept",
        EndedBy.REMOVED,
    ),
    ExitRule(
        "missing-image",
        "A member's pod cannot start because its image cannot be pulled.",
        "",
        "the image for {member} is unavailable: {found}",
        DATA_UNCHANGED,
        "make the image available to the nodes, or stop the cluster and start it with another `--pd-image` or "
        "`--tikv-image`",
        EndedBy.NO_IMAGE,
    ),
    ExitRule(
        "unbound-claim",
        "A member's pod cannot start because its PersistentVolumeClaim is unbound.",
        "",
        "{member} has no volume: {found}",
        DATA_UNCHANGED,
        "set a default StorageClass, or create the class or volume that the claim asks for; STORAGE_CLASS chooses "
        "the class of a new cluster",
        EndedBy.UNBOUND,
    ),
    ExitRule(
        "unschedulable",
        "A member's pod cannot be scheduled on any node.",
        "",
        "{member} cannot be scheduled on any node: {found}",
        DATA_UNCHANGED,
        "add a node or free up resources, or stop the cluster and start it with lower PD_MEMORY, TIKV_MEMORY, "
        "PD_CPU or TIKV_CPU, or with TOLERATIONS for the nodes' taints",
        EndedBy.UNSCHEDULABLE,
    ),
    ExitRule(
        "pod-rejected",
        "A resource quota or an admission policy forbids a member's pod.",
        "",
        "Kubernetes refused to create the pod for {member}: {found}",
        DATA_UNCHANGED,
        "ask your Kubernetes administrator to allow the pod, or stop the cluster and start it with "
        "settings that comply (such as TIKV_CPU, TIKV_CPU_LIMIT, TIKV_MEMORY or POD_USER); if `scale` added the "
        "member, you can scale back",
        EndedBy.REJECTED,
    ),
    ExitRule(
        "limit-unsupported",
        "A member's container cannot start because its host cannot enforce memory limits.",
        r"cannot set memory limit.*",
        "{member}'s host cannot enforce its memory limit: {found}",
        DATA_UNCHANGED,
        "stop the cluster and start it with PD_MEMORY=0 and TIKV_MEMORY=0",
    ),
    ExitRule(
        "volume-not-writable",
        "A member's pod runs as a user who cannot write to its volume.",
        r"(?<!\w)(?<!/)/data/server\b.*?permission denied|permission denied: '/data/server\b.*",
        "{member} cannot write to its volume: {found}",
        DATA_UNCHANGED,
        "stop the cluster and start it with POD_USER set to the ID of the volume's owner (0 for root)",
    ),
    ExitRule(
        "wrong-architecture",
        "A member's executable was built for a different CPU architecture.",
        r"exec format error",
        "{member} cannot run: its executable was built for a different CPU architecture",
        DATA_UNCHANGED,
        "use multi-architecture images, such as pingcap/pd and pingcap/tikv",
    ),
    ExitRule(
        "port-taken",
        "Another program is using a member's port.",
        r"port is already allocated.*|address already in use|maybe another instance is binding with this address.*",
        "{member} cannot listen: {found}",
        DATA_UNCHANGED,
        "find the program that is using the port and ask its owner to move it, or choose another port",
    ),
    ExitRule(
        "cannot-run",
        "A member's executable is missing or cannot be run.",
        r"cannot run \S+: .*|executable file not found.*|exec: .*(?:no such file|not found).*",
        "{member} could not be started: {found}",
        DATA_UNCHANGED,
        "check that the server executable exists at that path or in the image",
        EndedBy.NOT_STARTED,
    ),
    ExitRule(
        "other-release",
        "A member cannot start because a different Drillyard release started the cluster.",
        r"another release of drillyard started this cluster",
        "{member} cannot start: {found}",
        DATA_UNCHANGED,
        "`drillyard down{option}`, then `drillyard up{option}`; the data is kept",
    ),
    ExitRule(
        "bad-flag",
        "A member rejects a command-line flag.",
        r"unknown (?:shorthand )?flag:? .*|Found argument .* which wasn't expected.*|flag provided but not defined: .*"
        r"|parse cmd flags error.*|unknown argument .*|invalid (?:capacity|label): .*",
        "{member} rejected a flag: {found}",
        DATA_UNCHANGED,
        "remove or correct the flag",
    ),
    ExitRule(
        "bad-config",
        "A member rejects its configuration.",
        r"invalid configuration: .*|invalid auto generated configuration file.*|^toml: .*|^Near line \d+ .*"
        r"|failed to validate (?:raftstore )?config(?!: invalid configuration).*"
        r"|unable to switch `storage.api_version`.*|^Config contains undefined item: .*"
        r"|unknown configuration options: .*|critical config check failed: .*|-server: \S+\.toml: (?P<found>.*)",
        "{member} rejected its configuration: {found}",
        DATA_UNCHANGED,
        "correct the setting shown in the error",
    ),
    ExitRule(
        "cluster-id-mismatch",
        "A member's data belongs to a different cluster.",
        r"cluster ID mismatch.*|no longer belongs to cluster .*",
        "{member} has data from a different cluster: {found}",
        "nothing was written; a member never serves one cluster's data to another",
        "keep its data, and point it at its original PD; if PD has lost its data, restore that, or ask the cluster's "
        "owner to rebuild PD with the stores' cluster ID (see the action `pd-recover`)",
        is_emptied=True,
    ),
    ExitRule(
        "pd-data-lost",
        "A PD member's data is lost or does not match the rest of the PD cluster.",
        r"has already been bootstrapped|member count is unequal|error validating peerURLs.*"
        rf"|{PD_REMOVED}|has already been part of this cluster with another data.*"
        r"|tocommit\(\d+\) is out of range",
        "{member} cannot rejoin the existing PD cluster: {found}",
        "PD's metadata is safe as long as the other PD members form a quorum without this member",
        _REBUILD_FIX,
        is_replaced=True,
    ),
    ExitRule(
        DUPLICATE_ADDRESS,
        "PD rejects a store because another store is registered at its address. If the store started "
        "without its data, the root cause is data-lost or wrong-data-dir.",
        r"duplicated store address.*",
        "{member} has the same address as another store: {found}",
        "nothing was written; the old store's replicas count as lost until that store returns or is removed",
        "look for its original data directory or volume (`drillyard act host member={member}{option}`) and start it "
        "with that; the old store may be removed from PD only if its data is gone and every region has a quorum",
        is_emptied=True,
    ),
    ExitRule(
        "store-tombstone",
        "A store was permanently removed from the cluster.",
        TOMBSTONE,
        "{member} was permanently removed from the cluster: {found}",
        "its replicas were moved to other stores before the removal; the data on its disk is stale",
        REMOVED_STORE_FIX,
        is_emptied=True,
    ),
    ExitRule(
        "open-files",
        "A member's open file limit is too low.",
        r"maximum number of open file descriptors is too small.*|" + OPEN_FILES,
        "the open file limit is too low for {member}: {found}",
        NO_DATA_LOST,
        OPEN_FILES_FIX,
    ),
    ExitRule(
        "data-in-use",
        "Another process is using a member's data directory.",
        r"maybe another instance is using this directory.*|file already locked.*|is in use by pid \d+",
        "{member}'s data directory is in use by another process",
        "nothing was written; the directory lock prevents concurrent access",
        "identify that process before you stop it, and keep the lock file; each member needs its own directory",
    ),
    ExitRule(
        "not-its-data",
        "A member's data directory contains unrelated files.",
        r"is not an emulated member's data directory.*|is no data directory of an emulated member.*",
        "{member} does not recognise the files in its data directory: {found}",
        "nothing was written",
        "check the directory's path and mount, and start it with its own data; ask whose files these are before you "
        "move them",
        is_emptied=True,
    ),
    ExitRule(
        "newer-format",
        "A member's data was written by a newer version.",
        r"has on-disk format \d+; this version reads up to \d+",
        "{member} cannot read the format of its data: {found}",
        DATA_UNCHANGED,
        "start it with the version that wrote the data",
        is_emptied=True,
    ),
    ExitRule(
        "data-corrupted",
        "A member's data is corrupted.",
        r"storage failed \(corrupted\).*|cannot be opened \(corrupted\).*|has lost acknowledged writes.*"
        r"|the identity record \S+ cannot be read|\bCorruption(?:: |\().*|panic_mark_file \S+ exists"
        r"|wal(?:pb)?: crc mismatch|failed to open database.*(?:invalid database|checksum error)"
        r"|log at recorded commit index .*? may lose data"
        r"|Page expected to be: \d+, but self identifies as \d+",
        "{member} cannot serve because its data is corrupted: {found}",
        "the other replicas have all acknowledged writes; this member's copy cannot be trusted",
        _REBUILD_FIX,
        is_replaced=True,
    ),
    ExitRule(
        "disk-full",
        "A member has no disk space left.",
        DISK_FULL,
        "{member} has no disk space left",
        NO_DATA_LOST,
        f"{FREE_SPACE_FIX}; then start the member again",
    ),
    ExitRule(
        TIMESTAMP_RACE,
        "A store exited because it requested a timestamp before PD was ready.",
        r"failed to get timestamp from PD.*",
        "{member} exited because it requested a timestamp before PD was ready",
        DATA_UNCHANGED,
        "start it again; PD should be ready by now",
    ),
)
