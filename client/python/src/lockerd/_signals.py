"""The signal masks of this client's threads.

The kernel gives a signal to any thread that does not block it. A program that blocks a signal, to take it with
sigwait or to finish a critical step, would otherwise get it through one of our threads.
"""

from __future__ import annotations

import contextlib
import re
import signal

_HAS_MASKS = hasattr(signal, "pthread_sigmask")
# A thread causes these signals itself, and faulthandler must still see them.
_FAULTS = ("SIGABRT", "SIGBUS", "SIGFPE", "SIGILL", "SIGSEGV", "SIGSYS", "SIGTRAP")
_PROGRAMS_SIGNALS = signal.valid_signals() - {getattr(signal, name, None) for name in _FAULTS}


def _block_signals() -> None:
    if _HAS_MASKS:
        signal.pthread_sigmask(signal.SIG_BLOCK, _PROGRAMS_SIGNALS)


def _blocked_signals() -> set[int]:
    return set(signal.pthread_sigmask(signal.SIG_BLOCK, ())) if _HAS_MASKS else set()


def _block_like_program(blocked: set[int]) -> None:
    """Prepares a thread for the program's code, whose child processes would inherit our mask.

    The thread blocks these signals and, on Linux, those that the main thread blocks now.
    """
    main = 0
    with contextlib.suppress(OSError, IndexError), open("/proc/self/status", "rb") as status:
        main = int(re.findall(rb"\nSigBlk:\s*([0-9a-f]+)", status.read())[0], 16)
    if _HAS_MASKS:
        signal.pthread_sigmask(signal.SIG_SETMASK, blocked | {n for n in _PROGRAMS_SIGNALS if main >> (n - 1) & 1})
