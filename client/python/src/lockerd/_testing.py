"""The way in which the plugin pytest_lockerd takes over the calls of this process, and of its children."""

from __future__ import annotations

import contextlib
import functools
import os
import sys
import time
import weakref
from typing import Iterator, Mapping, NamedTuple

from ._config import _OPTION_SOURCE, _Cluster
from ._errors import Error
from ._host import _current_user
from ._idle import _idle
from ._request import _requests
from ._times import _SHORT_PATIENCE, _now, _until
from ._uses import _Use

_PLUGIN = "pytest_lockerd"
# A child may outlive the test that has started it, as the worker of a pool does. This variable has two words: the
# IPCLOCKER_HOST that the plugin has given to the child, and a file with the address of the present test's node.
_TEST_VARIABLE = "PYTEST_LOCKERD_NODE"
_NO_TEST_NODE = "pytest_lockerd refuses the call: this test has no running node; give it the fixture lockerd_node"
_BEFORE_TESTS = (
    "pytest_lockerd refuses the call: no node runs outside of the tests; import the application in a test that has"
    ' the fixture lockerd_node, or inside "with pytest_lockerd.start_node():"'
)


class _TestNode(NamedTuple):
    address: str  # empty if calls are refused
    pid: int  # the process of the tests
    uses: list[weakref.ref[_Use]]


_test_nodes: list[_TestNode] = []  # the last one counts
_plugin_has_run = [False]
_started_by_test = [_TEST_VARIABLE in os.environ]  # spares other programs a look at the environment for each call


@contextlib.contextmanager
def _use_test_node(address: str) -> Iterator[None]:
    """Sends all calls to a node, or refuses them if the address is empty. At the end, the node must still run."""
    node = _TestNode(address, os.getpid(), [])
    _test_nodes.append(node)
    _plugin_has_run[0] |= not address
    try:
        yield
    finally:
        _test_nodes.remove(node)
        _revoke_uses(node)
        _idle.close()  # the node would wait for these connections at its end


def _note_for_test(use: _Use) -> _Use:
    if _test_nodes:
        _test_nodes[-1].uses.append(weakref.ref(use))
    return use


def _revoke_uses(node: _TestNode) -> None:
    """Ends the holds and the waits that a test has left. They would keep their turns at a Lock that outlives the test."""
    uses = [use for ref in node.uses if (use := ref()) and use.pid == os.getpid()]
    for use in reversed(uses):  # the waiters come first, so that they get no turn
        use.revoke(Error(f"the test node has ended while acquire() waited for {use.call.name}"))
    requests = {use.request for use in uses}
    for _ in _until(lambda: requests.isdisjoint(_requests.copy()), _now() + _SHORT_PATIENCE):
        time.sleep(0.005)


def _unless_in_test(cluster: _Cluster) -> _Cluster:
    """Returns the test's node instead, if there is one. A Lock may be older than the test, or name its own servers."""
    address = _test_address(cluster)
    if address is None:
        if "_pytest" in sys.modules and _is_plugin_coming():
            raise Error(_BEFORE_TESTS)
        return cluster
    if not address:
        raise Error(_NO_TEST_NODE if "PYTEST_CURRENT_TEST" in os.environ else _BEFORE_TESTS)
    return _test_cluster(address)


def _for_worker(cluster: _Cluster) -> _Cluster:
    """Returns the cluster for a pickled Lock. Its own servers would count in a worker."""
    address = _test_address(cluster)
    return _test_cluster(address) if address else cluster


def _test_cluster(address: str) -> _Cluster:
    host, _, port = address.rpartition(":")
    return _Cluster([(host, int(port))], "the fixture lockerd_node", None, user=_current_user())


def _test_address(cluster: _Cluster) -> str | None:
    """Returns the address of the present test's node, "" if that test has none, and None outside of the plugin's tests."""
    if not _test_nodes:
        return _address_for_child() if _started_by_test[0] and cluster.source != _OPTION_SOURCE else None
    node = _test_nodes[-1]
    present = None if node.pid == os.getpid() else _address_for_child()
    return node.address if present is None else present


def _address_for_child() -> str | None:
    """Returns None if the child has got other servers, or if the file is out of its reach."""
    given, _, path = os.environ.get(_TEST_VARIABLE, "").partition(" ")
    if given != os.environ.get("IPCLOCKER_HOST"):
        return None
    try:
        with open(path, encoding="ascii") as file:
            return file.read(100)
    except OSError as e:
        if e.filename != path:  # it comes from a signal handler
            raise
        return None


def _join_test(variables: Mapping[str, str]) -> None:
    """Runs in a new worker of multiprocessing. A fork server has only the environment of its own start."""
    os.environ.update(variables)
    _started_by_test[0] = True


def _is_plugin_coming() -> bool:
    """Reports whether a conftest.py names the plugin. pytest loads it only after that file, and after all its imports."""
    if _plugin_has_run[0] or _started_by_test[0]:
        return False
    for name, module in sys.modules.copy().items():
        if name.endswith("conftest"):
            plugins = getattr(module, "pytest_plugins", None)
            if plugins is None:  # the assignment may follow the imports
                plugins = _assigned_plugins(getattr(module, "__file__", None) or "")
            if _PLUGIN in plugins:
                return True
    return False


@functools.lru_cache(maxsize=None)
def _assigned_plugins(path: str) -> list[object]:
    """Returns the constants in the unconditional assignments to pytest_plugins."""
    import ast  # pytest has imported it

    if not path.endswith(".py") or not os.path.isfile(path):
        return []
    with open(path, "rb") as file:
        statements = ast.parse(file.read()).body
    constants: list[object] = []
    for statement in statements:
        parts = list(ast.walk(statement)) if isinstance(statement, (ast.Assign, ast.AnnAssign)) else []
        if any(isinstance(part, ast.Name) and part.id == "pytest_plugins" for part in parts):
            constants += [part.value for part in parts if isinstance(part, ast.Constant)]
    return constants
