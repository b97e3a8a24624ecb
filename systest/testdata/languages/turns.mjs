// Checks that the reentrant calls of one hold take turns. With the argument "job", that is the hold of an outer lockersh.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { acquire, withLock } from "./lockerd.mjs";

const inner = (work, ...options) => withLock("account", work, { options: ["--reentrant", ...options] });
const outer = process.argv[2] === "job" ? (work) => work() : (work) => withLock("account", work);
const three = (call) => Promise.all([call(), call(), call()]);
const fenceOf = ({ fence }) => fence;

function gate() {
  let open;
  return Object.assign(new Promise((resolve) => (open = resolve)), { open });
}

let balance = 0;
async function deposit() {
  const old = balance;
  await sleep(50);
  balance = old + 1;
}

async function depositWithHandle() {
  const handle = await acquire("account", { options: ["--reentrant"] });
  await deposit();
  await handle.release();
}

for (const call of [() => inner(deposit), () => inner(() => inner(deposit)), () => inner(() => inner(deposit), "--shared"), depositWithHandle]) {
  balance = 0;
  await outer(() => three(call));
  assert.equal(balance, 3, String(call));
}

// Shared calls run together.
const allRead = gate();
let readers = 0;
await outer(() => three(() => inner(() => (++readers === 3 ? allRead.open() : allRead), "--shared")));

// A try, a timeout and a signal end the wait for a turn, and leave the queue intact.
await outer(async () => {
  const [begun, finish] = [gate(), gate()];
  const first = inner(() => begun.open() ?? finish);
  await begun;
  await assert.rejects(inner(fenceOf, "--try"), { code: "busy" });
  await assert.rejects(inner(fenceOf, "--shared", "--timeout", "2"), { code: "busy" });
  await assert.rejects(withLock("account", fenceOf, { options: ["--reentrant"], signal: AbortSignal.timeout(200) }), { name: "TimeoutError" });
  finish.open();
  await first;
  await inner(fenceOf, "--try");
});

// An error ends the outer work early. A call that is nested deeper then fails, and does not queue behind its own caller.
if (process.argv[2] !== "job") {
  const [begun, finish] = [gate(), gate()];
  let deep;
  const failing = outer(() => {
    deep = inner(async () => {
      begun.open();
      await finish;
      await inner(fenceOf);
    });
    return Promise.all([deep, begun.then(() => Promise.reject(new Error("sibling")))]);
  });
  await assert.rejects(failing, { message: "sibling" });
  finish.open();
  await assert.rejects(deep, { code: "deadlock" });
  await withLock("account", fenceOf, { options: ["--try"] });
}

// After the outer work, a chain of calls that are not awaited needs a hold of its own.
for (let i = 0; i < 2 && process.argv[2] !== "job"; i++) {
  const [begun, finish] = [gate(), gate()];
  let next;
  const first = await outer(async ({ fence }) => {
    inner(async () => {
      begun.open();
      await finish;
      next = inner(fenceOf);
      await Promise.race([next, sleep(500)]);
    });
    await begun;
    return fence;
  });
  finish.open();
  await sleep(0);
  assert.ok((await next) > first);
}
