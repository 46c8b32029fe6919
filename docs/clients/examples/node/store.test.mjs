// Gives each test an empty node on free ports. Run `node --test`.
import assert from "node:assert";
import { execFileSync } from "node:child_process";
import { mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { Etcd3 } from "etcd3";

/** @param {import("node:test").TestContext} t */
function startNode(t) {
  const dir = mkdtempSync(`${tmpdir()}/raftkv-`);
  /** @param {string[]} words */
  const dev = (...words) => JSON.parse(execFileSync("raftkv", ["dev", ...words, "--dir", dir, "-o", "json"]).toString());
  t.after(() => dev("wipe"));
  const client = new Etcd3({ hosts: dev("start", "--nodes", "1", "--etcd", "--base-port", "0").etcd_endpoints });
  t.after(() => client.close());
  return client;
}

test("a key is read back", async (t) => {
  const client = startNode(t);
  await client.put("owner").value("ann");
  assert.equal(await client.get("owner").string(), "ann");
});
