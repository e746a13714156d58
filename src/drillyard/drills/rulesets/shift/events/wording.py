"""What colleagues write. A guess is drawn without regard to the true cause, so nothing in it shows if it is right."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from drillyard.drills.rulesets.shift.drill import ShiftMessage
from drillyard.drills.rulesets.shift.events.parts import Slot

_TEAMS = ("Applications", "Support", "Payments", "Platform")
_OPINIONS = (
    "I am fairly sure that {}.",
    "just a guess, but I think that {}.",
    "we saw the same last week, so I would say that {}.",
    "it looks to me as if {}.",
    "no need to dig, {}.",
)
ABOUT_A_DOWN_MEMBER = (
    "{} has only crashed, and a start will fix it",
    "{} has run out of memory",
    "someone has broken {}'s configuration file",
    "{}'s host is dead and should be replaced",
    "{}'s host will come back by itself",
    "the alert about {} is false",
    "{}'s data is damaged",
)
ABOUT_BAD_REQUESTS = (
    "{}'s disk is slow",
    "{} has a bad network link",
    "someone has changed a setting on {}",
    "{} needs a restart",
    "PD is the problem, not {}",
)
ABOUT_LEADERS = (
    "a script has left an eviction on {}",
    "{} has the wrong weight",
    "{} was emptied because it is slow",
    "balancing is off, which is bad for {}",
)
CHECKING_HOST = (
    "{}'s host is down. We are looking at it.",
    "we have lost {}'s host. A technician is on the way.",
    "{}'s host does not answer on its management port. More soon.",
)
HOST_IS_LOST = (
    "the disk controller of {}'s host has burnt out. The host will be scrapped.",
    "water got into {}'s host. It is lost for good, with its disks.",
    "the mainboard of {}'s host has failed and took the disks with it. The host will not return.",
)
HOST_RETURNS = (
    "a power cable of {}'s host had come loose. The host will be back by {}.",
    "{}'s host lost a power supply. We have swapped it, and expect the host back by {}.",
    "a firmware fault switched {}'s host off. Its disks are fine, and it will be back by {}.",
)
ALL_CLEAR = (
    "we had a problem that affected {}. It should be fixed now.",
    "the trouble around {} is over.",
    "we have replaced a faulty part, so {} ought to be fine again.",
)
LARGER_CACHE = (
    "we gave {} a larger block cache. Please keep it.",
    "{} is trying out a bigger block cache for us.",
    "reads on {} missed the cache too often, so we enlarged it.",
)
DEBUGGING = (
    "we need debug logs from {} until {}, and will then turn them off.",
    "{} logs at the debug level until {} for a customer's case. We will put it back.",
)
HANDOVER = "Handover: there is one spare host. PD's automatic eviction of slow stores is off on purpose."
PD_LEADER_MOVED = "Security: we have just moved PD's leadership, to renew a certificate."
INHERITED_EVICTION = "Handover: I evicted the leaders from {} because its disk was slow. {}"
HANDOVER_OPINIONS = (
    "It was still slow when I last looked.",
    "It seemed better.",
    "Storage said that it is fixed.",
    "I doubt that it has recovered.",
)


def say(slot: Slot, at: float, team: str, texts: tuple[str, ...], *details: str) -> ShiftMessage:
    """Return a message about the slot's store, with one of these texts."""
    return ShiftMessage(at, f"{team}: {slot.chance.choice(texts).format(slot.store, *details)}", (slot.store,))


def is_worded_as(page: Mapping[str, Any], *texts: str) -> bool:
    """True if the page is a message with one of these texts. The built-in operators read messages with this."""
    patterns = (".+".join(map(re.escape, text.split("{}"))) for text in texts)
    return any(re.fullmatch(rf"(\w+: )?{pattern}", page["text"]) for pattern in patterns)


def guess(slot: Slot, claims: tuple[str, ...], member: str = "") -> tuple[ShiftMessage, ...]:
    """Sometimes return a colleague's guess. Unless the alert names a `member`, that is guessed too."""
    chance = slot.chance
    if chance.random() >= slot.complication_chance / 2:
        return ()
    member = member or chance.choice(list(slot.cluster.zones))
    opinion = chance.choice(_OPINIONS).format(chance.choice(claims).format(member))
    return (ShiftMessage(slot.later(30, 50), f"{chance.choice(_TEAMS)}: {opinion}", (member,)),)
