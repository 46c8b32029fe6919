// Works under a lock, and writes the key `report` only if it still holds the lock. Run `node nightly.mjs TEXT`.
import { setTimeout as sleep } from "node:timers/promises";
import { EtcdLockFailedError } from "etcd3";
import { client } from "./connect.mjs";

/** @param {string} key */
async function acquire(key) {
  for (;;) {
    try {
      return await client.lock(key).ttl(10).acquire();
    } catch (error) {
      if (!(error instanceof EtcdLockFailedError)) throw error;
      await sleep(1000);
    }
  }
}

const lock = await acquire("locks/nightly");
try {
  console.log("locked");
  await sleep(3000); // the work
  const write = client.put("report").value(process.argv[2]);
  const lease = /** @type {string} */ (await lock.leaseId());
  const result = await client.if("locks/nightly", "Lease", "==", lease).then(write).commit();
  if (!result.succeeded) throw new Error("the lock was lost");
} finally {
  await lock.release();
  client.close();
}
