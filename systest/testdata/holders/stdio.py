"""The counterpart of gostdio."""

import os
import sys

import lockerd

with lockerd.Lock(os.environ["LOCK"], lease=float(os.environ.get("LEASE") or 0) or None):
    print('{"event":"granted"}', flush=True)
    sys.stdin.read()
print('{"event":"released"}')
