"""Programs that run under lockersh."""

import contextlib
import os
import random
import subprocess
import tempfile
from typing import Iterator
from unittest import mock

from support import PATIENCE, Case, private, tuned

from lockerd import Busy, Deadlock, Error, Lock, Lost, all_of, any_of


class UnderLockersh(Case):
    @contextlib.contextmanager
    def lockersh(self, *options: str) -> Iterator[subprocess.Popen]:
        """Gives this process the variables of a job. The job ends with its input."""
        command = ["lockersh", "--lock", self.name, *options, "--", "sh", "-c", 'echo "$LOCKER_FENCE $LOCKER_HOLDS"; exec cat']
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as job:
            fence, holds = job.stdout.readline().strip().split(" ", 1)
            self.fence = int(fence)
            with mock.patch.dict(os.environ, LOCKER_HOLDS=holds):
                yield job

    def test_reentrant_uses_the_hold_and_leaves_it(self) -> None:
        with self.lockersh():
            for options in ({}, {"shared": True}, {"lease": 2}, {"slots": 3}):
                lock = Lock(any_of(self.name + "b", self.name), reentrant=True, **options)
                with lock, lock:
                    self.assertEqual((lock.held, lock.fence, lock.granted), (True, self.fence, (self.name,)))
                    os.fstat(lock.fileno())
            with Lock(self.name + "b", reentrant=True):
                self.assertEqual(self.table(), ["hold", "hold"])
            self.assertEqual(self.table(), ["hold"])

    def test_waiting_for_the_hold_is_an_error(self) -> None:
        with self.lockersh("--shared"):
            self.assertRaisesRegex(Deadlock, "lockersh", Lock(self.name).acquire)
            self.assertRaises(Deadlock, Lock(self.name, reentrant=True).acquire)
            with Lock(all_of(self.name, self.name + "b"), shared=True, reentrant=True) as lock:
                self.assertGreater(lock.fence, self.fence)

    def test_wait_with_a_timeout_warns_and_goes_on(self) -> None:
        with self.lockersh() as job, mock.patch.object(private("_log"), "warning", lambda *_: job.stdin.close()):
            with Lock(self.name, PATIENCE) as lock:
                self.assertGreater(lock.fence, self.fence)

    def test_take_divides_the_slots(self) -> None:
        self.program("lockerd.Lock(name, slots=8).acquire(); input()")
        self.await_table("hold")
        with self.lockersh("--slots", "8", "--take", "2"):
            other = self.program("""
                with lockerd.Lock(name, take=1, reentrant=True) as lock:
                    print(*lock.slots, flush=True)
                    input()""")
            self.assertEqual(other.stdout.readline(), "1\n")
            self.assertRaises(Busy, Lock(self.name, 0, take=2, reentrant=True).acquire)
            with Lock(self.name, take={self.name: 1}, reentrant=True) as lock:
                self.assertEqual(lock.slots, (2,))
            other.communicate("\n", PATIENCE)

    @tuned(_LENDER_POLL=0.05)
    def test_hold_that_has_ended_covers_nothing(self) -> None:
        with self.lockersh() as job:
            with self.assertRaises(Lost), Lock(self.name, reentrant=True) as lock:
                job.stdin.close()
                self.assertTrue(lock.lost.wait(PATIENCE))
            with lock:
                self.assertGreater(lock.fence, self.fence)

    def test_continued_job_finds_its_current_hold(self) -> None:
        with self.lockersh(), tempfile.TemporaryDirectory() as folder:
            with open(f"{folder}/job.holds", "w") as file:
                file.write("9000007 " + os.environ["LOCKER_HOLDS"])
            first = f":{'ab' * 16}/12/exclusive/ann saved"
            with mock.patch.dict(os.environ, LOCKER_HOLDS="9000007" + first, LOCKERSH_FENCE_FILE=f"{folder}/job.fence"):
                with Lock(self.name, reentrant=True, timeout=PATIENCE) as lock:
                    self.assertEqual(lock.fence, self.fence)
                os.environ["LOCKER_HOLDS"] = "9000006" + first  # as in a daemon of an earlier job
                with self.assertRaises(Busy), Lock(self.name, reentrant=True, timeout=0):
                    pass

    def test_hold_of_a_job_with_checkpoints_is_not_divided(self) -> None:
        with self.lockersh("--slots", "2", "--take", "2"):
            saved = mock.patch.dict(os.environ, LOCKER_HOLDS=os.environ["LOCKER_HOLDS"] + " saved")
            with saved, self.assertRaisesRegex(Error, "cannot be divided"):
                Lock(self.name, reentrant=True, take=1).acquire()

    def test_damaged_input_is_skipped_or_refused(self) -> None:
        choose = random.Random(1)

        def damage(text: str) -> str:
            at = choose.randrange(len(text))
            return text[:at] + choose.choice(["", "null", "[]", *' \n/:-"0e,']) + text[at + choose.randint(0, 9) :]

        for _ in range(500):
            with mock.patch.dict(os.environ, LOCKER_HOLDS=damage(f"7:{'ab' * 16}/12/exclusive/ann common=5 saved")):
                for outer in private("_lockersh_holds")():
                    self.assertRegex(f"{outer.fence}:{outer.request}", r"\A[1-9]\d*:\w{32}\Z")
            with contextlib.suppress(OSError):
                private("_parse_hold")(
                    damage('{"locks":["a","b"],"owner":"o","fence":7,"mode":"slots","numbers":[1],"takes":[1,0]}')
                )
