// Holds, borrows, waits and keeps taking locks, until TestKillsOfAProgramAndItsHelper kills it or its helper. Victim.java does the same.

import { existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { withLock } from "./lockerd.mjs";

const name = process.argv[2];
const report = (what) => (error) => console.log(what, error.code);
setTimeout(() => {}, 180_000);

async function churn(lock) {
  for (;;) await withLock(lock, () => {});
}

async function work({ signal }) {
  signal.addEventListener("abort", () => console.log("lost"));
  withLock(`${name}.taken`, () => console.log("wrongly granted")).catch(report("denied"));
  for (let i = 0; i < 4; i++) churn(`${name}.${i}`).catch(() => {});
  console.log("pid", process.pid);
  while (!existsSync(`${name}.finish`)) await sleep(50);
}

const borrow = () => withLock(name, work, { options: ["--reentrant"] });
await withLock(`${name}.taken`, borrow, { options: ["--name", name, "--take", "1"] }).catch(report("closed"));
