"""The way in which the plugin pytest_lockerd takes over the calls of this process."""

from __future__ import annotations

import contextlib
from typing import Iterator

from ._config import _test_nodes
from ._idle import _idle


@contextlib.contextmanager
def _use_test_node(address: str) -> Iterator[None]:
    """Sends all calls to a node, or refuses them if the address is empty."""
    _test_nodes.append(address)
    try:
        yield
    finally:
        _test_nodes.remove(address)
        _idle.close()  # the node would wait for these connections at its end
