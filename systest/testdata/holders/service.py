#!/usr/bin/env python3
"""service.py MODE LOCK prints "held" after its first grant.

busy: eight threads take the locks LOCK-0 to LOCK-4 for short tasks.
idle: the program holds LOCK and sleeps.
parent: it holds LOCK while a child reads the input.
fork, c-fork, system, pass-fds, subprocess: the same, with other ways to start the child.
twice, leased: it takes LOCK twice, without or with a lease, and ends.
"""

import ctypes
import os
import subprocess
import sys
import threading
import time

import lockerd

mode, name = sys.argv[1:]
first = threading.Lock()
CHILD = ["sh", "-c", "echo held; exec cat"]


def announce() -> None:
    if first.acquire(blocking=False):
        print("held", flush=True)


def serve(number: int) -> None:
    for _ in range(10_000):
        with lockerd.Lock(f"{name}-{number % 5}"):
            announce()
            time.sleep(0.001)


if mode == "busy":
    for n in range(8):
        threading.Thread(target=serve, args=(n,)).start()
elif mode in ("twice", "leased"):
    for _ in range(2):
        with lockerd.Lock(name, lease=30 if mode == "leased" else None):
            time.sleep(0.5)
else:
    with lockerd.Lock(name) as lock:
        if mode == "parent":
            os.spawnvp(os.P_WAIT, CHILD[0], CHILD)
        elif mode in ("fork", "c-fork"):
            fork = os.fork if mode == "fork" else ctypes.PyDLL(None).fork
            if fork() == 0:
                os.write(1, b"held\n")
                os.read(0, 1)
                os._exit(0)
            os.wait()
        elif mode == "system":
            os.system(CHILD[-1])
        elif mode in ("pass-fds", "subprocess"):
            subprocess.run(CHILD, pass_fds=[lock.fileno()] if mode == "pass-fds" else [], check=True)
        else:
            announce()
            time.sleep(600)
