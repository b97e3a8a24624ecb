"""The with statements of a Lock. Only this module looks at frames."""

from __future__ import annotations

import contextvars
import functools
import sys
import threading
import weakref
from typing import TYPE_CHECKING, Any, Callable, Generic, TypeVar

if TYPE_CHECKING:
    from types import FrameType

_BlockUse = TypeVar("_BlockUse")

_local = threading.local()  # greenlets share it if they were patched in after this import
_acts_for: contextvars.ContextVar[object] = contextvars.ContextVar("lockerd.acts_for", default=None)


def _caller() -> object:
    """Returns the running asyncio task, or else the thread. The thread of on_lost acts for the holder."""
    running_loop = getattr(sys.modules.get("asyncio"), "_get_running_loop", None)
    task = sys.modules["asyncio"].current_task() if running_loop and running_loop() else None
    return task or _acts_for.get() or threading.current_thread()


def _calling_frame() -> FrameType:
    frame = sys._getframe(1)
    return frame.f_back or frame  # a function that atexit calls has no caller


class _Block(Generic[_BlockUse]):
    """One execution of a with statement. It carries a use of the Lock, and never looks into that use."""

    def __init__(self, frame: FrameType, statement: object = None) -> None:
        self.frame: FrameType | None = frame  # None after the block
        self.caller = _caller()
        self.use: _BlockUse | None = None
        self.leaving = False
        # The callback is C code, which no signal interrupts. is_open does not call the reference, because
        # another thread would then keep the statement alive for a moment.
        self._over: list[object] = []
        self.statement = weakref.ref(statement, self._over.append) if statement else None

    def is_open(self) -> bool:
        return self.frame is not None and not self._over

    def leave(self) -> None:
        """Notes who ends the block. A generator may do that in another thread."""
        self.caller, self.leaving = _caller(), True

    def encloses_caller(self) -> bool:
        """Reports whether the running code is inside the block.

        The thread alone cannot tell: a generator may have yielded in the block, and go on in another thread.
        """
        frame: FrameType | None = sys._getframe()
        while frame and frame is not self.frame:
            frame = frame.f_back
        return frame is not None


class _Exit:
    """The __exit__ of one with statement. It tells the Lock which block ends."""

    def __init__(self, function: Callable[..., None], lock: object) -> None:
        self._function, self._lock = function, lock
        self.block: _Block[Any] | None = None

    def run(self, *args: object, **kwargs: object) -> None:
        if self.block:
            self.block.leave()
        self._function(self._lock, *args, **kwargs)


class _TrackedExit:
    """A descriptor for __exit__ that shows when a with statement is over, even if __exit__ never ran.

    A pending KeyboardInterrupt is raised on entry to __exit__, before any try statement can catch it.
    But a with statement looks up __exit__ just before it calls __enter__, and drops the result at its
    end. So each lookup returns a new object, and _Block keeps a weak reference to that object.
    """

    def __init__(self, function: Callable[..., None]) -> None:
        self._function = function

    def __get__(self, lock: object, kind: object = None) -> Callable[..., None]:
        if lock is None:
            return self._function
        end, frame = _Exit(self._function, lock), _calling_frame()
        bound = functools.partial(end.run)  # a traceback keeps end alive, but not this object
        _local.exit = (id(lock), id(frame), frame.f_lineno), weakref.ref(bound), weakref.ref(end)
        return bound

    @staticmethod
    def new_block(lock: object, frame: FrameType) -> _Block[Any]:
        """Returns the block that frame enters. Only a lookup in the same line belongs to a with statement."""
        place, bound, end = _local.__dict__.pop("exit", (None, None, None))
        if place != (id(lock), id(frame), frame.f_lineno) or not bound():
            return _Block(frame)
        block = end().block = _Block(frame, bound())
        return block
