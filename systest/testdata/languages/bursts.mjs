// Checks the client in a busy service. The argument names the check. Any warning is a failure.

import assert from "node:assert/strict";
import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, rmSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { isMainThread, Worker } from "node:worker_threads";
import { acquire, LockError, withLock } from "./lockerd.mjs";

process.on("warning", (warning) => assert.fail(warning));

const output = (...command) => String(spawnSync(command[0], command.slice(1)).stdout);
const children = () => output("pgrep", "-P", String(process.pid), "lockersh").split("\n").filter(Boolean).map(Number);
const ALONE = ["--files", "."];

async function until(condition) {
  while (!condition()) await sleep(50);
}

/** Puts a shell script into PATH in place of lockersh. */
function wrapLockersh(script) {
  mkdirSync("wrap");
  writeFileSync("wrap/lockersh", `#!/bin/sh\n${script}\n`, { mode: 0o755 });
  process.env.PATH = `${process.cwd()}/wrap:${process.env.PATH}`;
}

/** Makes a call for each list of options, and returns the order of their work. */
async function burst(name, lists, signals = []) {
  const order = [];
  await Promise.allSettled(lists.map((options, i) => withLock(name, () => order.push(i), { options, signal: signals[i] })));
  return order.join("");
}

const checks = {
  async order() {
    for (let i = 0; i < 1000; i++) assert.equal(await burst("order", [[], [], []]), "012");
  },

  async orderOfOtherCalls() {
    for (let i = 0; i < 5; i++) {
      assert.equal(await burst("mixed", [ALONE, [], ["--file", "."], [], ALONE]), "01234");
      const reentrant = ["--reentrant"];
      assert.equal(await withLock("mixed", () => burst("mixed", [[...reentrant, ...ALONE], reentrant, reentrant])), "012");
      const abort = new AbortController();
      const order = burst("mixed", [ALONE, [], []], [undefined, abort.signal]);
      abort.abort();
      assert.equal(await order, "02");
    }
  },

  // The proxy keeps all answers to LOCKs back until ten are under way, and later ends all connections.
  async pipeline() {
    const holder = await acquire("pipeline");
    const [host, port] = process.env.IPCLOCKER_HOST.split(":");
    const sockets = new Set();
    let [locks, queued, held] = [0, 0, []];
    const proxy = createServer((near) => {
      const far = connect(Number(port ?? process.env.IPCLOCKER_PORT), host);
      for (const socket of [near, far]) sockets.add(socket.on("error", () => {}).unref());
      const count = (data, word) => String(data).split(word).length - 1;
      near.on("close", () => far.destroy());
      near.on("data", (data) => {
        far.write(data);
        locks += count(data, "\nLOCK\n");
        if (locks >= 10) for (const pass of held.splice(0)) pass();
      });
      far.on("data", (data) => {
        queued += count(data, "print_waiting");
        if (locks < 10 && queued > 2 && count(data, "print_waiting")) held.push(() => near.write(data));
        else near.write(data);
      });
    });
    await once(proxy.listen(0, "127.0.0.1").unref(), "listening");
    process.env.IPCLOCKER_HOST = `127.0.0.1:${proxy.address().port}`;
    const lists = Array(300).fill(["--quiet"]);
    const order = burst("pipeline", lists);
    await until(() => queued >= 300);
    for (const socket of sockets) socket.destroy();
    await until(() => queued >= 600);
    await holder.release();
    assert.equal(await order, lists.map((_, i) => i).join(""));
  },

  // An earlier call for the same lock never gets to its queue.
  async reentrantInBurst() {
    wrapLockersh(`case $* in *late*) cat >/dev/null; exit; esac; PATH=\${PATH#*:} exec lockersh "$@"`);
    const abort = new AbortController();
    const outside = AsyncResource.bind(() => withLock("nested", assert.fail, { options: ["--reason", "late", ...ALONE], signal: abort.signal }));
    await withLock("nested", async () => {
      const late = assert.rejects(outside());
      await withLock("nested", () => {}, { options: ["--reentrant", "--timeout", "10"] });
      abort.abort();
      await late;
    });
  },

  // The first reader's lockersh is late. The second reader need not wait for it, but all other calls must.
  async readers() {
    wrapLockersh(`case $* in *late*) until [ -e go ]; do sleep 0.05; done; esac; PATH=\${PATH#*:} exec lockersh "$@"`);
    const order = [];
    const call = (label, ...options) => withLock("readers", () => order.push(label), { options });
    const late = call("late", "--shared", "--reason", "late", ...ALONE);
    await call("reader", "--shared", "--timeout", "30");
    await assert.rejects(call("newest", "--shared", "--newest", "--timeout", "0.1"), { message: /earlier calls/ });
    const others = [call("writer"), call("after", "--shared"), call("after", "--shared")];
    writeFileSync("go", "");
    await Promise.all([late, ...others]);
    assert.deepEqual(order, ["reader", "late", "writer", "after", "after"]);
  },

  async newest() {
    for (let i = 0; i < 20; i++) {
      const holder = await acquire("newest");
      const calls = [0, 1, 2].map((n) => withLock("newest", () => n, { options: ["--newest", ...(i % 5 ? [] : ALONE)] }));
      await Promise.all(calls.slice(0, 2).map((call) => assert.rejects(call, { code: "replaced" })));
      await holder.release();
      assert.equal(await calls[2], 2);
    }
  },

  async silentServer() {
    const server = createServer((socket) => socket.on("error", () => {}).unref()).listen(0, "127.0.0.1").unref();
    await once(server, "listening");
    const options = ["--dhost", "127.0.0.1", "--port", String(server.address().port)];
    const abort = new AbortController();
    const first = withLock("silent", assert.fail, { options, signal: abort.signal });
    await assert.rejects(withLock("silent", assert.fail, { options: [...options, "--timeout", "0.1"] }), { code: "unavailable" });
    await assert.rejects(withLock("silent", assert.fail, { options, signal: AbortSignal.timeout(100) }), { name: "TimeoutError" });
    await withLock("silent", () => {});
    abort.abort();
    await assert.rejects(first, { name: "AbortError" });
  },

  async term() {
    const holder = await acquire("term");
    const order = burst("term", [[], ALONE]);
    await until(() => output("lockctl", "locks", "term").match(/waits/g)?.length === 2);
    for (const pid of children()) process.kill(pid, "SIGTERM");
    await holder.release();
    assert.equal(await order, "01");
  },

  async helpersDie() {
    const real = output("sh", "-c", "command -v lockersh").trim();
    wrapLockersh(`[ ! -e trouble ] && exec ${real} "$@"`);
    const [request, { signal }] = [new AsyncLocalStorage(), new AbortController()];
    const ids = Array.from({ length: 20 }, (_, i) => i);
    const handles = await Promise.all(ids.map((id) => request.run(id, acquire, `die${id}`, { signal })));
    const told = handles.map((handle) => new Promise((resolve) => handle.signal.addEventListener("abort", () => resolve(request.getStore()))));
    writeFileSync("trouble", "");
    process.kill(children()[0], "SIGKILL");
    await Promise.all(handles.map((handle) => assert.rejects(handle.release(), { code: "failed" })));
    assert.deepEqual(await Promise.all(told), ids);
    rmSync("trouble");
    await until(() => !output("lockersh", "--locklist").includes("die"));
  },

  // The output of a lockersh ends before its process does.
  async slowExit() {
    wrapLockersh(`echo '{"event":"granted"}'; exec >&- sleep 1`);
    const handle = await acquire("slow", { options: ALONE });
    await sleep(300);
    await assert.rejects(handle.release(), { code: "failed" });
  },

  async workers() {
    for (let i = 0; i < 3; i++) await once(new Worker(new URL(import.meta.url), { argv: ["inWorker"] }), "exit");
    assert.deepEqual(children(), []);
  },

  async inWorker() {
    assert.ok(!isMainThread);
    const isMine = () => assert.match(output("lockersh", "--locklist"), new RegExp(`worker .*_${process.pid}_`));
    for (const options of [[], ALONE]) await withLock("worker", isMine, { options });
  },

  async causes() {
    await assert.rejects(acquire("a", { options: ["--tiemout", "5"] }), { code: "failed", message: /tiemout/ });
    for (const option of ["-h", "--version"]) await assert.rejects(acquire("a", { options: [option] }), { code: "failed", message: /remove options/ });
    await assert.rejects(acquire("a", { options: ["--reason", "x".repeat(3 << 20)] }), (e) => e instanceof LockError && e.cause.code === "E2BIG");
  },
};

await checks[process.argv[2]]();
