#!/usr/bin/env python3
"""service.py MODE LOCK prints "held" after its first grant.

busy: eight threads take the locks LOCK-0 to LOCK-4 for short tasks.
idle: the program holds LOCK and sleeps.
parent: it holds LOCK while a child reads the input.
twice, leased: it takes LOCK twice, without or with a lease, and ends.
"""

import os
import sys
import threading
import time

import lockerd

mode, name = sys.argv[1:]
first = threading.Lock()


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
    with lockerd.Lock(name):
        if mode == "parent":
            os.spawnlp(os.P_WAIT, "sh", "sh", "-c", "echo held; exec cat")
        else:
            announce()
            time.sleep(600)
