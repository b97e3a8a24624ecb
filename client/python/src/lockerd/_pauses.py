"""Says who has stopped the grants of a lock, and why. The words are those of lockersh."""

from __future__ import annotations

import contextlib
import json
import math
from typing import Any, Callable, Sequence

from ._connection import _FINAL_ERRORS, _printable
from ._errors import Error
from ._search import _Search, _Servers
from ._times import _TICK, _now

_STOP_OWNERS = ("(paused)", "(drained)", "(settling)")  # the protocol's owners of a lock that is held back


def _explain_stop(owner: str, names: Sequence[str], user_line: str, servers: _Servers, check: Callable[[], None]) -> str:
    """Returns an addition to the text of Busy. For an ordinary owner, it is empty, and no server is asked."""
    if owner not in _STOP_OWNERS:
        return ""
    deadline = _now() + _TICK

    def describe(name: str) -> str:
        search = _Search(servers, lambda conn: f"{user_line}\nlocks {name}\n{conn.ask_why()}", check, _FINAL_ERRORS)
        conn, reply = search.run(math.inf, deadline)
        conn.close()
        return _describe_stop(json.loads(reply.text))

    with contextlib.suppress(Error, AttributeError, LookupError, RecursionError, TypeError, ValueError):
        for name in names:
            if text := describe(name):
                return f"; {_printable(text)}: see lockctl pauses"
    return "; see lockctl pauses"


def _describe_stop(why: Any) -> str:
    """A drained host in the answer to WHY may be that of another waiter."""
    for stop in [*(why.get("paused", {}).get("pauses") or ()), *why.get("slot_stops", ())]:
        if stop["scope"] != "host":
            what = f'the {stop["scope"]} "{stop["name"]}"' if stop["name"] else "all locks"
            deed = f'slot {stop["slots"]} of "{stop["name"]}"' if stop.get("slots") else f"the grants for {what}"
            reason = f" ({stop['reason']})" if stop.get("reason") else ""
            return f"{stop['by']} has stopped {deed}{reason}"
    return ""
