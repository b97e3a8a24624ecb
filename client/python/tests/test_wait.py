"""Tests of wait() on this host. systest/barrier_test.go has other hosts."""

import os

from support import PATIENCE, Case

import lockerd


class Wait(Case):
    def test_waits_for_all_or_any(self) -> None:
        first, second = self.program("input()"), self.program("input()")
        names = [f"{first.pid}\r\n", f"localhost:{second.pid}"]
        second.kill()
        self.assertEqual(lockerd.wait(names, any=True, timeout=PATIENCE), (names[1:], names[:1]))
        with self.assertRaises(TimeoutError) as caught:
            lockerd.wait(names, timeout=0.1)
        self.assertEqual(caught.exception.waited.remaining, names[:1])
        first.kill()
        self.assertEqual(lockerd.wait(names, timeout=PATIENCE).remaining, [])

    def test_host_without_a_node_keeps_the_barrier_shut(self) -> None:
        with self.assertRaisesRegex(TimeoutError, "1000 processes remain"):
            lockerd.wait((f"nowhere.invalid:{pid + 1}" for pid in range(1000)), timeout=1)

    def test_absent_bare_pid_after_a_remote_one_is_refused(self) -> None:
        remote, live, dead = "w1.invalid:7", os.getpid(), 2000000000
        with self.assertRaisesRegex(ValueError, f"w1.invalid:{dead} or localhost:{dead}"):
            lockerd.wait(f"{remote} {live} {dead} {dead + 1}".split(), any=True)
        for text in (f"{dead} {remote} {live}", f"{remote} localhost:{dead}", f"{remote} localhost:{live} {dead}"):
            self.assertTrue(lockerd.wait(text.split(), any=True).ended)

    def test_bad_names_are_refused(self) -> None:
        for name in ("", ":7", "w1:", "w1:0", "w1:2147483648", "w1:7\nLOCK"):
            with self.assertRaises(ValueError):
                lockerd.wait([name])
