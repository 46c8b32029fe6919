// Prints the keys under `app/`, and then each change. Run `node follow.mjs`.
import { setTimeout as sleep } from "node:timers/promises";
import { client } from "./connect.mjs";

for (;;) {
  try {
    const { header, kvs } = await client.getAll().prefix("app/").exec();
    console.log("all keys follow");
    for (const { key, value } of kvs) console.log(`${key} is ${value}`);
    const watcher = client.watch().prefix("app/").startRevision(String(BigInt(header.revision) + 1n)).watcher();
    watcher.on("put", ({ key, value }) => console.log(`${key} is ${value}`));
    watcher.on("delete", ({ key }) => console.log(`${key} is gone`));
    await new Promise((_, reject) => watcher.on("error", reject));
  } catch (error) {
    console.error(String(error));
    await sleep(1000);
  }
}
