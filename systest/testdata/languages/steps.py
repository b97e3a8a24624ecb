"""Takes locks under a drain: inside a hold, beside one, and after it."""

import asyncio
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

from lockerd import Busy, Lock


def step(name: str) -> None:
    with Lock(name, timeout=0):
        print(name, flush=True)


def stop() -> None:
    subprocess.run(["sh", "stop.sh"], check=True)


def resume() -> None:
    subprocess.run("""lockctl resume '*' && lockctl resume --node "$(uname -n)" """, shell=True, check=True, capture_output=True)


async def task() -> None:
    async with Lock("task", timeout=0):
        print("task", flush=True)


async def job() -> None:
    async with Lock("job"):
        stop()
        await asyncio.gather(task())


def serve(holds: threading.Event, done: threading.Event) -> None:
    with Lock("request"):
        stop()
        holds.set()
        done.wait(60)


with Lock("job"), ThreadPoolExecutor() as pool:
    stop()
    step("nested")
    pool.submit(step, "thread").result()
resume()
asyncio.run(job())
resume()
holds, done = threading.Event(), threading.Event()
server = threading.Thread(target=serve, args=(holds, done))
server.start()
holds.wait(60)
step("beside")
done.set()
server.join()
try:
    step("after")
except Busy:
    print("outside")
