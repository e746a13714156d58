"""Why did a member end? The part of the catalogue of causes that looks at one end: its facts and its last words.

Rules: an end is looked at with its facts first (out of memory, a signal from outside) and with its last log lines
after that; the table is in order, a root before what follows from it, and the first that fits is named. What fits
nothing has no cause: nobody guesses. The words that are looked for are the servers' own (TiKV and PD 6.0 to 8.5, the
etcd inside PD, the emulated members). Healthy servers log alarming warnings, so a fix that destroys data is given only
for a fatal line of the run that ended.

Not here: what is wrong with members that run (causes), reading logs, and what to do automatically.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from drillyard.judge.log_lines import FATAL, find, level_of, logged_at, of_last_run, panic_in, quoted
from drillyard.model.member import DeployedMember, EndedBy, Exit

CRASHES = {4, 5, 6, 7, 8, 11, 31}  # SIGILL, TRAP, ABRT, BUS, FPE, SEGV, SYS: what a program brings upon itself
TIMESTAMP_RACE = "timestamp-race"
DUPLICATE_ADDRESS = "duplicate-store-address"
LAST_WORDS_S = 60.0  # what was said longer before an end is about something else
START_NOTED_S = 2.0  # a start is noted a moment after the process has begun
LINES = 500  # how much of a log is worth looking at: a real PD writes about 200 lines while it stops
# PD's words, TiKV's and the emulated members'.
_SIGNALLED = re.compile(
    r"got signal to exit|receive signal \S+, (?:stopping server|starting graceful shutdown)|received signal to exit",
    re.IGNORECASE,
)


@dataclass(frozen=True, slots=True)
class EndedMember:
    """A member that has ended, and its last log lines."""

    member: DeployedMember
    lines: tuple[str, ...] = ()
    option: str = ""  # what a command needs to mean this deployment, such as " --name other"

    @property
    def name(self) -> str:
        return self.member.name

    @property
    def end(self) -> Exit:
        assert self.member.exit is not None
        return self.member.exit


@dataclass(frozen=True, slots=True)
class Cause:
    """A known reason: its stable name, one plain sentence, what it means for the data, and what to do."""

    name: str
    text: str
    data: str
    fix: str
    members: tuple[str, ...] = ()

    @property
    def mend(self) -> str:
        """`fix`, by its name in 0.1.0."""
        return self.fix


@dataclass(frozen=True, slots=True)
class EndKind:
    """One row: an end that is recognised by who ended it, or by last words that match `pattern`. {member}, {found} (the
    words) and {option} are filled in."""

    name: str
    pattern: str  # empty: no words tell it
    text: str
    data: str
    fix: str
    by: EndedBy | None = None
    is_replaced: bool = False  # by an empty one, with `drillyard replace`; `fix` is for containers
    is_emptied: bool = False  # `fix` offers to start without the data

    @property
    def destroys_data(self) -> bool:
        return self.is_replaced or self.is_emptied


ON_ITS_DISK = "what it acknowledged is on its disk"
KEPT = f"{ON_ITS_DISK} and on the other replicas"
UNTOUCHED = "its data was not touched: it ended before it served"


# What members say while they run, too.
DISK_FULL = r"no space left on device.*|storage failed \(disk.full\).*|mvcc: database space exceeded"
OPEN_FILES = r"too many open files.*"
TOMBSTONE = r"store (?:\d+ )?is (?:a )?tombstone.*"
MORE_FILES = (
    "raise the limit (TIKV_OPEN_FILES for containers, `ulimit -n` elsewhere), or lower rocksdb.max-open-files and "
    "raftdb.max-open-files"
)
# `pd-ctl store delete` cannot force, and PD refuses without it while too few other stores are left.
FORCED_DELETE = "`DELETE /pd/api/v1/store/ID?force=true`"

# Read from the top: the first that fits is the cause.
KINDS: tuple[EndKind, ...] = (
    EndKind(
        "keeper-lost",
        "",
        "{member} ended because the keeper of the deployment's processes was lost",
        KEPT,
        "`drillyard up{option}`",
        EndedBy.KEEPER_LOST,
    ),
    EndKind(
        "removed",
        "",
        "{member} has no container any more: it was removed",
        "its data is in a named volume, which a removed container leaves alone",
        "`drillyard down{option}`, then `drillyard up{option}`: its data is in a volume and stays",
        EndedBy.REMOVED,
    ),
    EndKind(
        "wrong-architecture",
        r"exec format error",
        "{member} cannot run: its program is made for another architecture than this machine's",
        UNTOUCHED,
        "name a multi-architecture image, such as pingcap/pd and pingcap/tikv",
    ),
    EndKind(
        "port-taken",
        r"port is already allocated.*|address already in use|maybe another instance is binding with this address.*",
        "{member} cannot listen: {found}",
        UNTOUCHED,
        "stop what listens there, or choose another port",
    ),
    EndKind(
        "cannot-run",
        r"cannot run \S+: .*|executable file not found.*|exec: .*no such file.*",
        "{member} could not be started: {found}",
        UNTOUCHED,
        "see that the image or the executable holds the server",
        EndedBy.NOT_STARTED,
    ),
    EndKind(
        "other-release",
        r"another release of drillyard started this cluster",
        "{member} does not start: {found}",
        UNTOUCHED,
        "`drillyard down{option}`, then `drillyard up{option}`; the data is kept",
    ),
    EndKind(
        "bad-flag",
        r"unknown (?:shorthand )?flag:? .*|Found argument .* which wasn't expected.*|flag provided but not defined: .*"
        r"|parse cmd flags error.*|unknown argument .*|invalid (?:capacity|label): .*",
        "{member} refuses a flag: {found}",
        UNTOUCHED,
        "take the flag out, or write it as the server knows it",
    ),
    EndKind(
        "bad-config",
        r"invalid configuration: .*|invalid auto generated configuration file.*|^toml: .*|^Near line \d+ .*"
        r"|failed to validate (?:raftstore )?config(?!: invalid configuration).*"
        r"|unable to switch `storage.api_version`.*"
        r"|unknown configuration options: .*|critical config check failed: .*|-server: \S+\.toml: (?P<found>.*)",
        "{member} refuses its configuration: {found}",
        UNTOUCHED,
        "fix the setting that it names",
    ),
    EndKind(
        "cluster-id-mismatch",
        r"cluster ID mismatch.*|no longer belongs to cluster .*",
        "{member} holds the data of another cluster: {found}",
        "nothing was written: a member never serves the data of one cluster to another",
        "give it the PD that its data belongs to, or start all members empty (`drillyard down --delete-data{option}`)",
        is_emptied=True,
    ),
    EndKind(
        "pd-data-lost",
        r"has already been bootstrapped|member count is unequal|error validating peerURLs.*"
        r"|has been permanently removed from the cluster|has already been part of this cluster with another data.*"
        r"|tocommit\(\d+\) is out of range",
        "{member} does not fit the PD cluster that is there: {found}",
        "what PD knows is safe while a quorum of the other PD has it; this member takes no part",
        "start all PD with the data of one cluster, or all of them empty",
        is_replaced=True,
    ),
    EndKind(
        DUPLICATE_ADDRESS,
        r"duplicated store address.*",
        "{member} has the address of another store: {found}",
        "nothing was written; the old store's replicas count as lost until it is back or removed",
        f"if the old store's data is gone, delete that store in PD ({FORCED_DELETE}) and start this one again",
        is_replaced=True,
    ),
    EndKind(
        "store-tombstone",
        TOMBSTONE,
        "{member} was removed from the cluster for good: {found}",
        "its replicas were moved to other stores before it was removed; what is on its disk is out of date",
        "start it with an empty data directory: it comes back as a new store",
        is_replaced=True,
    ),
    EndKind(
        "open-files",
        r"maximum number of open file descriptors is too small.*|" + OPEN_FILES,
        "{member} may open too few files: {found}",
        KEPT,
        MORE_FILES,
    ),
    EndKind(
        "data-in-use",
        r"maybe another instance is using this directory.*|file already locked.*|is in use by pid \d+",
        "{member} finds its data directory in use by another process",
        "nothing was written: the lock on the directory keeps two processes from mixing",
        "end the other process; one directory serves one member",
    ),
    EndKind(
        "not-its-data",
        r"is no data directory of an emulated member.*",
        "{member} does not take what is in its data directory for its own: {found}",
        "nothing was written",
        "give it an empty directory",
        is_emptied=True,
    ),
    EndKind(
        "newer-format",
        r"has on-disk format \d+; this version reads up to \d+",
        "{member} does not know the format of its data: {found}",
        UNTOUCHED,
        "start it with the version that wrote the data, or give it an empty directory",
        is_emptied=True,
    ),
    EndKind(
        "data-corrupted",
        r"storage failed \(corrupted\).*|cannot be opened \(corrupted\).*|has lost acknowledged writes.*"
        r"|the identity record \S+ cannot be read|\bCorruption(?:: |\().*|panic_mark_file \S+ exists"
        r"|wal(?:pb)?: crc mismatch|failed to open database.*(?:invalid database|checksum error)"
        r"|log at recorded commit index .*? may lose data"
        r"|Page expected to be: \d+, but self identifies as \d+",
        "{member} finds its data damaged, and serves none of it: {found}",
        "what it acknowledged is on the other replicas; its own copy is not to be trusted",
        f"move its data away and let it come back empty: a store is deleted in PD first ({FORCED_DELETE}), a PD "
        "member removed and joined again",
        is_replaced=True,
    ),
    EndKind(
        "disk-full",
        DISK_FULL,
        "{member} has no disk space left",
        KEPT,
        "free some, then start it again",
    ),
    EndKind(
        TIMESTAMP_RACE,
        r"failed to get timestamp from PD.*",
        "{member} asked for a timestamp before PD could grant one, and gave up",
        UNTOUCHED,
        "start it again: PD grants timestamps by now",
    ),
)


def how_ended(end: Exit) -> str:
    """The end of a member, as the rest of a sentence about it: "was killed with `drillyard kill`"."""
    if end.is_oom:
        return "was killed by the kernel because it used too much memory"
    if end.by in _COMMANDS:
        how = _COMMANDS[end.by]
        return f"{how}, and killed because it did not end in time" if end.is_forced else how
    if end.by is EndedBy.NOT_STARTED:
        return f"could not be started: {end.error}"
    if end.signal in CRASHES:
        return f"crashed ({end.signal_name})"
    if end.signal is not None:
        return f"was ended by an outside signal ({end.signal_name})"
    return "has ended" if end.code is None else f"exited with code {end.code}"


_COMMANDS = {
    EndedBy.STOP: "was stopped with `drillyard stop`",
    EndedBy.RESTART: "was stopped with `drillyard restart`",
    EndedBy.KILL: "was killed with `drillyard kill`",
    EndedBy.DOWN: "was stopped with `drillyard down`",
    EndedBy.OWNER_GONE: "was stopped because the program that used it has ended",
    EndedBy.DOCKER: "was ended with `docker kill` or `docker stop`",
    EndedBy.KEEPER_LOST: "was ended because the process that manages the members was lost",
    EndedBy.REMOVED: "has no container any more",
}


def cause_of(ended: EndedMember) -> Cause | None:
    """The cause of an end that nobody asked for; None when there is none to name."""
    return None if ended.end.asked else cause_by_kernel(ended) or cause_by_log_lines(ended) or cause_by_signal(ended)


def cause_by_kernel(ended: EndedMember) -> Cause | None:
    if not ended.end.is_oom:
        return None
    fix = "give it more (PD_MEMORY, TIKV_MEMORY)" if ended.member.container is not None else "give it more memory"
    return Cause("out-of-memory", f"{ended.name} {how_ended(ended.end)}", KEPT, fix, (ended.name,))


def cause_by_log_lines(ended: EndedMember) -> Cause | None:
    """The reason for the end, from the runtime, or from the system and the server."""
    end = ended.end
    is_from_outside = end.signal is not None and end.signal not in CRASHES
    lines = () if is_from_outside else _last_words(ended)
    if end.code == 0 and _was_signalled(ended, lines):
        lines = ()  # whatever it had said before, it ran until it was stopped
    fatal = [line for line in lines if level_of(line) in FATAL]
    plain = [line for line in lines if not level_of(line)]
    is_explained = end.code == 0 or panic_in(lines) is not None or _was_signalled(ended, lines)
    complaints = [] if is_explained else [line for line in lines if level_of(line) in ("ERROR", "WARN")]
    proof = fatal or (plain if end.code != 0 else [])
    searches = [(kind, proof if kind.destroys_data else [end.error, *fatal, *plain]) for kind in KINDS]
    searches += [(kind, complaints) for kind in KINDS if not kind.destroys_data]
    for kind, evidence in searches:
        words = quoted(end.error) if kind.by is end.by else find(kind.pattern, evidence) if kind.pattern else None
        if words is not None:
            text = kind.text.format(member=ended.name, found=words)
            return Cause(kind.name, text, kind.data, _fix(kind, ended), (ended.name,))
    return None


def is_known(line: str) -> bool:
    """Whether the line can be the evidence for a row of the table."""
    is_fatal = level_of(line) in ("", *FATAL)
    return any(find(kind.pattern, [line]) for kind in KINDS if kind.pattern and (is_fatal or not kind.destroys_data))


def refused_store_id(ended: EndedMember) -> int | None:
    """The id with which a store asked PD for the address of another one."""
    found = find(r"duplicated store address: id:(?P<found>\d{1,20})", _last_words(ended))
    return int(found) if found else None


def _fix(kind: EndKind, ended: EndedMember) -> str:
    if kind.is_replaced and ended.member.container is None:
        return f"`drillyard replace {ended.name}{ended.option}`"
    return kind.fix.format(option=ended.option)


def cause_by_signal(ended: EndedMember) -> Cause | None:
    """A crash, or an end that somebody else brought about: servers end well when a signal asks them to."""
    end, name, lines = ended.end, ended.name, _last_words(ended)
    panic = panic_in(reversed(lines)) if end.code or end.signal in CRASHES else None
    if panic is not None or end.signal in CRASHES:
        fix = f"see its last lines (`drillyard logs {name}{ended.option}`)"
        return Cause("crashed", f"{name} crashed: {panic}" if panic else f"{name} {how_ended(end)}", KEPT, fix, (name,))
    if end.signal is None and not _was_signalled(ended, lines):
        return None
    how = how_ended(end) if end.signal is not None or end.by is EndedBy.DOCKER else "was ended by an outside signal"
    return Cause("killed", f"{name} {how}", KEPT, f"`drillyard start {name}{ended.option}`", (name,))


def _was_signalled(ended: EndedMember, lines: tuple[str, ...]) -> bool:
    return ended.end.by is EndedBy.DOCKER or any(_SIGNALLED.search(line) for line in lines)


def _last_words(ended: EndedMember) -> tuple[str, ...]:
    """The lines of the run that ended, the last first, without those that tell a time long before the end. A real TiKV
    can exit before its first line is written; then only the time tells its lines from those of the run before."""
    at, started_at = ended.end.at, ended.member.started_at
    since = at - LAST_WORDS_S
    if started_at is not None and started_at <= at:
        since = max(since, started_at - START_NOTED_S)
    return tuple(line for line in reversed(of_last_run(ended.lines)) if logged_at(line, at) >= since)
