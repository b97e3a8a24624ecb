// Takes locks under a drain: inside a hold, beside one, and after it.
import { execFileSync } from "node:child_process";
import { withLock } from "./lockerd.mjs";

/** @param {string} name */
const step = (name) => withLock(name, () => console.log(name), { options: ["--try", "--quiet"] });

/** @type {(value?: unknown) => void} */
let askBeside = () => {};
const beside = new Promise((resolve) => {
  askBeside = resolve;
}).then(() => step("beside"));

await withLock("job", async () => {
  execFileSync("sh", ["stop.sh"], { stdio: "inherit" });
  await step("nested");
  askBeside();
  await beside;
});
await step("after").catch(() => console.log("outside"));
