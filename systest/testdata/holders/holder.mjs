#!/usr/bin/env node
// Is to lockerd.mjs what holder.py is to the Python client. See inExample in whathappens_test.go for its files.

import fs from "node:fs";
import { setTimeout } from "node:timers/promises";
import { withLock } from "./lockerd.mjs";

await withLock(process.env.LOCK, async ({ signal }) => {
  signal.addEventListener("abort", () => console.log("told of the loss"));
  fs.writeFileSync("worker1", `${process.pid}\n`);
  for (let left = 10; left > 0 && !fs.existsSync("finish"); left -= signal.aborted) {
    fs.appendFileSync("../journal", "first step\n");
    await setTimeout(100);
  }
  fs.closeSync(0);
});
