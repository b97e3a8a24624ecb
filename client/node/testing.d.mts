/**
 * Starts a node, which gets the calls of the calling test. With the test's context t, the node ends with the test.
 * Each such call has a lockersh of its own, and is slower than usual.
 *
 * Node runs the hooks of t.after in the order of their registration, so the node ends before the hooks that the test adds later.
 * The holds and the waits that are left then end with the cause "failed", and a later release fails.
 * A node that is not closed ends with the process, even a killed one, and does not keep node --test running.
 *
 * process.env has the node's variables while exactly one node is open. A child process gets the node that a call in its place would get.
 *
 * @param {{ after(hook: () => Promise<void>): void }} [t] Without it, the node runs until close, or until the process ends.
 * @returns {Promise<TestNode>}
 */
export function startNode(t?: {
    after(hook: () => Promise<void>): void;
}): Promise<TestNode>;
export type TestNode = {
    /**
     * The host and the port of the node.
     */
    address: string;
    /**
     * The environment variables that point a child process at the node.
     */
    env: Record<string, string>;
    /**
     * Ends all holds of a lock at once, and fails if the lock is free.
     */
    breakLock: (name: string) => Promise<void>;
    /**
     * Ends the node, and removes its data.
     */
    close: () => Promise<void>;
};
