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
    template can use the placeholders {member} and {found} (the matched text). The `fix` template can use {option}.
    """

    name: str
    meaning: str
    pattern: str  # empty if the cause does not appear in the log
    text: str
    data: str
    fix: str
    by: EndedBy | None = None
    is_replaced: bool = False  # if True, suggest `drillyard replace` instead of `fix` when the runtime supports it
    is_emptied: bool = False  # True if the advice in `fix` discards the member's data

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
# PD rejects an unforced delete if too few stores would remain, and `pd-ctl store delete` has no force option.
FORCED_DELETE = "`DELETE /pd/api/v1/store/ID?force=true`"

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
        "use an image that the nodes have or can pull: `drillyard down{option}`, then `up` with "
        "`--pd-image` or `--tikv-image`",
        EndedBy.NO_IMAGE,
    ),
    ExitRule(
        "unbound-claim",
        "A member's pod cannot start because its PersistentVolumeClaim is unbound.",
        "",
        "{member} has no volume: {found}",
        DATA_UNCHANGED,
        "set a default StorageClass, or run `drillyard down --delete-data{option}` and then `up` with "
        "STORAGE_CLASS set",
        EndedBy.UNBOUND,
        is_emptied=True,
    ),
    ExitRule(
        "unschedulable",
        "A member's pod cannot be scheduled on any node.",
        "",
        "{member} cannot be scheduled on any node: {found}",
        DATA_UNCHANGED,
        "add a node or free up resources, or run `drillyard down{option}` and then `up` with lower "
        "PD_MEMORY and TIKV_MEMORY",
        EndedBy.UNSCHEDULABLE,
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
        "stop the program that is using the port, or choose another port",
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
        r"|unable to switch `storage.api_version`.*"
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
        "point it at its original PD, or start over with an empty cluster (`drillyard down --delete-data{option}`)",
        is_emptied=True,
    ),
    ExitRule(
        "pd-data-lost",
        "A PD member's data is lost or does not match the rest of the PD cluster.",
        r"has already been bootstrapped|member count is unequal|error validating peerURLs.*"
        r"|has been permanently removed from the cluster|has already been part of this cluster with another data.*"
        r"|tocommit\(\d+\) is out of range",
        "{member} cannot rejoin the existing PD cluster: {found}",
        "PD's metadata is safe as long as the other PD members form a quorum without this member",
        "start all PD members with data from the same cluster, or all with empty data directories",
        is_replaced=True,
    ),
    ExitRule(
        DUPLICATE_ADDRESS,
        "PD rejects a store because another store is registered at its address. If the store started "
        "without its data, the root cause is data-lost or wrong-data-dir.",
        r"duplicated store address.*",
        "{member} has the same address as another store: {found}",
        "nothing was written; the old store's replicas count as lost until that store returns or is removed",
        f"if the old store's data is gone, delete that store in PD ({FORCED_DELETE}) and start the member again",
        is_replaced=True,
    ),
    ExitRule(
        "store-tombstone",
        "A store was permanently removed from the cluster.",
        TOMBSTONE,
        "{member} was permanently removed from the cluster: {found}",
        "its replicas were moved to other stores before the removal; the data on its disk is stale",
        "start it with an empty data directory, so that it joins as a new store",
        is_replaced=True,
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
        "stop the other process; each member needs its own data directory",
    ),
    ExitRule(
        "not-its-data",
        "A member's data directory contains unrelated files.",
        r"is not an emulated member's data directory.*|is no data directory of an emulated member.*",
        "{member} does not recognise the files in its data directory: {found}",
        "nothing was written",
        "start it with an empty data directory",
        is_emptied=True,
    ),
    ExitRule(
        "newer-format",
        "A member's data was written by a newer version.",
        r"has on-disk format \d+; this version reads up to \d+",
        "{member} cannot read the format of its data: {found}",
        DATA_UNCHANGED,
        "start it with the version that wrote the data, or with an empty data directory",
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
        "move its data aside and restart it with an empty directory; delete a store in PD first "
        f"({FORCED_DELETE}), or remove a PD member and let it rejoin",
        is_replaced=True,
    ),
    ExitRule(
        "disk-full",
        "A member has no disk space left.",
        DISK_FULL,
        "{member} has no disk space left",
        NO_DATA_LOST,
        "free up disk space, then start the member again",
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
