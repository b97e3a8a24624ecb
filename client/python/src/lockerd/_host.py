"""Facts about this host, its processes and the user."""

from __future__ import annotations

import functools
import hashlib
import os
import re
import socket
import sys

from ._errors import Error
from ._threads import _NAME_TIME, _delaying_forks
from ._times import _lookup_period

_HOST_NAMESPACE = 4026531836  # the kernel's PROC_PID_INIT_INO
_TICK_NS = 10**7  # the unit of start times in /proc
_BLANK = re.compile("[\x00-\x20\x7f]")  # it would split a word of the protocol


def _account() -> tuple[str, str]:
    """Returns the name and the home directory of this user in passwd(5)."""
    try:
        with _delaying_forks():
            import pwd
        with _delaying_forks(_NAME_TIME):
            entry = pwd.getpwuid(os.geteuid())
    except ImportError:
        return "", ""
    except KeyError:
        return str(os.geteuid()), ""
    return entry.pw_name, entry.pw_dir


def _environment_key(names: tuple[bytes, ...]) -> object:
    """Returns a key that changes with these variables. os.environ.get costs two exceptions for each missing one."""
    data = getattr(os.environ, "_data", None) if os.name == "posix" else None
    return tuple(map(data.get, names) if isinstance(data, dict) else map(os.environ.get, map(bytes.decode, names)))


def _current_user() -> object:
    """Returns a key for all that decides which files this process may read, and for whom the servers take it."""
    ids = (os.geteuid(), os.getegid(), *os.getgroups()) if os.name == "posix" else ()
    return ids, _environment_key((b"USER", b"LOGNAME"))


def _login_name() -> str:
    return os.environ.get("USER", "").strip() or os.environ.get("LOGNAME", "").strip() or _account_name()


def _account_name() -> str:
    return _name_of(os.geteuid() if os.name == "posix" else 0, _lookup_period())


@functools.lru_cache(maxsize=1)
def _name_of(uid: int, period: int) -> str:
    return _account()[0]


@functools.lru_cache(maxsize=1)
def _listed_name(uid: int) -> str:
    """Returns the name of this user in passwd(5) as one word, or "" if there is none."""
    name = _account()[0]
    return _BLANK.sub("_", name) if name != str(uid) else ""


def _describe_job(reports: bool, monitored: bool = False) -> str:
    """Returns the settings of a LOCK that name the user, and that tell the cluster how to judge a run."""
    listed = _listed_name(os.geteuid()) if hasattr(os, "geteuid") else ""
    text = f"login {listed or _user_name()}\n"
    if not reports:
        return text
    return f"{text}reports 1\nattended {not monitored and os.isatty(2):d}\n{_describe_command(_words())}"


@functools.lru_cache(maxsize=1)
def _describe_command(argv: tuple[str, ...]) -> str:
    words = list(map(os.fsencode, argv))
    digest = hashlib.sha256(b"\0".join(words)).hexdigest()[:16]
    script = re.sub("[^!-~]", "?", os.path.basename(words[0]).decode("latin-1"))[:100]
    return f"digest {digest}\ncommand python {script}\n"


def _words() -> tuple[str, ...]:
    return tuple(getattr(sys, "argv", None) or [""])


def _describe_call(locks: tuple[str, ...], host: str, age: float) -> str:
    """Returns the setting by which the cluster knows a repetition of this call, which began age seconds ago."""
    try:
        directory = os.getcwd()
    except OSError:  # it has been removed
        directory = ""
    return f"call {_call_digest(locks, host, directory, _words())} {max(int(age * 1000), 0)}\n"


@functools.lru_cache(maxsize=64)
def _call_digest(locks: tuple[str, ...], host: str, directory: str, argv: tuple[str, ...]) -> str:
    # With -c, only the interpreter's own words tell two programs apart.
    words = list(map(os.fsencode, argv))
    code = getattr(sys, "orig_argv", [])[1:] if words[0] == b"-c" else []
    facts = ascii([sorted(locks), host, directory, words, code])
    return hashlib.sha256(facts.encode()).hexdigest()[:16]


def _user_name() -> str:
    """Returns _login_name as one word of the protocol."""
    return _BLANK.sub("_", _login_name())


def _expand_home(path: str) -> str:
    """Uses HOME, unless it belongs to another user, as under sudo -E, or is "/", as in some system crontabs."""

    def owns(home: str) -> bool:
        return hasattr(os, "geteuid") and os.path.isabs(home) and os.path.isdir(home) and os.stat(home).st_uid == os.geteuid()

    if not path.startswith("~/"):
        return path
    home = os.environ.get("HOME", "")
    if (home == "/" or not owns(home)) and owns(listed := _account()[1]):
        home = listed
    return os.path.join(home, path[2:]) if os.path.isabs(home) else path


def _read(path: str) -> str:
    try:
        with open(path, encoding="utf-8", errors="replace") as f:
            return f.read()
    except OSError:
        return ""


def _hostname() -> str:
    """Returns the name that the other clients give this host. It does not ask DNS."""
    return _full_name(socket.gethostname())


def _full_name(kernel_name: str) -> str:
    host = kernel_name.strip(".") or "localhost"
    return host if "." in host else _with_domain(host, _lookup_period())


@functools.lru_cache(maxsize=1)
def _with_domain(host: str, period: int) -> str:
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


def _process() -> str:
    """Returns the request lines that distinguish this process from a later one with its pid, or "" without /proc."""
    try:
        entry = os.stat("/proc/self")
        return _describe_process(os.getpid(), entry.st_ino, entry.st_ctime_ns)
    except (OSError, ValueError, IndexError):
        return ""


@functools.lru_cache(maxsize=1)
def _describe_process(pid: int, inode: int, created: int) -> str:
    """A process that continues from a checkpoint keeps its pid and this cache, but has a new directory in /proc."""
    since_boot = _unshift(int(_read("/proc/self/stat").rpartition(")")[2].split()[19]))
    boot, namespace = _boot()
    if not boot:
        raise ValueError("no boot id")  # an exception is not cached
    return f"start {since_boot}\nboot {boot}/{namespace}\n"


def _boot() -> tuple[str, int]:
    """Returns the kernel's boot id and our pid namespace, or ("", 0)."""
    try:
        # The link reads like "pid:[4026531836]". With stat, older versions of gVisor give a new number each time.
        namespace = int(os.readlink("/proc/self/ns/pid").partition("[")[2].rstrip("]"))
        return _read("/proc/sys/kernel/random/boot_id").split()[0], namespace
    except (OSError, IndexError, ValueError):
        return "", 0


def _in_container() -> bool:
    return _boot()[1] not in (0, _HOST_NAMESPACE)


def _is_born_here(birth: str) -> bool:
    """Reports whether a birth is that of a process in our pid namespace: see internal/rules/birth."""
    boot, namespace = _boot()
    own, host = (hashlib.sha256(f"{boot}/{n}".encode()).hexdigest()[:16] for n in (namespace, _HOST_NAMESPACE))
    return birth.partition(".")[2] in (own, f"{host}.{namespace}")


def _unshift(start: int) -> int:
    """Returns a start time as process 1 would read it. The kernel adds the offset of the reader's time namespace."""
    offsets = [re.search(r"(?m)^(?:boottime|7) +(-?\d+) +(\d+)", _read(f"/proc/{pid}/timens_offsets")) for pid in ("self", "1")]
    nanoseconds = [int(match[1]) * 10**9 + int(match[2]) for match in offsets if match]
    shift = nanoseconds[0] - nanoseconds[1] if len(nanoseconds) == 2 else 0
    return (start * _TICK_NS - shift + _TICK_NS // 2) % (1 << 64) // _TICK_NS


def _stat(pid: int) -> list[str]:
    """Returns the fields of proc_pid_stat(5) from the third on, or nothing if /proc does not show the process."""
    if _read("/proc/self/stat").partition(" ")[0] != str(os.getpid()):  # it may be that of another pid namespace
        return []
    return _read(f"/proc/{pid}/stat").rpartition(")")[2].split()


def _start_time(pid: int) -> str:
    return "".join(_stat(pid)[19:20])


def _has_ended(pid: int, start: str) -> bool:
    """Reports whether a process of this host has certainly ended."""
    fields = _stat(pid)
    if len(fields) > 19:
        state, threads, started = fields[0], fields[17], fields[19]
        return (state in "ZX" and int(threads) <= 1) or start not in ("", started)
    if os.name != "posix":  # there, os.kill would end the process
        raise Error("wait() cannot watch the processes of this host on this system")
    try:
        os.kill(pid, 0)
    except (ProcessLookupError, PermissionError) as e:
        return isinstance(e, ProcessLookupError)
    return False
