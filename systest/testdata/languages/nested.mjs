// Checks nested calls, handles and wrong arguments. TestPackageForNode reads the warnings.

import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { acquire, withLock } from "lockerd";

const locked = (work, ...options) => withLock("db", work, { options });
const fenceOf = ({ fence }) => fence;
const assertBusy = (...options) => assert.rejects(locked(fenceOf, "--try", ...options), { code: "busy" });
const aborted = ({ signal }) => signal.aborted || once(signal, "abort");

/** Starts work that lasts until finish is called, and returns after its grant. */
function begin(...options) {
  return new Promise((resolve) => {
    const done = locked((hold) => new Promise((finish) => resolve({ ...hold, finish, done })), ...options);
  });
}

/** Returns the first warning that has this text. */
const warning = (text) => new Promise((resolve) => process.on("warning", ({ message }) => message.includes(text) && resolve(message)));

async function waitBehindHandleGetsAWarning() {
  const handle = await acquire("handle");
  const second = acquire("handle", { options: ["--reentrant"] });
  assert.doesNotMatch(await warning("through acquire"), /--reentrant/);
  await handle.release();
  assert.ok((await second).fence > handle.fence); // this handle stays open, and must not keep the program alive
}

async function nestingInBothOrdersGetsAWarning() {
  const abort = new AbortController();
  const inner = (name, work) => withLock(name, work, { options: ["--reentrant"], signal: abort.signal });
  let [begun, onBoth] = [0];
  const bothHaveTurns = new Promise((resolve) => (onBoth = resolve));
  const nest = (first, second) =>
    inner(first, async () => {
      if (++begun === 2) onBoth();
      await bothHaveTurns;
      await inner(second, fenceOf);
    });
  const work = async () => {
    const calls = Promise.allSettled([nest("left", "right"), nest("right", "left")]);
    await warning("in both orders");
    abort.abort();
    await calls;
  };
  await withLock("left", () => withLock("right", work));
}
const slowCheck = Promise.all([waitBehindHandleGetsAWarning(), nestingInBothOrdersGetsAWarning()]);

// A reentrant call uses the hold, also through a hold of another lock.
await locked(async ({ fence }) => {
  assert.equal(await withLock("other", () => locked(() => locked(fenceOf, "--reentrant"), "--reentrant")), fence);
});
await locked(() => assertBusy("--reentrant"), "--shared");
const part = () => locked(({ slots }) => slots.length, "--reentrant", "--take", "1");
assert.equal(await locked(part, "--slots", "2", "--take", "2"), 1);

// Any other call waits, and is no deadlock. It warns unless it is quiet, or another holder can make room.
function waitInside(name, ...options) {
  const inner = () => withLock(name, fenceOf, { options: [...options, "--fail-on-deadlock", "--timeout", "2"] });
  return assert.rejects(withLock(name, inner, { options }), { code: "busy" });
}
const neighbour = await acquire("roomy", { options: ["--slots", "2"] });
await Promise.all([waitInside("plain"), waitInside("quiet", "--quiet"), waitInside("full", "--slots", "1"), waitInside("roomy", "--slots", "2")]);
await neighbour.release();

// Work that is not awaited keeps the hold, which other async contexts cannot use.
const late = await locked(() => begin("--reentrant"));
await assertBusy("--reentrant");
late.finish();
await late.done;
await locked(fenceOf, "--try");

// If the outer work ends first, the call gets a hold of its own.
for (const options of [["--fail-on-deadlock"], ["--reentrant"]]) {
  const [first, next] = await locked(({ fence }) => [fence, locked(fenceOf, ...options)]);
  assert.ok((await next) > first);
}

// A call in the module's async context is not nested.
const withOwnLock = AsyncResource.bind(withLock);
const ownCall = () => withOwnLock("db", fenceOf, { options: ["--reentrant", "--fail-on-deadlock", "--timeout", "1"] });
await assert.rejects(locked(ownCall), { code: "busy" });

// Work can start the call that ends it.
const preemptible = ["--preemptible", "--min-run", "1", "--priority", "2"];
for (const [code, outer, inner] of [["replaced", ["--replace"], ["--replace"]], ["preempted", preemptible, ["--priority", "3"]]]) {
  let successor;
  const work = (hold) => {
    successor = locked(fenceOf, ...inner);
    return aborted(hold);
  };
  await assert.rejects(locked(work, ...outer), { code });
  await successor;
}
await assert.rejects(locked(() => locked(fenceOf, "--priority", "2", "--reentrant", "--fail-on-deadlock"), "--shared", ...preemptible), { code: "deadlock" });
await locked(() => locked(fenceOf, "--reentrant", "--take", "1", "--priority", "3"), "--slots", "2", ...preemptible);

const breakLock = (hold) => {
  spawn("lockctl", ["break", "db"], { stdio: "ignore" });
  return aborted(hold);
};
await assert.rejects(locked(() => assert.rejects(locked(breakLock, "--reentrant"), { code: "broken" })), { code: "broken" });

for (const release of ["release", Symbol.asyncDispose]) {
  const handle = await acquire("db");
  await assert.rejects(handle.release(256), RangeError);
  await assertBusy();
  await handle[release]();
  await locked(fenceOf, "--try");
  await handle.release();
}

for (const name of [undefined, null, {}, 42, ["a", "b"], new Set("a"), fenceOf, "M\ufffdller", "\ud83d", "a\0"]) {
  await assert.rejects(withLock(name, fenceOf), TypeError);
  await assert.rejects(acquire("a", { options: ["--name", name] }), TypeError);
}
await assert.rejects(acquire("db", fenceOf), TypeError);
await assert.rejects(withLock("db", {}), TypeError);
await assert.rejects(withLock("db", async function* () {}), TypeError);
for (const settings of [{ lease: 30 }, { timeout: 5000 }, ["--try"], "--try", 5000, null, AbortSignal.timeout(1)]) {
  await assert.rejects(withLock("db", assert.fail, settings), TypeError);
}
await slowCheck;
