// What tsc must accept and refuse in TestPackageForNode.

import { acquire, type Hold, LockError, withLock } from "lockerd";

export const fence: number = await withLock("a", async (hold: Hold) => hold.fence, { signal: AbortSignal.timeout(1) });
export const isBusy = (error: unknown) => error instanceof LockError && error.code === "busy";

await using handle = await acquire("a");
await handle.release(handle.slots[0]);

// @ts-expect-error: the result is that of the work
export const text: string = await withLock("a", ({ slots }) => slots[0]);
// @ts-expect-error: options are strings
await withLock("a", () => {}, { options: ["--slots", 2] });
