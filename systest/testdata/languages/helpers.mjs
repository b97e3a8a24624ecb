// Checks which lockersh serves a call. The folder "broken" has a lockersh that cannot be a helper.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmdirSync } from "node:fs";
import { acquire, withLock } from "./lockerd.mjs";

const count = (pattern) => Number(spawnSync("pgrep", ["-c", "-P", process.pid, "-f", "--", pattern]).stdout);

const handles = await Promise.all(Array.from({ length: 50 }, (_, i) => acquire(`many${i}`)));
assert.equal(count("--stdio"), 1);
await withLock("own", () => assert.equal(count("--name own"), 1), { options: ["--file", "."] });
await Promise.all(handles.map((handle) => handle.release()));

// A call that is aborted before it sees its grant is no run.
const once = ["--once", "1h"];
for (const [name, options] of Object.entries({ nightly: once, alone: [...once, "--files", "."] })) {
  const abort = new AbortController();
  const aborted = withLock(name, assert.fail, { options, signal: abort.signal });
  await null;
  const isHeld = () => String(spawnSync("lockersh", ["--locklist"]).stdout).includes(name);
  while (!isHeld());
  abort.abort();
  await assert.rejects(aborted, { name: "AbortError" });
  while (isHeld()) await new Promise(setImmediate); // until then, the hold may count as a run
  await withLock(name, () => {}, { options });
}

// A killed helper is replaced even if the program's directory is gone.
const home = process.cwd();
for (const leave of [() => {}, () => process.chdir(home)]) {
  process.chdir(mkdtempSync(`${home}/release`));
  const handle = await acquire("deploy");
  rmdirSync(process.cwd());
  leave();
  process.kill(Number(spawnSync("pgrep", ["-n", "-P", process.pid, "-f", "--", "--stdio"]).stdout), "SIGKILL");
  await assert.rejects(handle.release(0), { code: "failed" });
  process.chdir(home);
  await withLock("deploy", () => {}, { options: ["--timeout", "20"] });
}

// A later call sees the program's new variables and directory.
process.env.USER = "bob";
await withLock("user", () => assert.match(String(spawnSync("lockersh", ["--locklist"]).stdout), /user .*_bob\n/));
process.chdir("broken");
process.env.LOCKERD_CLIENT_CONFIG = "client.toml";
await withLock("user", () => assert.match(String(spawnSync("lockersh", ["--locklist", "--json"]).stdout), /"lease_ms": 3600000/));

process.env.PATH = `${process.cwd()}:${process.env.PATH}`;
await withLock("a", () => withLock("b", () => assert.equal(count("--name"), 2)));
const warned = new Promise((resolve) => process.on("warning", resolve));
for (let i = 0; i < 10; i++) await withLock("a", () => {});
assert.match((await warned).message, /a lockersh each.*ended at its start/);
assert.equal(readFileSync("asked", "utf8"), "\n");
