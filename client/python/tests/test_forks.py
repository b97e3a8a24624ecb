"""A child must not inherit a lock that one of the client's threads has taken inside OpenSSL."""

import sys
import unittest

from support import Case


class Forks(Case):
    def test_fork_waits_for_a_thread_inside_openssl(self) -> None:
        program = self.program("""
            import support, threading, time
            inside, steps = threading.Event(), []
            def shake_hands():
                with support.private("_delaying_forks")():
                    inside.set()
                    time.sleep(0.2)
                    steps.append("left")
            with support.tuned(_END_TIME=support.PATIENCE):
                support.in_thread(shake_hands)
                inside.wait()
                if not os.fork():
                    print(steps, flush=True)
                    os._exit(0)""")
        self.assertEqual(program.stdout.readline(), "['left']\n")

    @unittest.skipUnless(sys.platform == "linux", "only Linux shows the end of a thread")
    def test_fork_waits_until_an_ending_thread_is_gone(self) -> None:
        # The destructor of a thread's key sleeps where OpenSSL's destructor takes its lock.
        program = self.program("""
            import ctypes, support, threading
            libc, key, threads = ctypes.CDLL(None), ctypes.c_uint(), []
            libc.pthread_key_create(ctypes.byref(key), libc.usleep)
            def work():
                libc.pthread_setspecific(key, ctypes.c_void_p(300_000))
                threads.append(threading.get_native_id())
            with support.tuned(_END_TIME=support.PATIENCE):
                support.private("_start_thread")(work)
                support.wait_for(lambda: support.private("_ending"))
                os.fork() or os._exit(0)
            print(os.path.exists(f"/proc/self/task/{threads[0]}"), flush=True)""")
        self.assertEqual(program.stdout.readline(), "False\n")

    @unittest.skipUnless(sys.platform == "linux", "only Linux shows the end of a thread")
    def test_no_thread_outlasts_a_lock_in_the_master_of_uwsgi(self) -> None:
        # On a busy host, a thread may get no processor for a while after its last report.
        use, make = "with lockerd.Lock(name): pass", "lockerd.Lock(name)"
        for slow, method, statement in (("_Request", "run", use), ("_Family", "run", use), ("_Background", "_run", make)):
            with self.subTest(slow):
                program = self.program(f"""
                    import support, time, types
                    sys.modules["uwsgi"] = types.SimpleNamespace(worker_id=lambda: 0)
                    slow = support.private("{slow}")
                    run = slow.{method}
                    slow.{method} = lambda *args: (run(*args), time.sleep(0.5))
                    {statement}
                    print(len(os.listdir("/proc/self/task")), flush=True)""")
                self.assertEqual(program.stdout.readline(), "1\n")
