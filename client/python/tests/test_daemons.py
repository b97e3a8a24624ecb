"""A daemon closes all descriptors, changes its user, and blocks signals, at any time."""

import os
import sys
import unittest

from support import PATIENCE, Case


class Daemons(Case):
    """These tests also run on a host without a node, where the program has ties."""

    def test_files_with_the_numbers_of_closed_descriptors_are_left_alone(self) -> None:
        for before, after in (
            ("lock.release()", "time.sleep(0.3)"),
            ("lock.release()", "lock.acquire(); lock.release()"),
            ("pass", "lock.release()"),
            ("lock.fileno(); time.sleep(0.1)", "time.sleep(0.3); assert lock.fileno() not in numbers; lock.release()"),
            ("lock.fileno()", "os.fork() or (check(), os._exit(0)); assert os.wait()[1] == 0; lock.release()"),
        ):
            with self.subTest(before=before, after=after):
                program = self.program(f"""
                    import gc, socket, support, time
                    def check():
                        gc.collect()
                        assert not any(map(os.get_inheritable, numbers))
                        assert [end.recv(99, socket.MSG_PEEK | socket.MSG_DONTWAIT) for end in ends] == [b"own"] * 120
                    with support.tuned(_TICK=0.1):
                        lock = lockerd.Lock(name)
                        lock.acquire()
                        {before}
                        os.closerange(3, 1024)
                        ends = [end for _ in range(60) for end in socket.socketpair()]
                        numbers = [end.fileno() for end in ends if end.send(b"own")]
                        {after}
                    check()
                    print(lockerd.holders(name))""")
                self.assertEqual(program.communicate(timeout=PATIENCE)[0], "[]\n")

    def test_exit_of_a_forked_daemon_closes_none_of_its_files(self) -> None:
        program = self.program("""
            import atexit, gc, support
            with lockerd.Lock(name):
                if not os.fork():
                    os.closerange(3, 1024)
                    numbers = [os.dup(1) for _ in range(120)]
                    atexit._run_exitfuncs()
                    for request in support.private("_inherited"):
                        vars(request).clear()  # as the interpreter does at its end
                    gc.collect()
                    print(len([os.fstat(number) for number in numbers]), flush=True)
                    os._exit(0)
                os.wait()""")
        self.assertEqual(program.communicate(timeout=PATIENCE)[0], "120\n")

    def test_signal_that_is_blocked_later_waits_for_the_program(self) -> None:
        for then in ("pass", "lock.release()"):
            program = self.program(f"""
                import signal
                lock = lockerd.Lock(name)
                lock.acquire()
                {then}
                print(signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM]))
                os.kill(os.getpid(), signal.SIGTERM)
                print(int(signal.sigwait([signal.SIGTERM])))
                lock.release()""")
            self.assertEqual(program.communicate(timeout=PATIENCE)[0], "set()\n15\n")

    @unittest.skipUnless(sys.platform == "linux", "only Linux shows the mask of another thread")
    def test_on_lost_blocks_only_what_the_program_blocks(self) -> None:
        program = self.program("""
            import signal
            mask = lambda cause: print(*map(int, signal.pthread_sigmask(signal.SIG_BLOCK, [])), flush=True)
            lockerd.Lock(name, on_lost=mask, notice=0).acquire()
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
            print(flush=True)
            input()""")
        program.stdout.readline()
        self.break_lock()
        self.assertEqual(program.stdout.readline(), "1\n")

    @unittest.skipUnless(os.environ.get("IPCLOCKER_TLS_KEY") and os.geteuid() == 0, "it needs TLS and root")
    def test_certificate_of_the_former_user_serves_only_its_holds(self) -> None:
        os.chmod(os.environ["IPCLOCKER_TLS_KEY"], 0o600)
        program = self.program("""
            import pwd
            held, used = lockerd.Lock(name), lockerd.Lock(name + "b")
            held.acquire()
            used(os.getpid)()
            os.setuid(4711)
            for call in (used.acquire, lambda: lockerd.Lock(name), lambda: lockerd.holders(name)):
                try:
                    call()
                except lockerd.Error as e:
                    print("cannot load the certificate" in str(e))
            os.closerange(3, 1024)
            held.release()
            print("released")""")
        self.assertEqual(program.communicate(timeout=PATIENCE)[0], "True\nTrue\nTrue\nreleased\n")
