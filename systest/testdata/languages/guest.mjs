// Takes the lock "board" with the ticket itself as an option. lockersh would refuse that in its command line.
import assert from "node:assert";
import { readFileSync } from "node:fs";
import { acquire } from "./lockerd.mjs";

const ticket = readFileSync("ticket", "utf8");
for (const options of [["--ticket", ticket], [`--ticket=${ticket.trim()}`], ["--ticket", "@ticket"]]) {
  const lock = await acquire("board", { options: [...options, "--try"] });
  await lock.release();
}
assert.equal(process.env.LOCKER_TICKET, undefined);
