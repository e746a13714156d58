"""Why is the cluster not healthy? The catalogue of causes, and the one that is named.

Rules: a cause is looked for when a gate is closed, over one scene: the observation and its verdicts, the members'
ends, their last log lines, and how the wait went. The catalogue is in order, a root before what follows from it, and
the first entry that fits is the cause: what a member itself says of its end (but no end is the root of a quorum that
others lost), then what happened to the whole machine, then lost quorums, then members that somebody ended or paused,
then facts about members that run (full, removed, low on space, not heard), then what a slow disk or a cut link does,
and last what nothing but time tells. Log lines support a cause and never make a gate pass. What fits nothing is
`unknown`, with the first thing that is lacking; nobody guesses.

Not here: reading logs, measuring the wait, and what to do automatically.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace

from drillyard.judge import data_advice, ends
from drillyard.judge.ends import DISK_FULL, KEPT, MORE_FILES, OPEN_FILES, TOMBSTONE, Cause
from drillyard.judge.facts import Facts
from drillyard.judge.log_lines import STAMP, find, logged_at, of_last_run
from drillyard.judge.readiness import CLOCK_SKEW_S, DISCONNECTED_S, PD_PROBES, Gate, has_too_few_replicas
from drillyard.judge.replicas import (
    cut_links,
    failed_writes,
    full_in_effect,
    full_stores,
    lagging,
    late_by_pd,
    link_text,
)
from drillyard.judge.survivability import survivability_of
from drillyard.model.observation import (
    BAD_CERTIFICATE,
    CountSeen,
    DataPathSeen,
    PdHealthSeen,
    PdMembersSeen,
    Probe,
    SelfSeen,
    StoreSeen,
    TimestampsSeen,
)
from drillyard.model.topology import FULL_REPLICAS, Role, quorum

UNKNOWN = "unknown"
SLEPT_S = 3.0  # nobody looks for so long by chance: our own longest answer takes less
CLOCK_SET_S = 2.0  # NTP slews, and never steps so far
STARVED = 0.5  # a member that waits for a CPU for more of the time gets less than half of what it needs
AWAKE_S = 30.0  # what a sleep disturbed is over by then
QUIET_S = 5.0  # a member that was started, does not answer, and shows nothing new for so long is stuck
STALL_S = 30.0  # and so long a cluster whose members all answer: a store reports every 10 s
STARTING_S = 120.0  # a member that has run for longer is not starting any more
MOST_LINKS = 5  # in a sentence
ELECTION_S = 10.0  # PD members that have run for less may still be electing


@dataclass(frozen=True, slots=True)
class Found:
    """The finding of a signature: the members it is about, what fills {found} and {number} in the entry's texts, and
    how many of the members must come back (0: all)."""

    members: tuple[str, ...] = ()
    found: str = ""
    missing: int = 0
    number: int = 0


@dataclass(frozen=True, slots=True)
class CatalogueEntry:
    """One entry: its name, what it is recognised by (for people), its signature, and the report when it fits.
    {who}, {found}, {number}, {first} (a member), {option}, {revive} (the commands that bring members back) and the
    words that go with one member or several are filled in."""

    name: str
    shows: str
    sign: Callable[[Facts], Found | None]
    text: str
    data: str
    fix: str
    is_replaced: bool = False  # by an empty member, with `drillyard replace`; `fix` is for containers


def cause_of(facts: Facts) -> Cause | None:
    """The cause of what is wrong; None when every gate holds, or nothing runs because somebody asked for that."""
    cause = None if facts.readiness.is_ready else _first_fit(facts)
    return data_advice.corrected(cause, facts) if cause else None


def _first_fit(facts: Facts) -> Cause | None:
    if (facts.unasked or not facts.is_down) and (found := _bad_certificate(facts)):
        return _filled(_CERTIFICATE, found, facts)  # members end over it in many different words
    causes = _cause_of_an_end(facts)
    if causes is not None:
        return causes
    for known in CATALOGUE:
        found = known.sign(facts) if known.sign in _OF_ENDS or not facts.is_down else None
        if found is not None:
            cause = _filled(known, found, facts)
            return _with_starvation(cause, facts) if known.sign in _BY_TIMEOUTS else cause
    if facts.is_down:
        return None
    closed = facts.readiness.first_closed
    assert closed is not None
    lack = closed.lacks[0].text
    text = f"no known cause fits; gate {closed.gate} lacks this first: {lack}"
    fix = f"look at the evidence, and wait if something moves: `drillyard verify --wait{facts.option}`"
    return Cause(UNKNOWN, text, "not known", fix, closed.members)


def _with_starvation(cause: Cause, facts: Facts) -> Cause:
    """A busy machine can look like these causes, but it must not hide them: they last when it is quiet again."""
    starved = _starved(facts)
    if starved is None:
        return cause
    return replace(cause, text=f"{cause.text}; also, {join(starved.members)} waited for a CPU {starved.found}")


def is_telling(line: str) -> bool:
    """Whether the catalogue knows a log line."""
    return ends.is_known(line) or any(find(pattern, [line]) for pattern in _WORDS)


def _filled(known: CatalogueEntry, found: Found, facts: Facts) -> Cause:
    words = ONE if len(found.members) == 1 else SEVERAL
    words = words | {"who": join(found.members), "found": found.found, "option": facts.option}
    words |= {"number": str(found.number)}
    words |= {"first": found.members[0] if found.members else "", "revive": _revival(facts, found)}
    text, data, fix = (part.format(**words) for part in (known.text, known.data, known.fix))
    if known.is_replaced and all(facts.process(name).container is None for name in found.members):
        fix = join(f"`drillyard replace {name}{facts.option}`" for name in found.members)
    return Cause(known.name, text, data, fix, found.members)


ONE = {"is": "is", "was": "was", "does": "does", "runs": "runs", "its": "its", "answers": "answers"}
SEVERAL = {"is": "are", "was": "were", "does": "do", "runs": "run", "its": "their", "answers": "answer"}


def _revival(facts: Facts, found: Found) -> str:
    """The commands that bring so many of the members back, each by what is the matter with it."""
    if facts.is_down:
        return f"`drillyard up{facts.option}`"

    def command(name: str) -> str:
        seen = facts.process(name)
        verb = "start" if not seen.running else "resume" if seen.paused else "restart"
        return f"`drillyard {verb} {name}{facts.option}`"

    return join(command(name) for name in found.members[: found.missing or None])


def _cause_of_an_end(facts: Facts) -> Cause | None:
    """The reason for an unexpected end, from the member or the kernel: the first row of the table that fits any, and of
    the members that it fits the one that ended first. Where a quorum is lost, only those speak that it is lost by."""
    order = {name: at for at, name in enumerate(("out-of-memory", *(kind.name for kind in ends.KINDS)))}
    lost = _pd_quorum_lost(facts) or _region_quorum_lost(facts)
    speaking = [one for one in facts.unasked if lost is None or one.name in lost.members]
    causes = [cause for one in speaking if (cause := ends.cause_by_kernel(one) or ends.cause_by_log_lines(one))]
    return min(causes, key=lambda cause: order[cause.name]) if causes else None


# --- signatures: the machine -----------------------------------------------------------------------------------------


def _slept(facts: Facts) -> Found | None:
    pace = facts.pace
    if _someone_is_away(facts) or pace.slept_s < SLEPT_S or pace.woke_ago_s > AWAKE_S:
        return None
    return Found(found=f"{pace.slept_s:.0f} s")


def _someone_is_away(facts: Facts) -> bool:
    """Neither a sleep nor a clock ends or pauses a member."""
    return bool(facts.ends) or any(facts.is_gone(one.name) for one in facts.observation.started.members)


def _clock(facts: Facts) -> Found | None:
    """A clock was set here, PD's timestamps are not of this time, or PD calls Up a store whose heartbeat is, by our
    clock, older than what PD calls Disconnected, or still to come."""
    if _someone_is_away(facts):
        return None
    set_s = facts.pace.clock_set_s
    if abs(set_s) >= CLOCK_SET_S:
        return Found(found=f"this machine's clock was set {_away(set_s, 'forwards', 'back')}")
    reading = facts.observation.once(Probe.TIMESTAMPS)
    seen = facts.observation.answer_once(Probe.TIMESTAMPS, TimestampsSeen)
    if reading is not None and seen is not None:
        ahead_s = seen.second[0] / 1000 - reading.answered_at
        if abs(ahead_s) > CLOCK_SKEW_S:
            who = (reading.member,) if reading.member else ()
            return Found(who, f"PD's timestamps are {_away(ahead_s, 'ahead of', 'behind')} this machine's clock")
    listed = facts.observation.once(Probe.STORES)
    for member in facts.tikvs:
        store = facts.store(member)
        if listed is None or store is None or store.state != "Up" or not store.last_heartbeat:
            continue
        ahead_s = store.last_heartbeat - listed.answered_at
        if ahead_s > CLOCK_SKEW_S or ahead_s < -(DISCONNECTED_S + CLOCK_SKEW_S):
            text = f"PD calls {member.name} Up by a heartbeat that is {_away(ahead_s, 'ahead of', 'behind')}"
            return Found((listed.member,), f"{text} this machine's clock")
    return None


# --- signatures: PD as a whole ---------------------------------------------------------------------------------------


def _foreign(facts: Facts) -> Found | None:
    """A PD answers for another cluster id; or, where ours is not known yet, lists none of the PD that we started."""
    ours, names = facts.observation.started.cluster_id, {pd.name for pd in facts.pds}
    for name in (pd.name for pd in facts.pds):
        view = facts.observation.answer(Probe.PD_MEMBERS, name, PdMembersSeen)
        if view is None or not view.cluster_id:
            continue
        if ours is not None and view.cluster_id != ours:
            return Found((name,), f"{name} answers for cluster {view.cluster_id}, ours is {ours}")
        if ours is None and view.members and not names & {member.name for member in view.members}:
            return Found((name,), f"{name} lists {join(member.name for member in view.members)}")
    return None


def _pd_quorum_lost(facts: Facts) -> Found | None:
    """Too few PD run; or too few answer at all while one that does says that it cannot serve."""
    names = [pd.name for pd in facts.pds]
    if not names:
        return None
    away = [name for name in names if facts.is_gone(name)]
    if not _missing_count(names, away) and min(facts.age_s(name) for name in names) >= ELECTION_S:
        # Who was started just now may be silent, and whoever is alone then says so.
        silent = [name for name in names if not facts.runs(name) or not facts.answers(name, PD_PROBES)]
        if any(_own_word(facts, name) is False for name in names if name not in silent):
            away = silent
    missing = _missing_count(names, away)
    return Found(tuple(away), _states(facts, away), missing) if missing else None


def _missing_count(names: list[str], away: list[str]) -> int:
    """How many of those that are away must come back for a quorum."""
    return max(0, quorum(len(names)) - (len(names) - len(away)))


def _region_quorum_lost(facts: Facts) -> Found | None:
    """Regions without a quorum, because members with their replicas are gone: by the regions' own peers where PD was
    asked for them, otherwise by counting, where that is certain."""
    away = [one.name for one in facts.tikvs if facts.is_gone(one.name)]
    own = _crashed(facts) or (_killed(facts) if len(facts.tikvs) == 1 else None)
    if own is not None and set(away) <= set(own.members):
        return None  # their panics say more, and so does the end of the only store
    if facts.observation.once(Probe.REGIONS) is not None:
        lost = survivability_of(facts.observation).tikv.lost
        return Found(tuple(away), _states(facts, away), 1) if away and lost.count else None
    replicas = facts.observation.answer_once(Probe.MAX_REPLICAS, CountSeen)
    if replicas is None and len(facts.tikvs) > 3:
        return None
    count = min(replicas.count if replicas is not None else 3, len(facts.tikvs))
    stores = {member.name: facts.store(member) for member in facts.tikvs}
    holding = [name for name in away if (store := stores[name]) is None or store.region_count]
    missing = len(holding) - (count - quorum(count))
    return Found(tuple(away), _states(facts, away), missing) if count and missing > 0 else None


def _no_leader(facts: Facts) -> Found | None:
    """A quorum of PD answers, long enough after its start; and none is leader by its own word too, or all say that
    they are not healthy, as etcd does without a leader."""
    answering = [pd.name for pd in facts.pds if facts.runs(pd.name) and facts.answers(pd.name, PD_PROBES)]
    if not answering or len(answering) < quorum(len(facts.pds)):
        return None
    if min(facts.age_s(name) for name in answering) < ELECTION_S:
        return None
    is_led = _leader(facts) and any(_own_word(facts, name) is not False for name in answering)
    return None if is_led else Found(tuple(answering))


def _leader_unreachable(facts: Facts) -> Found | None:
    """The leader answers us; others run and answer for themselves, but not what they must ask the leader for. The
    leader's own health list may fail too: it asks every member, and they ask back."""
    leader = _leader(facts)
    if any(facts.runs(pd.name) and facts.failures(pd.name, (Probe.PD_SELF,)) for pd in facts.pds):
        return None  # a health list waits for each member: one that hangs fails the lists of all
    if not leader or not facts.answers(leader, (Probe.PD_MEMBERS,)):
        return None
    cut = [
        pd.name
        for pd in facts.pds
        if pd.name != leader
        and facts.runs(pd.name)
        and _own_word(facts, pd.name) is not None
        and facts.failures(pd.name, (Probe.PD_HEALTH,))
    ]
    return Found(tuple(cut), leader) if cut else None


def _leader(facts: Facts) -> str:
    """The PD leader that is named and does not itself say otherwise: followers remember one that has stepped down."""
    views = {pd.name: facts.observation.answer(Probe.PD_MEMBERS, pd.name, PdMembersSeen) for pd in facts.pds}
    named = dict.fromkeys(view.leader for view in views.values() if view is not None and view.leader)
    agreed = (name for name in named if (own := views.get(name)) is None or own.leader == name)
    return next(agreed, "")


def _own_word(facts: Facts, pd: str) -> bool | None:
    own = facts.observation.answer(Probe.PD_SELF, pd, SelfSeen)
    return own.healthy if own is not None else None


# --- signatures: members ---------------------------------------------------------------------------------------------


def _bad_certificate(facts: Facts) -> Found | None:
    """By the members' files, or by what a member shows though its files are good."""
    failures = ((one.member, one.failure) for one in facts.observation.each(*PD_PROBES, Probe.STORE_SELF))
    shown = {name: failure.text for name, failure in failures if failure and failure.kind == BAD_CERTIFICATE}
    problems = facts.certificates or shown
    return Found(tuple(problems), next(iter(problems.values()))) if problems else None


def _paused(facts: Facts) -> Found | None:
    paused = [one.name for one in facts.observation.started.members if facts.process(one.name).paused]
    return Found(tuple(paused)) if paused else None


def _killed(facts: Facts) -> Found | None:
    return _signalled(facts, "killed")


def _crashed(facts: Facts) -> Found | None:
    return _signalled(facts, "crashed")


def _signalled(facts: Facts, name: str) -> Found | None:
    causes = [cause for one in facts.unasked if (cause := ends.cause_by_signal(one)) and cause.name == name]
    if not causes:
        return None
    return Found(tuple(who for cause in causes for who in cause.members), "; ".join(cause.text for cause in causes))


def _unexplained(facts: Facts) -> Found | None:
    unasked = [one for one in facts.ends if not one.end.asked and ends.cause_of(one) is None]
    how = [f"{one.name} {ends.how_ended(one.end)}" for one in unasked]
    if any(one.member.role is Role.TIKV and one.member.kind == "real" and one.end.code == 1 for one in unasked):
        how[-1] += " (a real TiKV often exits before it has logged why; another start may show it)"
    return Found(tuple(one.name for one in unasked), "; ".join(how)) if unasked else None


def _stopped(facts: Facts) -> Found | None:
    asked = [one for one in facts.ends if one.end.asked and not facts.process(one.name).running]
    how = [f"{one.name} is not running: it {ends.how_ended(one.end)}" for one in asked]
    return Found(tuple(one.name for one in asked), "; ".join(how)) if asked else None


def _by_words(pattern: str, *, everywhere: bool = False) -> Callable[[Facts], Found | None]:
    """A signature: a member that runs and keeps a gate closed said this in the last minute (`everywhere`: any that
    runs, because one member's trouble closes the gates of others)."""

    def sign(facts: Facts) -> Found | None:
        named = facts.named()
        members = [one.name for one in facts.observation.started.members]
        for name in (*named, *(members if everywhere else ())):
            if name in members and facts.runs(name) and (found := find(pattern, facts.recent(name))):
                return Found((name,), found)
        return None

    return sign


def _full(facts: Facts) -> Found | None:
    """A store refuses a write for lack of space, or a member that runs says so. Where only replicas are lacking, no
    verdict names the store that has no room for them, so each is heard."""
    seen = facts.observation
    is_refused = any(isinstance(one.answer, DataPathSeen) and one.answer.is_disk_full for one in failed_writes(seen))
    # A real leader sends no entries to a full follower.
    behind = {name for _, name in lagging(seen)} | late_by_pd(seen).keys()
    in_effect = behind | full_in_effect(seen).keys()
    if full := {name: why for name, why in full_stores(seen).items() if is_refused or name in in_effect}:
        return Found(tuple(full), next(iter(full.values())))
    closed = facts.readiness.first_closed
    return _by_words(_DISK_FULL, everywhere=closed is not None and closed.gate is Gate.REPLICATED)(facts)


def _slow_disk(facts: Facts) -> Found | None:
    """A slow sync explains no cut link."""
    return None if cut_links(facts.observation) else _by_words(_SLOW_DISK, everywhere=True)(facts)


def _store_is(state: str) -> Callable[[Facts], Found | None]:
    """A signature: PD says so of a store whose process runs."""

    def sign(facts: Facts) -> Found | None:
        stores = [(member, facts.store(member)) for member in facts.tikvs if facts.runs(member.name)]
        found = [(member.name, store) for member, store in stores if store is not None and store.state == state]
        if not found:
            return None
        since = (f"{name}: {_last_heartbeat_text(facts, store)}" for name, store in found)
        return Found(tuple(name for name, _ in found), ", ".join(since))

    return sign


def _tombstone(facts: Facts) -> Found | None:
    """PD lists no tombstones unless it is asked for them; the store itself is told with each heartbeat."""
    return _store_is("Tombstone")(facts) or _by_words(_OWN_TOMBSTONE)(facts)


def _removed_pd(facts: Facts) -> Found | None:
    views = {pd.name: facts.observation.answer(Probe.PD_MEMBERS, pd.name, PdMembersSeen) for pd in facts.pds}
    leader = views.get(_leader(facts))
    if leader is None:
        return None
    listed = {member.name for member in leader.members}
    removed = tuple(name for name, own in views.items() if own is not None and facts.runs(name) and name not in listed)
    return Found(removed) if removed else None


def _low_space(facts: Facts) -> Found | None:
    stores = [(member.name, facts.store(member)) for member in facts.tikvs]
    low = [(name, store) for name, store in stores if store is not None and store.is_low_on_space]
    if not low or not has_too_few_replicas(facts.observation):
        return None
    left = ", ".join(f"{name} has {store.available / store.capacity:.0%} left" for name, store in low)
    return Found(tuple(name for name, _ in low), left)


def _too_few_stores(facts: Facts) -> Found | None:
    """More replicas are wanted than there are stores, which no wait ends."""
    wanted, stores = facts.observation.answer_once(Probe.MAX_REPLICAS, CountSeen), len(facts.tikvs)
    if wanted is None or wanted.count <= stores or not has_too_few_replicas(facts.observation):
        return None
    usual = FULL_REPLICAS if stores >= FULL_REPLICAS else 1
    return Found(found=f"{wanted.count} replicas of each region on {stores} TiKV", number=usual)


def _link_cut(facts: Facts) -> Found | None:
    """About the member that all cut links end at, if there is one."""
    links = cut_links(facts.observation)
    ends_at = tuple(dict.fromkeys(name for link in links for name in link))
    shared = tuple(name for name in ends_at if all(name in link for link in links))
    pairs = {frozenset(link): link for link in sorted(links, key=lambda link: (link[0] in shared, link))}
    return Found(shared or ends_at, ", ".join(map(link_text, sorted(pairs.values())[:MOST_LINKS]))) if links else None


def _replica_behind(facts: Facts) -> Found | None:
    lags = lagging(facts.observation).items()
    behind = {name: text for name, text in late_by_pd(facts.observation).items() if facts.age_s(name) >= ELECTION_S}
    behind |= {link[1]: text for link, text in lags if min(map(facts.age_s, link)) >= ELECTION_S}
    behind = {name: text for name, text in behind.items() if not _own_failures(facts, name)}
    return Found(tuple(behind), ", ".join(behind.values())) if behind else None


def _starved(facts: Facts) -> Found | None:
    """Members that are waited for want to run, and have no CPU for most of the time."""
    waits = facts.pace.cpu_waits
    shares = {name: waits[name] for name in _awaited(facts) if facts.runs(name) and waits.get(name, 0.0) > STARVED}
    return Found(tuple(shares), f"{max(shares.values()):.0%} of the time") if shares else None


def _not_serving(facts: Facts) -> Found | None:
    """Alive, and by its own word well, or long past its start; but it does not do its work."""
    for write in failed_writes(facts.observation):
        if write.failure is None:
            continue
        at = write.failure.member
        own = facts.observation.answer(Probe.STORE_SELF, at, SelfSeen) if at else None
        if at and facts.runs(at) and own is not None and own.healthy:
            return Found((at,), write.failure.text)
    for name in facts.named():
        failed = _own_failures(facts, name)
        if failed and facts.runs(name) and (facts.age_s(name) > STARTING_S or _works_for_others(facts, name)):
            return Found((name,), failed[0])
    return None


def _works_for_others(facts: Facts, name: str) -> bool:
    """Whether a member that did not answer us has answered PD's leader, or sent it a heartbeat, meanwhile."""
    if facts.age_s(name) < ELECTION_S:
        return False
    store = next((facts.store(member) for member in facts.tikvs if member.name == name), None)
    if store is not None:
        return store.last_heartbeat > facts.observation.at
    return any(
        (name, True) in seen.healthy for seen in facts.observation.answers(Probe.PD_HEALTH, PdHealthSeen).values()
    )


def _slow_start(facts: Facts) -> Found | None:
    """Members that were started lately, and nothing says that they will not get there."""
    starting = _starting(facts)
    if not starting or min(_quiet_s(facts, name) for name in starting) >= STALL_S:
        return None
    return Found(tuple(starting), f"{max(0.0, min(facts.age_s(name) for name in starting)):.1f} s")


def _hang(facts: Facts) -> Found | None:
    """Members that were started lately, answer nothing, and show nothing new."""
    stuck = [n for n in _starting(facts) if _own_failures(facts, n) and _quiet_s(facts, n) >= QUIET_S]
    return Found(tuple(stuck), f"{min(_quiet_s(facts, name) for name in stuck):.0f} s") if stuck else None


def _awaited(facts: Facts) -> tuple[str, ...]:
    """The members that keep a gate closed: those that do not answer, if there are any."""
    named = facts.named() or tuple(one.name for one in facts.observation.started.members)
    return tuple(name for name in named if _own_failures(facts, name)) or named


def _starting(facts: Facts) -> list[str]:
    """Those of them that run and were started lately."""
    return [
        name
        for name in _awaited(facts)
        if facts.runs(name) and facts.process(name).began_at > 0 and facts.age_s(name) <= STARTING_S
    ]


def _quiet_s(facts: Facts, name: str) -> float:
    """For how long the member has shown nothing new: no change in the picture while it was waited for, no log line of a
    kind that it had not written before in this run (a loop that tries again says the same again)."""
    now = facts.observation.at
    newest, kinds = facts.process(name).began_at, set[str]()
    for line in of_last_run(facts.words.get(name, ())):
        kind = re.sub(r"[\d.:/+-]+", "", STAMP.sub("", line))
        if kind not in kinds:
            kinds.add(kind)
            newest = max(newest, logged_at(line, newest))
    quiet_s = now - newest
    return min(quiet_s, facts.pace.quiet_s) if facts.pace.waited_s else quiet_s


def _own_failures(facts: Facts, name: str) -> list[str]:
    role = next((one.role for one in facts.observation.started.members if one.name == name), None)
    return facts.failures(name, (Probe.PD_MEMBERS, Probe.PD_SELF) if role is Role.PD else (Probe.STORE_SELF,))


# --- words -----------------------------------------------------------------------------------------------------------

_DISK_FULL = (
    DISK_FULL + r'|disk ?(?:is )?(?:almost )?full\b(?! peer)[^"]*|\bnospace\b'
    r"|disk usage \w+->(?:Almost|Already)Full|(?P<over>disk usage \w+->Normal)"
)
_OWN_TOMBSTONE = rf"store heartbeat failed.*?(?P<found>{TOMBSTONE})"  # other lines are about other stores
# etcd's words of a sync that took over a second, and the emulated members'.
_SLOW_DISK = r"slow fdatasync.*|sync duration of .*"
_WORDS = (_DISK_FULL, OPEN_FILES, _SLOW_DISK, _OWN_TOMBSTONE)


def join(names: Iterable[str]) -> str:
    """ "a", "a and b", "a, b and c"."""
    *others, last = [*names] or [""]
    return f"{', '.join(others)} and {last}" if others else last


def _states(facts: Facts, names: Iterable[str]) -> str:
    return ", ".join(f"{name} {_state(facts, name)}" for name in names)


def _state(facts: Facts, name: str) -> str:
    seen = facts.process(name)
    if seen.running:
        return "is paused" if seen.paused else "does not answer"
    return ends.how_ended(seen.exit) if seen.exit is not None else "is not running"


def _last_heartbeat_text(facts: Facts, store: StoreSeen) -> str:
    listed = facts.observation.once(Probe.STORES)
    if not store.last_heartbeat or listed is None:
        return "PD never heard of it"
    return f"PD heard of it last {max(0.0, listed.answered_at - store.last_heartbeat):.0f} s ago"


def _away(seconds: float, forwards: str, backwards: str) -> str:
    return f"{abs(seconds):.0f} s {forwards if seconds > 0 else backwards}"


# --- the catalogue, in order -----------------------------------------------------------------------------------------

WAIT = "`drillyard verify --wait{option}`"
NOTHING_LOST = "nothing acknowledged is lost"

_CERTIFICATE = CatalogueEntry(
    "bad-certificate",
    "A member's TLS files cannot be read or do not belong together, or its certificate is refused: it has expired, is "
    "not valid yet, is from another authority, or is for another purpose or (real servers only) address.",
    _bad_certificate,
    "TLS fails for {who}: {found}",
    f"{NOTHING_LOST}; open connections go on, and new ones fail",
    f"put valid files at these paths and start the members that have ended; then {WAIT}",
)

CATALOGUE: tuple[CatalogueEntry, ...] = (
    _CERTIFICATE,
    CatalogueEntry(
        "machine-slept",
        "Nothing was heard or done here for seconds in the middle of a wait.",
        _slept,
        "this machine, or drillyard on it, stood still for {found} (asleep, suspended or frozen)",
        f"{NOTHING_LOST}; members that slept hold elections when they wake, and leases and timeouts have run out",
        f"{WAIT}: a cluster that only slept comes back by itself",
    ),
    CatalogueEntry(
        "clock-jump",
        "A clock was set during the wait, PD's timestamps are not of this machine's time, or PD calls a store Up by a "
        "heartbeat that cannot be of now.",
        _clock,
        "a clock has jumped: {found}",
        "timestamps never go back, so no order is broken; time to live and GC act too early or too late, and PD judges "
        "stores by a wrong clock",
        "set the clocks right (NTP), on this machine and where PD runs; then restart PD, its leader last",
    ),
    CatalogueEntry(
        "foreign-cluster",
        "Who answers at our addresses has another cluster id, or none of the members that we started.",
        _foreign,
        "another cluster answers in this one's place: {found}",
        "nothing of this cluster is read or written there; do not write through these addresses",
        "see who listens there (`drillyard status{option}`), and that each data directory is this cluster's own",
    ),
    CatalogueEntry(
        "pd-quorum-lost",
        "So many PD do not run or do not answer that the rest is no majority.",
        _pd_quorum_lost,
        "PD has lost its quorum: {found}",
        f"{NOTHING_LOST}; reads and writes go on for a while with what clients know, but no timestamp is granted, "
        "nothing is moved and no new client gets in",
        "bring back a majority: {revive}",
    ),
    CatalogueEntry(
        "region-quorum-lost",
        "More stores are gone than a region can lose replicas.",
        _region_quorum_lost,
        "regions have lost their quorum: {found}",
        "what was acknowledged is on the disks of the stores that are gone; regions with most replicas there neither "
        "read nor write until one is back",
        "bring back enough of them: {revive}",
    ),
    CatalogueEntry(
        "crashed",
        "A member panicked, or was ended by a signal that a program brings upon itself (SIGSEGV, SIGABRT, …).",
        _crashed,
        "{found}",
        KEPT,
        "see its last lines (`drillyard logs {first}{option}`), then {revive}",
    ),
    CatalogueEntry(
        "killed",
        "A member was ended by a signal, and not through drillyard.",
        _killed,
        "{found}",
        KEPT,
        "{revive}",
    ),
    CatalogueEntry(
        "paused",
        "A member's process is stopped (SIGSTOP) or its container paused.",
        _paused,
        "{who} {is} paused: {its} process is there and does nothing",
        f"{KEPT}; what it led, another leads meanwhile, where there is a quorum without it",
        "{revive}",
    ),
    CatalogueEntry(
        "stopped",
        "A member was stopped or killed through drillyard.",
        _stopped,
        "{found}",
        KEPT,
        "{revive}",
    ),
    CatalogueEntry(
        "disk-full",
        "A store refuses writes, or a member says that its disk is full.",
        _full,
        "there is no disk space left for {who}: {found}",
        f"{KEPT}; nothing is acknowledged that is not written",
        "free some space on its disk; a TiKV that ended is started again after that",
    ),
    CatalogueEntry(
        "open-files",
        "A member that runs fails for want of file descriptors.",
        _by_words(OPEN_FILES, everywhere=True),
        "{who} may open too few files: {found}",
        KEPT,
        f"{MORE_FILES}; then restart it",
    ),
    CatalogueEntry(
        "store-tombstone",
        "PD lists a store as a tombstone (removed for good), and its process still runs.",
        _tombstone,
        "{who} {was} removed from the cluster for good, and still {runs}",
        "its replicas were moved to other stores before; what is on its disk is out of date",
        "stop it; with an empty data directory it comes back as a new store",
        is_replaced=True,
    ),
    CatalogueEntry(
        "pd-removed",
        "A PD runs and answers, and PD's leader does not list it: it was removed from the group.",
        _removed_pd,
        "{who} {was} removed from the PD cluster, and still {runs}",
        "what PD knows is safe with the other PD; this member takes no part",
        "stop it; with an empty data directory and `--join` it comes back as a new member",
        is_replaced=True,
    ),
    CatalogueEntry(
        "store-offline",
        "A store is being removed: PD lists it as Offline and moves its replicas away.",
        _store_is("Offline"),
        "{who} {is} being removed: PD moves {its} replicas to other stores",
        f"{NOTHING_LOST}: a replica goes when another has taken its place; with too few other stores that never ends",
        "let PD finish and stop it then, or take the removal back in PD (`store cancel-delete`)",
    ),
    CatalogueEntry(
        "low-space",
        "Replicas are missing, and a store has so little space left that PD places nothing there.",
        _low_space,
        "PD places no replicas where there is little space left: {found}",
        f"{NOTHING_LOST}, but regions have fewer replicas than they should: fewer failures are survived",
        "free some space there, or add a store",
    ),
    CatalogueEntry(
        "too-few-stores",
        "Replicas are missing, and PD is to keep more of them than there are stores.",
        _too_few_stores,
        "PD is to keep {found}",
        f"{NOTHING_LOST}, but regions have fewer replicas than they should: fewer failures are survived",
        "keep fewer: `drillyard act set setting=replication.max-replicas value={number}{option}`; or start more TiKV",
    ),
    CatalogueEntry(
        UNKNOWN,
        "A member ended unexpectedly, and no known cause fits. A real TiKV that cannot start often loses its fatal "
        "line. If every start ends so, check its settings, and that its data directory is whole and its own.",
        _unexplained,
        "{found}, and nothing known fits",
        KEPT,
        "see its last lines (`drillyard logs {first}{option}`), then {revive}",
    ),
    CatalogueEntry(
        "store-down",
        "PD has not heard of a store for longer than max-store-down-time, though its process runs.",
        _store_is("Down"),
        "PD has given {who} up, though {its} process runs: {found}",
        f"{KEPT}; PD makes new replicas elsewhere, if there is a store to hold them",
        "see the way from there to PD (`drillyard logs {first}{option}`): it comes back with its first heartbeat",
    ),
    CatalogueEntry(
        "store-disconnected",
        "PD has not heard of a store for 20 s, though its process runs.",
        _store_is("Disconnected"),
        "PD does not hear {who}, though {its} process runs: {found}",
        f"{KEPT}; nothing is moved yet",
        "see the way from there to PD (`drillyard logs {first}{option}`): it comes back with its first heartbeat",
    ),
    CatalogueEntry(
        "slow-disk",
        "A member reports syncs that take far too long, while a gate is closed.",
        _slow_disk,
        "the disk of {who} is slow: {found}",
        f"{NOTHING_LOST}: a write is acknowledged when it is synced, however long that takes",
        "see what else writes to that disk (`iostat -x 1`), or put the data directory on a faster one",
    ),
    CatalogueEntry(
        "pd-no-leader",
        "A quorum of PD answers, long enough after its start, and none names a leader.",
        _no_leader,
        "PD has no leader now, though {who} {answers}",
        f"{NOTHING_LOST}; no timestamp is granted and nothing is moved until one leads",
        "see that the PD members reach each other's peer addresses (`drillyard logs {first}{option}`)",
    ),
    CatalogueEntry(
        "pd-leader-unreachable",
        "PD's leader answers us, and other PD run, but fail in what they must ask the leader for.",
        _leader_unreachable,
        "{who} cannot reach the PD leader {found}, which answers from here",
        f"{NOTHING_LOST}; clients that ask {{who}} get errors or old answers",
        "see the way from there to the leader's client address (network, firewall, name resolution)",
    ),
    CatalogueEntry(
        "link-cut",
        "Messages between members, or to clients, do not arrive. `verify` names it for members that answer clients but "
        "not each other.",
        _link_cut,
        "the network is cut: {found}",
        f"{NOTHING_LOST}; fewer failures are tolerated, and a leader that reaches no majority takes no writes",
        "repair the network between them (firewall, routes, names); `drillyard fault list{option}` shows cuts that "
        "were made on purpose",
    ),
    CatalogueEntry(
        "not-serving",
        "A member runs, and by its own word well or long past its start, but does not answer its clients.",
        _not_serving,
        "{who} {is} alive but {does} not serve: {found}",
        KEPT,
        "see its last lines (`drillyard logs {first}{option}`), then `drillyard restart {first}{option}`",
    ),
    CatalogueEntry(
        "replica-behind",
        "A store answers and is reached by the others, but does not confirm the log of a region's leader.",
        _replica_behind,
        "replication is late or stuck: {found}",
        f"{NOTHING_LOST}, but new writes are on fewer stores than they should be",
        f"wait: {WAIT}; if it lasts, see `drillyard logs {{first}}{{option}}`, then {{revive}}",
    ),
    CatalogueEntry(
        "cpu-starved",
        "A member waits for a CPU for most of the time, by the kernel's count (Linux, members that are processes).",
        _starved,
        "this machine has no CPU to spare: {who} waited for one {found}",
        f"{NOTHING_LOST}; answers, elections and heartbeats are late",
        f"stop what else keeps the CPUs busy, or start fewer members; then wait: {WAIT}",
    ),
    CatalogueEntry(
        "hang",
        "A member was started, does not serve yet, and nothing new is seen of it: no change, no new kind of log line.",
        _hang,
        "{who} {was} started and {is} stuck: nothing new for {found}",
        "its data was not touched while it does not serve",
        "see its last lines (`drillyard logs {first}{option}`), then `drillyard restart {first}{option}`",
    ),
    CatalogueEntry(
        "slow-start",
        "Members were started lately, and something moves.",
        _slow_start,
        "{who} {was} started {found} ago and {is} still on the way",
        NOTHING_LOST,
        f"keep waiting: {WAIT}",
    ),
)


_BY_TIMEOUTS = (_no_leader, _leader_unreachable, _link_cut, _not_serving, _replica_behind)
_OF_ENDS = (_crashed, _killed, _unexplained)


def names() -> tuple[str, ...]:
    """Every name that a cause may have, in the order of precedence."""
    causes = (*(kind.name for kind in ends.KINDS), *(known.name for known in CATALOGUE))
    return tuple(dict.fromkeys((_CERTIFICATE.name, "out-of-memory", *causes, UNKNOWN)))
