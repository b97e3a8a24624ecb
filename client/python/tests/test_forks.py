"""A child must not inherit a lock that another thread has taken in an import, in a lookup or inside OpenSSL."""

import sys
import unittest

from support import Case


class Forks(Case):
    def test_child_of_any_moment_of_the_first_lock_takes_its_own(self) -> None:
        # Each import and lookup pauses with a lock, and the main thread forks just then.
        program = self.program("""
            import _socket, queue, signal, socket, support, threading, time, types
            parent, moments, mutex = os.getpid(), queue.SimpleQueue(), threading.Lock()
            def pausing(function):
                def call(*args):
                    with mutex:
                        if os.getpid() == parent and not seen & {(function, args[0])}:
                            seen.add((function, args[0]))
                            moments.put(args[0])
                            time.sleep(0.02)
                    return function(*args)
                return call
            seen = set()
            socket.getservbyname = pausing(socket.getservbyname)
            _socket.getaddrinfo = pausing(_socket.getaddrinfo)
            late = {"pwd", "fcntl", "inspect"}
            for module in late:
                sys.modules.pop(module, None)
            find = pausing(lambda module: None)
            sys.meta_path.insert(0, types.SimpleNamespace(find_spec=lambda module, *_: find(module) if module in late else None))
            def use():
                lockerd.Lock(name, servers="127.0.0.1")  # it only looks up the port
                lockerd.Lock(f"{name}.{os.getpid()}", servers=support.NODE.replace("127.0.0.1", "localhost"))(os.getpid)()
            with support.tuned(_END_TIME=support.PATIENCE, _NAME_TIME=support.PATIENCE):
                support.in_thread(use).add_done_callback(lambda done: moments.put(done.exception()))
                children = {}
                while moment := moments.get():
                    children[moment] = os.fork()
                    if not children[moment]:
                        signal.alarm(20)
                        use()
                        os._exit(0)
            print({"lockerd", "pwd", "inspect"} - set(children), [m for m, pid in children.items() if os.waitpid(pid, 0)[1]])""")
        self.assertEqual(program.stdout.readline(), "set() []\n")

    def test_fork_waits_neither_for_a_name_server_nor_for_its_own_thread(self) -> None:
        program = self.program("""
            import signal, socket, support, threading
            asked = threading.Event()
            socket.getaddrinfo = lambda *_: (asked.set(), threading.Event().wait())
            signal.alarm(support.PATIENCE)
            with support.tuned(_END_TIME=2 * support.PATIENCE):
                support.in_thread(lockerd.Lock(name, servers="localhost:1").acquire)
                asked.wait()
                with support.private("_delaying_forks")():  # as in a signal handler
                    os.fork() or os._exit(0)
            print("forked", flush=True)""")
        self.assertEqual(program.stdout.readline(), "forked\n")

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
                    print(support.count_threads(), flush=True)""")
                self.assertEqual(program.stdout.readline(), "1\n")
