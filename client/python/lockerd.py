"""A client of lockerd for Python 3.8 and newer. It needs only the standard library.

    with lockerd.Lock("nightly") as lock:
        write_report(lock.fence)

A lock is exclusive, has no time limit, and ends with the process that took it. The servers
come from IPCLOCKER_HOST and IPCLOCKER_PORT. See docs/clients.md.
"""

import contextlib
import itertools
import math
import os
import random
import re
import socket
import threading
import time

__all__ = ["Lock", "Error", "Busy", "Lost", "Unavailable"]

# Times in seconds.
_CONNECT_TIME = 5  # timeout for connecting
_ANSWER_TIME = 10  # timeout for an answer
_PING_INTERVAL = 3  # time between two pings while the lock is held
_PATIENCE = 30  # how long to retry without a usable server; the cluster keeps a waiter's place this long
_SHORT_PATIENCE = 5  # the same with timeout=0, and for withdrawing a request; enough for an election

_MAX_LINE = 1 << 16
# A retry cannot help after these errors. After all others, another server or a later request may succeed.
_FINAL_ERRORS = ("refused", "bad_request", "no_user", "too_long")


class Error(Exception):
    """A request has failed. The other exceptions of this module derive from this one."""


class Busy(Error):
    """The lock was not granted within the timeout."""


class Lost(Error):
    """The hold ended before release() was called."""


class Unavailable(Error):
    """No server could carry out the request."""


class Lock:
    """One lock of a lockerd cluster. Threads that compete for a lock each need their own Lock.

    timeout: the longest wait in seconds. None waits for ever, and 0 does not wait.
    on_lost: a function that a background thread calls with the cause when the hold is lost.
    user: the owner that others see. The default is HOST_PID_USER.

    While the lock is held, the attribute fence is the fence of the grant. The attribute lost
    is a threading.Event that is set when the hold is lost. Each grant has a new Event.
    """

    def __init__(self, name, timeout=None, on_lost=None, user=None):
        for variable in ("KEY_FILE", "TLS_CERT", "TLS_KEY", "TLS_CA"):
            if os.environ.get("IPCLOCKER_" + variable):
                raise Error(f"IPCLOCKER_{variable} is set, but this client has no TLS; use lockersh")
        if timeout is not None and not timeout >= 0:
            raise ValueError(f"the timeout must be None or at least 0, not {timeout!r}")
        self.name = _word("lock name", name)
        self.fence = None
        self.lost = threading.Event()
        self._timeout, self._on_lost, self._user = timeout, on_lost, user
        self._servers = _servers()
        self._hold = None

    def __enter__(self):
        self.acquire()
        return self

    def __exit__(self, kind, value, traceback):
        try:
            self.release()
        except Error:
            if kind is None:  # do not hide an exception from the body of the with statement
                raise

    @property
    def held(self):
        """Whether this process got the lock, has not released it, and has seen no loss."""
        hold = self._hold
        return bool(hold) and hold.pid == os.getpid() and not (hold.released.is_set() or hold.lost.is_set())

    def acquire(self):
        """Takes the lock, and returns the fence. Raises Busy, Unavailable or Error."""
        if self.held:
            raise Error(f"this Lock already holds {self.name}; release it first")
        with contextlib.suppress(Lost):
            self.release()  # an earlier release may have failed
        host, pid, request = _hostname(), os.getpid(), os.urandom(16).hex()
        user = _word("user", self._user or f"{host}_{pid}_{os.environ.get('USER', '')}")
        settings = f"proto 2\nuser {user}\nlocks {self.name}\n"
        block = self._timeout != 0
        terms = f"block {block:d}\ntimeout 0\nautounlock 1\npid {pid}\nhostname {host}\n{_process()}"
        turn = 0

        def lock_request():
            nonlocal turn
            turn += 1
            return f"{settings}{terms}request {request} {turn}\nLOCK\n"

        deadline = time.monotonic() + (self._timeout or math.inf)
        conn = hold = None
        try:
            conn, status = self._ask(lock_request, _PATIENCE if block else _SHORT_PATIENCE, deadline)
            if "error" in status:
                raise Error(f"the server refuses the lock {self.name}: {status['error']}")
            if status["locked"] != "1":
                turn = 0  # skips the withdrawal below: the server has not queued the request
                raise Busy(f"{self.name} is held by {status.get('owner') or 'another owner'}")
            fence = status.get("fence", "")
            if not re.fullmatch("[1-9][0-9]*", fence) or status.get("lockname") != self.name:
                raise Error(f"the server sent no fence for {self.name}; is it a server of IPC::Locker?")
            hold = _Hold(conn, settings, fence)
            self._hold, self.fence, self.lost = hold, int(fence), hold.lost
            threading.Thread(target=self._monitor, args=(hold,), name="lockerd", daemon=True).start()
            return self.fence
        except BaseException:  # KeyboardInterrupt too
            self.fence = self._hold = None
            if hold:
                hold.released.set()
            if conn:
                conn.close()
            if turn:
                # A server may have queued or granted the request. This UNLOCK undoes both.
                with contextlib.suppress(Unavailable):
                    self._ask(lambda: f"{settings}request {request}\nUNLOCK\n", _SHORT_PATIENCE)[0].close()
            raise

    def release(self):
        """Releases the lock, if this process took it. Raises Lost if the hold had ended before.

        After Unavailable the hold may still exist: call release() again, or end the process.
        """
        hold = self._hold
        if not hold or hold.pid != os.getpid():
            return
        hold.released.set()
        hold.conn.interrupt()
        if not hold.lost.is_set():
            conn, status = self._ask(lambda: hold.request("UNLOCK"), _PATIENCE)
            conn.close()
            if _error(status) in _FINAL_ERRORS:
                raise Error(f"the server refuses to release {self.name}: {status['error']}")
            hold.cause = status.get("lost", "0 unknown").partition(" ")[2]
            # The cause "owner" means that an earlier copy of this UNLOCK has ended the hold.
            if "error" in status and hold.cause != "owner":
                hold.lost.set()
        self.fence = self._hold = None
        if hold.lost.is_set():
            raise Lost(f"the lock {self.name} was lost before its release: {hold.cause}")

    def _monitor(self, hold):
        """Stays connected to the cluster until the hold ends, and reports a loss."""
        cause, attached = None, True
        while not cause and not hold.released.is_set():
            try:
                if not attached:
                    hold.conn, status = self._ask(lambda: hold.request("RENEW"), 0)
                    if _error(status) in _FINAL_ERRORS:
                        self._move_back(hold.conn.server)
                        raise Unavailable(status["error"])  # a refusal says nothing about the hold
                    if status["locked"] != "1" or status.get("fence") != hold.fence:
                        cause = "unknown"
                cause = cause or hold.conn.await_loss(hold.fence, hold.released)
            except OSError:
                if not hold.released.wait(random.uniform(0.01, 0.05)):
                    self._move_back(hold.conn.server)
            except Unavailable:
                hold.released.wait(random.uniform(0.2, 1))
            hold.conn.close()
            attached = False
        hold.conn.close()
        if not hold.released.is_set():
            hold.cause = cause
            hold.lost.set()
            if self._on_lost:
                self._on_lost(cause)

    def _ask(self, request, patience, deadline=math.inf):
        """Sends request() to one server after another. Returns a connection and its status block.

        It gives up if all servers have failed for patience seconds, or at the deadline.
        """
        give_up = time.monotonic() + patience
        for attempt in itertools.count():
            for server in self._servers:
                conn = None
                try:
                    conn = _Connection(server, min(deadline, time.monotonic() + _CONNECT_TIME))
                    text = request()
                    conn.send(text)
                    status = conn.status(deadline)
                    ended = _error(status) == "lost" and not text.endswith("\nLOCK\n")
                    if "error" not in status or ended or _error(status) in _FINAL_ERRORS:
                        answered, conn = conn, None
                        return answered, status
                    problem = status["error"]
                except OSError as e:
                    problem = e
                finally:
                    if conn:
                        conn.close()
                queued = conn and conn.waits_for is not None and isinstance(problem, socket.timeout)
                problem = "{}: {}".format(server if isinstance(server, str) else "%s:%d" % server, problem)
                if conn and conn.waits_for is not None:
                    give_up = time.monotonic() + patience
                if time.monotonic() >= deadline:
                    why = f"it is held by {conn.waits_for}" if conn and conn.waits_for else problem
                    raise (Busy if queued else Unavailable)(f"{self.name} was not granted within {self._timeout} s: {why}")
                self._move_back(server)
            if time.monotonic() >= give_up:
                raise Unavailable(f"no lock server is available; check IPCLOCKER_HOST. The last was {problem}")
            pause = random.uniform(0.5, 1) * min(1, 0.02 * 2 ** min(attempt, 6))
            time.sleep(max(0, min(pause, deadline - time.monotonic())))
            if time.monotonic() >= deadline:
                raise Unavailable(f"{self.name} was not granted within {self._timeout} s: {problem}")

    def _move_back(self, server):
        self._servers = [s for s in self._servers if s != server] + [server]


class _Hold:
    """One grant. Its monitor is a thread that runs Lock._monitor."""

    def __init__(self, conn, settings, fence):
        self.conn, self.settings, self.fence = conn, settings, fence
        self.pid = os.getpid()
        self.released, self.lost = threading.Event(), threading.Event()
        self.cause = None  # why the hold was lost

    def request(self, verb):
        return f"{self.settings}fence {self.fence}\n{verb}\n"


class _Connection:
    """A connection to one server. Every failure of its methods is an OSError."""

    def __init__(self, server, deadline):
        self.server = server
        self.waits_for = None  # the holder, once this server has queued our request
        self._input = b""
        self._closing = threading.Lock()
        if isinstance(server, str):
            self._socket = socket.socket(socket.AF_UNIX)
        else:
            self._socket = socket.create_connection(server, _left(deadline))
        try:
            if isinstance(server, str):
                self._socket.settimeout(_left(deadline))
                self._socket.connect(server)
                return
            # The server answers no pings while our LOCK is queued, so use TCP keepalive.
            # It detects a dead host in 9 s.
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option, value in (("TCP_KEEPIDLE", 3), ("TCP_KEEPINTVL", 1), ("TCP_KEEPCNT", 6)):
                if hasattr(socket, option):
                    self._socket.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
        except BaseException:
            self.close()
            raise

    def close(self):
        with self._closing:
            self._socket.close()

    def interrupt(self):
        """Unblocks another thread that is reading from this connection."""
        with self._closing, contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def send(self, text):
        self._socket.settimeout(_ANSWER_TIME)
        self._socket.sendall(_encode(text + "\n"), getattr(socket, "MSG_NOSIGNAL", 0))

    def line(self, deadline):
        """Returns the first word of the next line, and the rest of the line."""
        while b"\n" not in self._input:
            if len(self._input) > _MAX_LINE:
                raise OSError("the server sent a line that is too long")
            self._socket.settimeout(_left(deadline))
            data = self._socket.recv(4096)
            if not data:
                raise OSError("the server closed the connection")
            self._input += data
        line, _, self._input = self._input.partition(b"\n")
        word, _, rest = line.decode("utf-8", "surrogateescape").partition(" ")
        if word == "moved":
            raise OSError("the server is stopping")
        return word, rest

    def status(self, deadline):
        """Reads a status block. Returns a dict from the first word of each line to the rest."""
        status = {}
        until = min(deadline, time.monotonic() + _ANSWER_TIME)
        while True:
            word, rest = self.line(until)
            if word == "print_waiting":
                self.waits_for, until = rest, deadline
            elif word in ("owner", "locked", "lockname", "fence", "error", "lost"):
                status[word] = rest
            elif not word and "locked" in status:
                return status

    def await_loss(self, fence, released):
        """Returns the cause of the hold's end, or None after the release."""
        pinged = False
        while not released.is_set():
            try:
                word, rest = self.line(time.monotonic() + (_ANSWER_TIME if pinged else _PING_INTERVAL))
            except socket.timeout:
                if pinged:
                    raise
                self.send("PING\n")
                pinged = True
                continue
            pinged = False
            words = rest.split()
            if word == "lost" and words[:1] == [fence]:
                return words[1] if len(words) > 1 else "unknown"
        return None


def _left(deadline):
    """Converts a deadline to a socket timeout. Raises socket.timeout if the deadline has passed."""
    left = deadline - time.monotonic()
    if left <= 0:
        raise socket.timeout("timed out")
    return left if left < 1e9 else None


def _error(status):
    return status.get("error", "").partition(" ")[0]


def _encode(text):
    return text.encode("utf-8", "surrogateescape")


def _word(what, text):
    """Returns text if it is one word of the protocol. A blank or a newline would split it."""
    if not 1 <= len(_encode(text)) <= 1024 or re.search("[\x00-\x20\x7f]", text):
        raise ValueError(f"a {what} needs 1 to 1024 bytes without blanks or control characters: {text[:80]!r}")
    return text


def _servers():
    """Returns the servers that the environment names: (host, port) for TCP, or the path of a socket."""
    hosts = os.environ.get("IPCLOCKER_HOST", "").strip() or "localhost"
    port = re.sub("^tcp://.*:", "", os.environ.get("IPCLOCKER_PORT", "").strip())  # from Kubernetes
    if port.startswith("/"):
        return [port]
    servers = []
    for part in [hosts] if "/" in hosts else hosts.replace(",", " ").split():
        with contextlib.suppress(OSError):
            socket.inet_pton(socket.AF_INET6, part)
            part = f"[{part}]"
        for host, own_port in re.findall(r"(\[[^]]*\]|[^:]+)(?::([0-9]+)(?![^:]))?", part):
            if host.startswith("/") and not own_port:
                servers.append(host)
            elif re.fullmatch(r"\[[\w:.%]+\]|([\w-]{1,63}\.)*[\w-]{1,63}\.?", host, re.ASCII) and not host.isdigit():
                servers.append((host.strip("[]"), _port(own_port or port)))
            else:
                raise ValueError(f"IPCLOCKER_HOST has {host!r}, which is not a host")
    if not servers:
        raise ValueError("IPCLOCKER_HOST names no host")
    return servers


def _port(text):
    if re.fullmatch("[0-9]+", text) and 1 <= int(text) <= 65535:
        return int(text)
    with contextlib.suppress(OSError):
        return socket.getservbyname(text or "lockerd", "tcp")
    if text:
        raise ValueError(f"port {text!r} is neither a number from 1 to 65535 nor a service of /etc/services")
    return 1751


def _read(path):
    try:
        with open(path, encoding="utf-8", errors="replace") as f:
            return f.read()
    except OSError:
        return ""


def _hostname():
    """Returns the name that the other clients give this host. It does not ask DNS."""
    host = socket.gethostname().strip(".") or "localhost"
    if "." in host:
        return host
    domains = re.findall(r"(?m)^[ \t]*(?:domain|search)[ \t]+(\S+)", _read("/etc/resolv.conf"))
    domain = domains[-1].strip(".") if domains else ""
    if domain:
        return f"{host}.{domain}" if "." in domain else host
    for line in _read("/etc/hosts").splitlines():
        names = line.partition("#")[0].split()[1:]
        for name in names:
            if host in names and name.startswith(host + "."):
                return name
    return host


def _process():
    """Returns the request lines that distinguish this process from a later one with its pid, or "" without /proc."""
    try:
        start = _read("/proc/self/stat").rpartition(")")[2].split()[19]
        boot = _read("/proc/sys/kernel/random/boot_id").split()[0]
        return f"start {start}\nboot {boot}/{os.stat('/proc/self/ns/pid').st_ino}\n"
    except (OSError, IndexError):
        return ""
