"""The driver of the Python libraries: pairs.py lockerd|kazoo|etcd3 [HOST:PORT...]. See driver.go."""

from __future__ import annotations

import asyncio
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Callable, ContextManager


def connect(library: str, servers: list[str]) -> Callable[[str], ContextManager[Any]]:
    """Returns the function that makes a lock. All threads share the client."""
    if library == "kazoo":
        import kazoo.client

        zookeeper = kazoo.client.KazooClient(",".join(servers))
        zookeeper.start()
        return lambda name: zookeeper.Lock("/" + name)
    if library == "etcd3":
        import etcd3

        host, _, port = servers[0].rpartition(":")
        return etcd3.client(host, int(port)).lock
    import lockerd

    return lockerd.Lock


def pairs(name: str, end: float) -> list[float]:
    times = []
    while (began := time.monotonic()) < end:
        with make_lock(name):
            pass
        times.append(time.monotonic() - began)
    return times


async def burst(calls: int) -> list[float]:
    import lockerd

    async def call() -> tuple[int, float]:
        async with lockerd.Lock("python-pool", slots=50) as lock:
            fence = lock.fence or 0
        return fence, time.monotonic() - began

    began = time.monotonic()
    fences, times = zip(*await asyncio.gather(*(call() for _ in range(calls))))
    if list(fences) != sorted(fences):
        sys.exit("the calls have lost their order")
    return list(times)


make_lock = connect(sys.argv[1], sys.argv[2:])
for line in sys.stdin:
    threads, milliseconds = map(int, line.split())
    if not milliseconds:
        print(*[round(seconds * 1e6) for seconds in asyncio.run(burst(threads))], flush=True)
        continue
    end = time.monotonic() + milliseconds / 1000
    with ThreadPoolExecutor(threads) as pool:
        parts = [pool.submit(pairs, f"python-{i}", end) for i in range(threads)]
    print(*[round(seconds * 1e6) for part in parts for seconds in part.result()], flush=True)
