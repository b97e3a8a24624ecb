#!/usr/bin/env python3
"""Takes the lock $LOCK, and works in its own process like a worker of internal/test/testjob.

After a loss, it needs ten more steps to save its work.
"""

import fcntl
import os
import subprocess
import time

import lockerd


def report(cause: str) -> None:
    print("told of the loss:", cause, flush=True)


with lockerd.Lock(os.environ["LOCK"], on_lost=report) as lock:
    subprocess.run(["env", f"LOCKER_FENCE={lock.fence}", "job", "true"], check=True)
    with open("../flock1") as judge, open("worker1", "w") as alive, open("../journal", "a") as journal:
        fcntl.flock(judge, fcntl.LOCK_EX)
        fcntl.flock(alive, fcntl.LOCK_EX)
        print(os.getpid(), file=alive, flush=True)
        left = 10
        while left and not os.path.exists("finish"):
            left -= lock.lost.is_set()
            print("first step", file=journal, flush=True)
            time.sleep(0.1)
