"""The Python rows of the table. The argument names the row; continuing_test.go says what each one prints."""

import asyncio
import concurrent.futures
import itertools
import multiprocessing
import os
import sqlite3
import sys
from collections.abc import Iterator

ROW, DAY, ROUNDS, MODULUS = sys.argv[1], 86400, 100_000, 2147483647


def advance(value: int) -> int:
    for _ in range(ROUNDS):
        value = value * 48271 % MODULUS
    return value


def steps() -> Iterator[int]:
    for step in itertools.count(1):
        yield step
        with open(f"{ROW}.steps", "a") as log:
            log.write(f"{step} {os.uname().nodename}\n")
        if os.path.exists("end"):
            return


def compute() -> tuple[int, int]:
    value = 1
    for step in steps():
        value = advance(value)
    return step * ROUNDS, value


def with_threads() -> tuple[int, int]:
    pool = concurrent.futures.ThreadPoolExecutor(1)
    done, _ = concurrent.futures.wait([pool.submit(compute)], timeout=DAY)
    return done.pop().result() if done else (0, 0)


async def with_timers() -> tuple[int, int]:
    value = 1
    for step in steps():
        timer = asyncio.create_task(asyncio.sleep(0.001))
        await asyncio.sleep(0)  # the timer starts here, and is pending during the work
        value = advance(value)
        await timer
    return step * ROUNDS, value


def with_processes() -> tuple[int, int]:
    value = 1
    with multiprocessing.Pool(2) as pool:
        for step in steps():
            value = value * pool.apply_async(advance, [1]).get(DAY) % MODULUS
    return step * ROUNDS, value


def with_database() -> tuple[int, int]:
    db = sqlite3.connect("chain.db")
    db.execute("create table chain (step integer primary key, factor integer)")
    for step in steps():
        with db:
            db.execute("insert or replace into chain values (?, 0)", [step])
            db.execute("update chain set factor = ? where step = ?", [advance(1), step])
    assert db.execute("pragma integrity_check").fetchall() == [("ok",)]
    value = 1
    for (factor,) in db.execute("select factor from chain"):
        value = value * factor % MODULUS
    return step * ROUNDS, value


if __name__ == "__main__":
    rows = {
        "threads": with_threads,
        "asyncio": lambda: asyncio.run(asyncio.wait_for(with_timers(), DAY)),
        "multiprocessing": with_processes,
        "sqlite": with_database,
    }
    print("result", *rows[ROW](), flush=True)
