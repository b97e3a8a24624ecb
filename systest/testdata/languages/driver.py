# Runs the commands of languages_test.go with the Python client.
import os
import sys
import threading

import lockerd

lockerd._SYSTEM_CONFIG = os.devnull
STATUS = {ValueError: 64, lockerd.Error: 64, lockerd.Unavailable: 69, lockerd.Busy: 75, lockerd.Lost: 76}


def say(text):
    os.write(1, f"{text}\n".encode())


for line in sys.stdin:
    command, _, wait = line.strip().partition(" ")
    try:
        if command == "lock":
            called = threading.Event()
            lock = lockerd.Lock(os.environ["NAME"], int(wait) if wait else None, lambda cause: called.set())
            say(f"locked {lock.acquire()}")
        elif command == "await-loss":
            called.wait()
            say("lost" if lock.lost.is_set() else "called, but the Event is not set")
        elif command == "held":
            say("yes" if lock.held else "no")
        elif command == "unlock":
            lock.release()
            say("unlocked")
    except (lockerd.Error, ValueError) as e:
        print(e, file=sys.stderr, flush=True)
        say(f"failed {STATUS[type(e)]}")
