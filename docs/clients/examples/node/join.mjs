// Adds names to the list in the key `members`, with a compare-and-set. Run `node join.mjs ann bob`.
import { client } from "./connect.mjs";

/** @param {string} name */
async function join(name) {
  for (;;) {
    const [found] = (await client.get("members").exec()).kvs;
    const members = found ? JSON.parse(found.value.toString()) : [];
    if (members.includes(name)) return;
    const write = client.put("members").value(JSON.stringify([...members, name]));
    const result = await client.if("members", "Mod", "==", found?.mod_revision ?? 0).then(write).commit();
    if (result.succeeded) return;
  }
}

for (const name of process.argv.slice(2)) await join(name);
client.close();
