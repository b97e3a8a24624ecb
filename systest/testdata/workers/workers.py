#!/usr/bin/python3
"""workers.py SERVER runs this module under a server with two worker processes, and checks the locks of the workers.

As many applications do, the module takes a lock while it is loaded, so before the server forks its workers. All
workers give the same user. They must take turns, also after one of them has been killed with the lock.
"""

import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path
from typing import Any, Callable, List

import lockerd

PATIENCE = 60
PORTS = {"uwsgi": 8001, "gunicorn": 8002, "uwsgi-threads": 8003}
COMMANDS = {
    "uwsgi": "uwsgi_python3 --master --processes 2 --http-socket 127.0.0.1:8001 --module workers",
    "uwsgi-threads": "uwsgi_python3 --master --processes 2 --enable-threads --http-socket 127.0.0.1:8003 --module workers",
    "gunicorn": "gunicorn --preload --workers 2 --bind 127.0.0.1:8002 workers:application",
    "celery": f"{sys.executable} -m celery -A workers.queue worker --pool prefork --concurrency 2",
}

if __name__ == "__main__":
    os.environ.update(SERVER=sys.argv[1], PYTHONPATH=os.path.dirname(os.path.abspath(__file__)))
    folder = tempfile.TemporaryDirectory()
    os.chdir(folder.name)
SERVER = os.environ["SERVER"]


def note(file: str, word: str) -> None:
    with open(file, "a") as f:
        f.write(f"{word} {os.getpid()}\n")


def notes(file: str, word: str = "") -> List[str]:
    lines = Path(file).read_text().splitlines() if Path(file).exists() else []
    return [line for line in lines if line.startswith(word)]


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, f"{SERVER}: waited in vain for {what}"
        time.sleep(0.02)


def work(task: str) -> None:
    """The task "stay" keeps the lock. Any other task waits for its namesake, so that both workers ask together."""
    if task != "stay":
        note(task, "ready")
        wait_for("the other worker", lambda: len(notes(task, "ready")) == 2)
    with lockerd.Lock(SERVER, user="web"):
        note(task, "begin")
        time.sleep(PATIENCE if task == "stay" else 0.3)
        note(task, "end")
    if SERVER == "uwsgi" and lockerd._idle._conns:
        note("idle", "kept")


def application(environ: Any, respond: Any) -> List[bytes]:
    work(environ["PATH_INFO"][1:])
    respond("200 OK", [])
    return []


if SERVER == "celery":
    import celery

    os.makedirs("tasks", exist_ok=True)
    queue = celery.Celery("workers", broker="filesystem://")
    queue.conf.broker_transport_options = {"data_folder_in": "tasks", "data_folder_out": "tasks"}
    queued_work = queue.task(work, name="work")

with lockerd.Lock(f"{SERVER}-migrations"):
    pass


def request(task: str) -> None:
    try:
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://127.0.0.1:{PORTS[SERVER]}/{task}")
    except OSError:
        if task != "stay":  # its worker is killed
            raise


def listens() -> bool:
    with socket.socket() as s:
        return s.connect_ex(("127.0.0.1", PORTS[SERVER])) == 0


def check(submit: Callable[[str], object]) -> None:
    def take_turns(task: str) -> None:
        submit(task)
        wait_for(f"the first worker of {task}", lambda: notes(task))
        submit(task)
        wait_for(f"the end of {task}", lambda: len(notes(task, "end")) == 2)
        steps = [line.split()[0] for line in notes(task)[2:]]
        assert steps == ["begin", "end", "begin", "end"], f"{SERVER}: the workers have not taken turns: {notes(task)}"

    take_turns("first")
    submit("stay")
    wait_for("a holder", lambda: notes("stay"))
    os.kill(int(notes("stay")[0].split()[1]), signal.SIGKILL)
    take_turns("second")  # this needs the server's new worker too
    assert not notes("idle"), f"{SERVER}: a worker without threads keeps a connection, which nothing would close"


def fork_after_releases() -> None:
    """Forks while the thread of a request is ending, and may have a lock of OpenSSL."""
    for _ in range(20):
        with lockerd.Lock(SERVER):
            pass
        if not os.fork():
            signal.alarm(PATIENCE)
            with lockerd.Lock(SERVER):
                pass
            os._exit(0)
        assert os.wait()[1] == 0, "a child hangs"


def main() -> None:
    if SERVER == "multiprocessing":
        import multiprocessing

        fork_after_releases()
        with multiprocessing.get_context("fork").Pool(2) as pool:
            check(lambda task: pool.apply_async(work, [task]))
        return
    server = subprocess.Popen(COMMANDS[SERVER].split(), stdin=subprocess.DEVNULL, start_new_session=True)
    try:
        if SERVER == "celery":
            check(queued_work.delay)
        else:
            wait_for("the port", listens)
            check(lambda task: threading.Thread(target=request, args=(task,), daemon=True).start())
    finally:
        os.killpg(server.pid, signal.SIGKILL)


if __name__ == "__main__":
    main()
