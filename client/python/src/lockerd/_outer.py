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
    """Reads LOCKER_HOLDS. For a job that has continued from a checkpoint, a file replaces the holds up to its first one."""
    holds = _parse_outers(os.environ.get("LOCKER_HOLDS", ""))
    fence_path = os.environ.get("LOCKERSH_FENCE_FILE")
    if not fence_path:
        return holds
    try:
        with open(os.path.splitext(fence_path)[0] + ".holds", "rb") as file:
            first, _, now = os.fsdecode(file.read(64 << 10)).partition(" ")
    except OSError:  # the job has not continued
        return holds
    for i, hold in enumerate(holds):
        if hold.saved and str(hold.fence) == first:
            return (_parse_outers(now) + holds[i + 1 :])[-_MAX_INSIDE:]
    return holds


def _parse_outers(value: str) -> list[_Outer]:
    """Reads a list of holds, which has the innermost last. A later lockersh may add other words."""
    holds: list[_Outer] = []
    for word in filter(None, value.split(" ")):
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
