"""docs/examples/steps.sh in Python: one thread computes, and another records."""

import fcntl
import os
import queue
import threading
import time

results: queue.Queue[tuple[int, int]] = queue.Queue(1)


def compute() -> None:
    result = 1
    for step in range(1, 201):
        result = (result * 48271 + step) % 2147483647
        time.sleep(0.02)
        while not os.path.exists(f"gate{(step - 1) // 50}"):
            time.sleep(0.05)
        results.put((step, result))


def record(step: int, result: int) -> None:
    with open(os.environ["LOCKERSH_FENCE_FILE"]) as guard:
        fcntl.flock(guard, fcntl.LOCK_EX)
        fence = int(guard.read())
        with open("python.journal", "a+") as journal:
            journal.seek(0)
            done = [line.split() for line in journal]
            if any(int(line[0]) > fence for line in done):
                raise SystemExit("replaced by another holder")
            if all(int(line[1]) != step for line in done):
                journal.write(f"{fence} {step} {result} {os.uname().nodename}\n")


threading.Thread(target=compute, daemon=True).start()
for _ in range(200):
    record(*results.get())
