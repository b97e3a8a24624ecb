// Prints what lockerd.mjs does in the cases of TestPackageForNode.

import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { withLock } from "lockerd";

const name = 'a:"fence":';
const printFailure = (promise) => promise.catch((error) => console.log(error.name === "TimeoutError" ? "withdrawn" : error.code));
const printLoss = async (signal) => {
  if (!signal.aborted) await once(signal, "abort");
  console.log(signal.reason.code);
};

const wholePool = async ({ slots }) => {
  console.log(slots);
  await printFailure(withLock(name, () => {}, { options: ["--slots", "2", "--try"] }));
  await printFailure(withLock(name, () => {}, { options: ["--slots", "2"], signal: AbortSignal.timeout(200) }));
};
await withLock(name, wholePool, { options: ["--slots", "2", "--take", "2"] });

const early = new AbortController();
const starting = withLock(name, () => console.log("the work has begun"), { signal: early.signal });
early.abort(new DOMException("", "TimeoutError"));
await printFailure(starting);

const overrun = async ({ signal }) => {
  await printLoss(signal);
  await printFailure(withLock(name, () => {}, { options: ["--try"] }));
};
await printFailure(withLock(name, overrun, { options: ["--hold", "0.2"] }));

const killLockersh = async ({ signal }) => {
  const child = execFileSync("pgrep", ["-n", "-P", process.pid, "lockersh"], { encoding: "utf8" });
  process.kill(Number(child), "SIGKILL");
  await printLoss(signal);
};
await printFailure(withLock("b", killLockersh));

await printFailure(withLock("c", ({ signal }) => sleep(60_000, null, { signal }), { options: ["--hold", "0.2"] }));
