// A lock of a lockerd cluster, through lockersh --stdio. It needs Node 18, and no other package.
// This file also works as a copy in your project. See docs/guides/clients.md.

import { AsyncLocalStorage } from "node:async_hooks";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";

/**
 * @typedef {object} Hold
 * @property {string} name The granted lock.
 * @property {number} fence The fencing token, which is larger than that of every earlier hold.
 * @property {number[]} slots The numbers of the granted slots.
 * @property {AbortSignal} signal It is aborted when the work must stop.
 */

/**
 * @typedef {object} Settings
 * @property {readonly string[]} [options] Options of lockersh, such as ["--timeout", "10m"].
 * @property {AbortSignal} [signal] It ends the wait, and is passed on to the work.
 */

/**
 * A hold that lasts until its release. The status is the exit status of the work, where 0 means success.
 * The type has Symbol.asyncDispose if the program's TypeScript settings know that symbol.
 *
 * @typedef {Hold & { release(status?: number): Promise<void> }
 *   & Record<SymbolConstructor extends { asyncDispose: infer S extends symbol } ? S : never, () => Promise<void>>} Handle
 */

/** The lock was not granted, was lost, or may still be held. */
export class LockError extends Error {
  /**
   * @param {string} code
   * @param {string} [message]
   */
  constructor(code, message) {
    super(message);
    this.name = "LockError";
    /** lockersh's word for the cause, such as "busy". */
    this.code = code;
  }
}

const MAX_INSIDE = 8; // lockersh takes 16 outer holds, with those of the job around this program
const QUIET = /^--?q(u|ui|uie|uiet)?$/i;
const HANDLE_PATIENCE_MS = 5000;
/** @type {typeof Symbol.asyncDispose} Node has it from 18.18 on. */
const asyncDispose = Symbol.asyncDispose ?? Symbol.for("Symbol.asyncDispose");

/** @type {Set<Call>} The calls between their grant and the end of their work. */
const working = new Set();
/** @type {AsyncLocalStorage<Call[]>} The calls of withLock whose work has started the running code. */
const enclosing = new AsyncLocalStorage();
/** @type {Set<string>} */
const warned = new Set();

/**
 * Replaces the status that was written in advance. A normal exit during the work is no failure, and no success.
 *
 * @param {number} code
 */
function reportExit(code) {
  for (const call of working) call.write(code & 255 || "unknown");
}

/**
 * Waits for the lock, calls work, and releases the lock when work has settled. work must stop when its signal is aborted.
 *
 * @template T
 * @param {string} name
 * @param {(hold: Hold) => T | PromiseLike<T>} work
 * @param {Settings} [settings]
 * @returns {Promise<T>}
 */
export async function withLock(name, work, { options = [], signal, ...ignored } = {}) {
  if (typeof work !== "function") throw new TypeError("withLock needs a function as its second argument; acquire returns a handle instead");
  const call = await take(name, options, signal, ignored);
  /** @type {T} */
  let result;
  try {
    result = await enclosing.run([...enclosingCalls(), call], work, call.hold());
  } catch (error) {
    await call.end(1).catch(() => {}); // the work's own error says more
    // Node's own functions wrap the signal's reason in an AbortError, which would hide the loss.
    const wrapper = /** @type {Partial<Error> | null | undefined} */ (error);
    throw wrapper?.name === "AbortError" && wrapper.cause instanceof LockError ? wrapper.cause : error;
  }
  await call.end(0);
  return result;
}

/**
 * Waits for the lock, and returns a handle. The lock is held until release, the end of "await using", or the end of the program.
 *
 * @param {string} name
 * @param {Settings} [settings]
 * @returns {Promise<Handle>}
 */
export async function acquire(name, settings = {}) {
  if (typeof settings !== "object") throw new TypeError("acquire takes settings as its second argument; withLock calls a function");
  const { options = [], signal, ...ignored } = settings;
  const call = await take(name, options, signal, ignored);
  call.isHandle = true;
  call.keepProgramAlive(false);
  /** @type {Promise<void> | undefined} */
  let ended;
  const release = async (/** @type {number | undefined} */ status) => {
    if (status !== undefined && status !== (status & 255)) {
      throw new RangeError(`the lock ${name} stays held: release takes an exit status from 0 to 255, or no argument`);
    }
    if (ended) return ended.catch(() => {}); // the first call reports the failure
    ended = call.end(status ?? "unknown");
    return ended;
  };
  return { ...call.hold(), release, [asyncDispose]: () => release(undefined) };
}

function enclosingCalls() {
  return (enclosing.getStore() ?? []).filter((call) => working.has(call));
}

/**
 * Returns a call that has the lock.
 *
 * @param {string} name
 * @param {readonly string[]} options
 * @param {AbortSignal | undefined} signal
 * @param {object} ignored The other settings.
 */
async function take(name, options, signal, ignored) {
  if (typeof options === "string" || !options?.[Symbol.iterator]) throw new TypeError('options must be a list, as in ["--lease", "30"]');
  const given = [...options];
  const quiet = given.some((word) => QUIET.test(word));
  const args = ["--stdio", "--quiet", "--name", name, ...given];
  for (const [i, word] of args.entries()) {
    if (/^--(name|lock|take|slots)$/.test(args[i - 1]) || /^--(name|lock|take|slots)=/.test(word)) checkName(word);
  }
  for (const key of Object.keys(ignored)) {
    const what = /^\d+$/.test(key) ? "a list in place of the settings" : `the setting ${JSON.stringify(key)}`;
    const example = /timeout|wait/i.test(key) ? '"--timeout", "5s"' : '"--lease", "30"';
    warnOnce(what, `${what} is ignored; give the options of lockersh, as in { options: [${example}] }`);
  }
  const timer = watchHandles(name);
  try {
    for (;;) {
      signal?.throwIfAborted();
      const outers = enclosingCalls()
        .sort((a, b) => Number(a.has(name)) - Number(b.has(name)))
        .slice(-MAX_INSIDE);
      const call = new Call(name, await startLockersh(args, outers), quiet, signal);
      try {
        await call.awaitGrant(outers);
      } finally {
        if (!working.has(call)) call.close();
      }
      if (working.has(call)) return call;
    }
  } finally {
    clearTimeout(timer);
  }
}

/**
 * Refuses a name that would mean another lock than its author thinks. A number, or an object with a text of its own, is fine.
 *
 * @param {unknown} name
 */
function checkName(name) {
  if (name === undefined || name === null || typeof name === "function" || String(name).startsWith("[object ")) {
    throw new TypeError(`a lock name must be a string, not ${typeof name === "function" ? "a function" : name}`);
  }
  if (/[\uFFFD\p{Surrogate}]/u.test(String(name))) {
    throw new TypeError(`the lock name ${JSON.stringify(name)} has U+FFFD or half of a surrogate pair; check how it was decoded or cut`);
  }
}

/**
 * Warns of a long wait behind a handle of this program. Node cannot tell which code a handle belongs to.
 *
 * @param {string} name
 */
function watchHandles(name) {
  const own = [...working].find((call) => call.isHandle && call.has(name));
  const warning =
    `a call waits for the lock ${name}, which this program holds through acquire; ` +
    "if the calls are nested, use withLock for the outer one, and --reentrant for the inner one";
  return own && setTimeout(() => working.has(own) && warnOnce("handle", warning), HANDLE_PATIENCE_MS);
}

/**
 * @param {string} topic
 * @param {string} message
 */
function warnOnce(topic, message) {
  if (!warned.has(topic)) process.emitWarning(message, "LockerdWarning");
  warned.add(topic);
}

/** One lockersh, from its start to the release. */
class Call {
  isHandle = false;
  /** The event "granted" or "denied". */
  answer = { event: "", name: "", names: [""], fence: 0, slots: /** @type {number[]} */ ([]), hold: "", outer: "", cause: "", message: "" };
  #name;
  #lockersh;
  #signal;
  #stop = new AbortController();
  #passOn = () => this.#stop.abort(this.#signal?.reason);
  #loss = "";
  /** @type {Promise<unknown>} */
  #answered;
  /** @type {Promise<{ event: string, cause?: string, message?: string }>} */
  #last;
  /** @type {Call | undefined} The call whose hold this reentrant call uses. */
  #lender;
  /** @type {Set<Call>} */
  #borrowers = new Set();

  /**
   * @param {string} name
   * @param {Awaited<ReturnType<typeof startLockersh>>} lockersh
   * @param {boolean} quiet The program itself has given --quiet.
   * @param {AbortSignal} [signal]
   */
  constructor(name, lockersh, quiet, signal) {
    this.#name = name;
    this.#lockersh = lockersh;
    this.#signal = signal;
    /** @type {(answer: object) => void} */
    let onAnswer;
    /** @type {(last: { event: string, cause?: string }) => void} */
    let onLast;
    this.#answered = new Promise((resolve) => (onAnswer = resolve));
    this.#last = new Promise((resolve) => (onLast = resolve));
    lockersh.stdin.on("error", () => {}); // lockersh has ended, which "close" reports
    lockersh.on("close", () => {
      onAnswer({ event: "denied", cause: "failed", message: "lockersh has ended" });
      onLast({ event: "unconfirmed", cause: "failed" });
      this.#lose("failed");
    });
    createInterface(lockersh.stdout).on("line", (line) => {
      const e = JSON.parse(line);
      if (e.event === "granted" || e.event === "denied") onAnswer(e);
      if (e.event === "nested" && !quiet) console.error(`lockersh: ${e.message}; otherwise --quiet hides this line`);
      if (e.event === "ending" || e.event === "lost") this.#lose(e.cause);
      if (e.event === "released" || e.event === "unconfirmed") onLast(e);
    });
    this.#stop.signal.addEventListener("abort", () => onAnswer({}));
    signal?.addEventListener("abort", this.#passOn);
  }

  /**
   * Adds the call to working, unless the work of the outer hold that lockersh has chosen is over by now.
   *
   * @param {Call[]} outers
   */
  async awaitGrant(outers) {
    this.#signal?.throwIfAborted(); // during the start of lockersh
    const { event, outer, cause, message } = Object.assign(this.answer, await this.#answered);
    if (!event) throw this.#stop.signal.reason;
    const lender = outers.find((call) => outer && call.answer.hold === outer);
    if (lender && !working.has(lender)) return;
    if (event !== "granted") throw new LockError(cause, message);
    if (lender) {
      if (lender.#loss) throw this.#lossBy(lender.#loss);
      lender.#borrowers.add(this);
      this.#lender = lender;
    }
    this.write(1); // the last status counts, so the run has failed if this program is killed
    if (working.size === 0) process.on("exit", reportExit);
    working.add(this);
  }

  /** @returns {Hold} */
  hold() {
    const { name, fence, slots } = this.answer;
    return { name, fence, slots, signal: this.#stop.signal };
  }

  /** @param {string} name */
  has(name) {
    return this.answer.names.includes(String(name));
  }

  /** @param {number | string} line */
  write(line) {
    if (this.#lockersh.stdin.writable) this.#lockersh.stdin.write(`${line}\n`);
  }

  /** @param {boolean} alive */
  keepProgramAlive(alive) {
    for (const part of [this.#lockersh, /** @type {import("node:net").Socket} */ (this.#lockersh.stdout)]) part[alive ? "ref" : "unref"]();
  }

  /**
   * Ends the work. If reentrant calls still use the hold, the last of them releases it.
   *
   * @param {number | "unknown"} status
   */
  async end(status) {
    const loss = this.#loss;
    this.write(status);
    working.delete(this);
    if (working.size === 0) process.off("exit", reportExit);
    await this.#releaseIfUnused();
    if (loss) throw this.#lossBy(loss);
  }

  async #releaseIfUnused() {
    if (working.has(this)) return;
    this.keepProgramAlive(this.#borrowers.size === 0);
    if (this.#borrowers.size > 0) return;
    this.#lockersh.stdin.end("release\n");
    const { event, cause, message } = await this.#last;
    this.close();
    if (this.#lender) {
      this.#lender.#borrowers.delete(this);
      await this.#lender.#releaseIfUnused();
    }
    if (cause) throw this.#lossBy(cause);
    if (event !== "released") throw new LockError(event, message);
  }

  close() {
    this.#signal?.removeEventListener("abort", this.#passOn);
    this.#lockersh.stdin.end();
    // Without a server, lockersh goes on releasing. That must not keep this program alive.
    this.#lockersh.unref();
    this.#lockersh.stdout.destroy();
  }

  /** @param {string} cause */
  #lose(cause) {
    this.#loss ||= cause;
    this.#stop.abort(this.#lossBy(cause));
    for (const inner of this.#borrowers) inner.#lose(cause);
  }

  /** @param {string} cause */
  #lossBy(cause) {
    return new LockError(cause, `the lock ${this.#name} was lost: ${cause}`);
  }
}

/**
 * @param {string[]} args
 * @param {Call[]} outers
 */
async function startLockersh(args, outers) {
  const env = { ...process.env, LOCKER_INSIDE: outers.map((call) => call.answer.hold).join(" ") };
  const lockersh = spawn("lockersh", args, { env, stdio: ["pipe", "pipe", "inherit"] });
  try {
    await once(lockersh, "spawn");
  } catch (error) {
    const { code, message } = /** @type {NodeJS.ErrnoException} */ (error);
    const why = code === "ENOENT" ? "it is not in PATH; install the package lockerd-client, or add its directory to PATH" : message;
    throw new LockError("failed", `cannot start lockersh: ${why}`);
  }
  return lockersh;
}
