// The driver of the Node package: pairs.mjs PATH-OF-lockerd.mjs. See driver.go.
import { createInterface } from "node:readline";
import { pathToFileURL } from "node:url";

const { withLock } = await import(pathToFileURL(process.argv[2]));

async function pairs(name, end) {
  const times = [];
  for (let began = performance.now(); began < end; began = performance.now()) {
    await withLock(name, () => {});
    times.push(Math.round((performance.now() - began) * 1000));
  }
  return times;
}

for await (const line of createInterface({ input: process.stdin })) {
  const [tasks, milliseconds] = line.split(" ").map(Number);
  const end = performance.now() + milliseconds;
  const parts = await Promise.all(Array.from({ length: tasks }, (_, i) => pairs(`node-${i}`, end)));
  console.log(parts.flat().join(" "));
}
