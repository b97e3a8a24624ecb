// A lock of a lockerd cluster, through lockersh --stdio. It needs Node 18, and no package.
// Copy this file into your project. See docs/guides/clients.md.

import { spawn } from "node:child_process";
import { createInterface } from "node:readline";

/** The lock was not granted, was lost, or may still be held. The code is lockersh's cause, such as "busy". */
export class LockError extends Error {
  constructor(code, message) {
    super(message);
    this.name = "LockError";
    this.code = code;
  }
}

/**
 * Waits for the lock, calls work({ name, fence, slots, signal }), and releases the lock when work has settled.
 * work must stop when its signal is aborted.
 *
 * options are those of lockersh, such as ["--timeout", "10m"]. The caller's signal ends the wait, and is passed on to work.
 */
export async function withLock(name, work, { options = [], signal } = {}) {
  signal?.throwIfAborted();
  const lockersh = spawn("lockersh", ["--stdio", "--quiet", "--name", name, ...options], { stdio: ["pipe", "pipe", "inherit"] });
  const stop = new AbortController();
  const passOn = () => stop.abort(signal.reason);
  signal?.addEventListener("abort", passOn);
  lockersh.stdin.on("error", () => {}); // lockersh has ended, which "close" reports

  let onAnswer, onLast;
  const answer = new Promise((resolve) => (onAnswer = resolve));
  const last = new Promise((resolve) => (onLast = resolve));
  const lose = (cause) => stop.abort(new LockError(cause, `the lock ${name} was lost: ${cause}`));
  const fail = (message) => {
    onAnswer({ cause: "failed", message });
    onLast({ cause: "failed" });
    lose("failed");
  };
  stop.signal.addEventListener("abort", () => onAnswer());
  lockersh.on("error", (error) => fail(error.message));
  lockersh.on("close", () => fail("lockersh has ended"));
  createInterface(lockersh.stdout).on("line", (line) => {
    const e = JSON.parse(line);
    if (e.event === "granted" || e.event === "denied") onAnswer(e);
    if (e.event === "ending" || e.event === "lost") lose(e.cause);
    if (e.event === "released" || e.event === "unconfirmed") onLast(e);
  });

  try {
    const grant = await answer;
    if (!grant) throw stop.signal.reason;
    if (grant.event !== "granted") throw new LockError(grant.cause, grant.message);
    lockersh.stdin.write("1\n"); // the last status counts, so the run has failed if this program is killed
    let result;
    try {
      result = await work({ name: grant.name, fence: grant.fence, slots: grant.slots, signal: stop.signal });
      lockersh.stdin.end("0\nrelease\n");
    } catch (error) {
      lockersh.stdin.end("1\nrelease\n");
      await last;
      // Node's own functions wrap the signal's reason in an AbortError, which would hide the loss.
      throw error?.name === "AbortError" && error.cause instanceof LockError ? error.cause : error;
    }
    const { event, cause, message } = await last;
    if (cause) throw new LockError(cause, `the lock ${name} was lost: ${cause}`);
    if (event !== "released") throw new LockError(event, message);
    return result;
  } finally {
    signal?.removeEventListener("abort", passOn);
    lockersh.stdin.end();
    // Without a server, lockersh goes on releasing. That must not keep this program alive.
    lockersh.unref();
    lockersh.stdout.destroy();
  }
}
