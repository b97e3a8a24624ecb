/**
 * Waits for the lock, calls work, and releases the lock when work has settled. work must stop when its signal is aborted.
 *
 * @template T
 * @param {string} name
 * @param {(hold: Hold) => T | PromiseLike<T>} work
 * @param {Settings} [settings]
 * @returns {Promise<T>}
 */
export function withLock<T>(name: string, work: (hold: Hold) => T | PromiseLike<T>, { options, signal }?: Settings): Promise<T>;
/**
 * Waits for the lock, and returns a handle. The lock is held until release, the end of "await using", or the end of the program.
 *
 * @param {string} name
 * @param {Settings} [settings]
 * @returns {Promise<Handle>}
 */
export function acquire(name: string, settings?: Settings): Promise<Handle>;
/**
 * @typedef {object} Hold
 * @property {string} name The granted lock.
 * @property {number} fence The fencing token, which is larger than that of every earlier hold.
 * @property {number[]} slots The numbers of the granted slots.
 * @property {AbortSignal} signal It is aborted when the work must stop.
 */
/**
 * @typedef {object} Settings
 * @property {readonly string[]} [options] Options of lockersh, such as ["--timeout", "10m"]. "--timeout", "0" means no limit, and "--try" means no wait.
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
    constructor(code: string, message?: string);
    /** lockersh's word for the cause, such as "busy". */
    code: string;
}
export type Hold = {
    /**
     * The granted lock.
     */
    name: string;
    /**
     * The fencing token, which is larger than that of every earlier hold.
     */
    fence: number;
    /**
     * The numbers of the granted slots.
     */
    slots: number[];
    /**
     * It is aborted when the work must stop.
     */
    signal: AbortSignal;
};
export type Settings = {
    /**
     * Options of lockersh, such as ["--timeout", "10m"]. "--timeout", "0" means no limit, and "--try" means no wait.
     */
    options?: readonly string[] | undefined;
    /**
     * It ends the wait, and is passed on to the work.
     */
    signal?: AbortSignal | undefined;
};
/**
 * A hold that lasts until its release. The status is the exit status of the work, where 0 means success.
 * The type has Symbol.asyncDispose if the program's TypeScript settings know that symbol.
 */
export type Handle = Hold & {
    release(status?: number): Promise<void>;
} & Record<SymbolConstructor extends {
    asyncDispose: infer S extends symbol;
} ? S : never, () => Promise<void>>;
