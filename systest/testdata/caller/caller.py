"""The Python client of clients_test.go, which describes what it does."""

import select
import sys
import time

import lockerd

try:
    with lockerd.Lock(sys.argv[1], timeout=float(sys.argv[2]), lease=float(sys.argv[3]) or None):
        print("held", flush=True)
        while not select.select([sys.stdin], [], [], 0.1)[0]:  # a signal can arrive just before the call
            pass
except KeyboardInterrupt:
    time.sleep(300)
