// The driver of the Node libraries: pairs.mjs lockerd PATH-OF-lockerd.mjs, or pairs.mjs etcd3|redlock HOST:PORT... See driver.go.
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { pathToFileURL } from "node:url";

/**
 * Returns the function that takes and releases a lock. All tasks share the client.
 * @param {string} library
 * @param {string[]} args
 * @returns {Promise<(name: string) => Promise<unknown>>}
 */
async function connect(library, args) {
  const require = createRequire(`${process.cwd()}/`); // unlike import, it searches NODE_PATH
  if (library === "etcd3") {
    const { Etcd3 } = require("etcd3");
    const etcd = new Etcd3({ hosts: args, grpcOptions: { "grpc.enable_http_proxy": 0 } });
    return (name) => etcd.lock(name).do(() => {});
  }
  if (library === "redlock") {
    const [Redlock, Redis] = [require("redlock"), require("ioredis")];
    const redlock = new Redlock(args.map((server) => new Redis(`redis://${server}`)));
    return async (name) => redlock.release(await redlock.acquire([name], 30_000));
  }
  const { withLock } = await import(pathToFileURL(args[0]));
  return (name) => withLock(name, () => {});
}

const pair = await connect(process.argv[2], process.argv.slice(3));

async function pairs(name, end) {
  const times = [];
  for (let began = performance.now(); began < end; began = performance.now()) {
    await pair(name);
    times.push(Math.round((performance.now() - began) * 1000));
  }
  return times;
}

async function burst(calls) {
  const { withLock } = await import(pathToFileURL(process.argv[3]));
  const began = performance.now();
  const call = async () => [await withLock("node-pool", (hold) => hold.fence, { options: ["--slots", "50"] }), performance.now() - began];
  const results = await Promise.all(Array.from({ length: calls }, call));
  if (results.some(([fence], i) => i > 0 && fence < results[i - 1][0])) throw new Error("the calls have lost their order");
  return results.map(([, time]) => Math.round(time * 1000));
}

for await (const line of createInterface({ input: process.stdin })) {
  const [tasks, milliseconds] = line.split(" ").map(Number);
  if (milliseconds === 0) {
    console.log((await burst(tasks)).join(" "));
    continue;
  }
  const end = performance.now() + milliseconds;
  const parts = await Promise.all(Array.from({ length: tasks }, (_, i) => pairs(`node-${i}`, end)));
  console.log(parts.flat().join(" "));
}
