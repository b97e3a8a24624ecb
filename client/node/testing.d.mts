/**
 * Starts a node, which gets the calls of the calling test. With the test's context t, the node ends with the test.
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
