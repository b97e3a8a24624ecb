"""The holds of a lockersh that has started this program."""

from __future__ import annotations

import os
import re
from typing import NamedTuple

from ._connection import _Hold
from ._terms import _MAX_INSIDE, _Call, _Terms


class _Outer(NamedTuple):
    """One hold in LOCKER_HOLDS."""

    fence: int
    request: str
    owner: str
    common: int  # the fence that the job shows to a store
    saved: bool  # the job may be saved to disk, and a connection would prevent that


class _Loan(NamedTuple):
    """The part of an outer hold that covers a request."""

    outer: _Outer
    numbers: dict[str, list[int]]  # the locks, each with its slots
    candidates: tuple[str, ...]  # all wanted locks that the hold covers


def _lockersh_holds() -> list[_Outer]:
    """Reads LOCKER_HOLDS, which has the innermost hold last. A later lockersh may add other words."""
    holds: list[_Outer] = []
    for word in os.environ.get("LOCKER_HOLDS", "").split(" "):
        hold = re.fullmatch(r"([1-9][0-9]{0,18}):([0-9a-f]{32})/[0-9]+/[^/]*/([^\x00-\x20\x7f]{1,1024})", word)
        common = re.fullmatch("common=([1-9][0-9]{0,18})", word)
        if hold:
            holds.append(_Outer(int(hold[1]), hold[2], hold[3], common=int(hold[1]), saved=False))
        elif holds and common:
            holds[-1] = holds[-1]._replace(common=int(common[1]))
        elif holds and word == "saved":
            holds[-1] = holds[-1]._replace(saved=True)
    return holds[-_MAX_INSIDE:]


def _find_loan(call: _Call, outers: list[_Outer], holds: dict[int, _Hold]) -> _Loan | None:
    """Returns the innermost cover. The variable may be old or from another cluster, so only the cluster's holds count."""
    for outer in reversed(outers):
        hold = holds.get(outer.fence)
        if not hold or hold.owner != outer.owner:
            continue
        parts = {name: _part_of(hold, name, call.terms) for name in call.choice.names if name in hold.modes}
        covered = [(name, numbers) for name, numbers in parts.items() if numbers is not None]
        needed = call.terms.names(call.choice, pooled=any(numbers for _, numbers in covered))
        if len(covered) >= needed:
            return _Loan(outer, dict(covered[:needed]), tuple(name for name, _ in covered))
    return None


def _part_of(hold: _Hold, name: str, terms: _Terms) -> list[int] | None:
    """Returns the slots of one lock that a hold has for a request, or None if it has too little."""
    mode, take = terms.share(name)
    numbers = hold.numbers[name]
    if hold.modes[name] not in ("exclusive", mode):
        return None
    if hold.modes[name] == "exclusive" and not numbers:
        numbers = list(range(min(take, terms.slot_count(name))))
        if not numbers:  # the lock is not a pool
            return []
    if len(numbers) < take:
        return None
    return numbers[:take] if take else numbers
