// Exits with 0 while it has many locks. It stops its helper first, and prints the pid of that helper.

import { execFileSync } from "node:child_process";
import { acquire } from "./lockerd.mjs";

await Promise.all(Array.from({ length: 400 }, (_, i) => acquire(`many${i}`, { options: ["--job", `many${i}`] })));
const helper = Number(execFileSync("pgrep", ["-P", process.pid, "lockersh"], { encoding: "utf8" }));
process.kill(helper, "SIGSTOP");
console.log(helper);
