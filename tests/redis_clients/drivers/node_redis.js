const fs = require("node:fs");
const { createClient, createCluster, createSentinel } = require("redis");
const { all, serve } = require("./lines");

let client;

function create(to) {
  const nodes = to.ports.map((port) => ({ host: to.host, port }));
  const socket = to.ca ? { tls: true, ca: fs.readFileSync(to.ca) } : {};
  const options = { username: to.user ?? undefined, password: to.password ?? undefined, socket };
  const RESP = to.protocol;
  switch (to.mode) {
    case "cluster":
      return createCluster({ RESP, rootNodes: nodes.map((node) => ({ socket: node })), defaults: options });
    case "sentinel":
      return createSentinel({
        RESP,
        name: "raftkv",
        sentinelRootNodes: nodes,
        sentinelClientOptions: options,
        nodeClientOptions: { ...options, database: to.db },
      });
    default:
      return createClient({ RESP, ...options, database: to.db, socket: { ...socket, ...nodes[0] } });
  }
}

serve({
  // The error listener is needed: without it, a lost connection terminates the process.
  connect: (to) =>
    new Promise((resolve, reject) => {
      client = create(to).on("error", reject);
      client.connect().then(() => resolve(), reject);
    }),
  close: () => client.destroy(),
  create: async (key, value, seconds) => (await client.set(key, value, { NX: true, EX: seconds })) === "OK",
  get: (key) => client.get(key),
  mget: (keys) => client.mGet(keys),
  ttl: (key) => client.ttl(key),
  delete: (keys) => client.del(keys),
  incr: (key) => client.incr(key),
  pipeline: (key, times) => all(Array.from({ length: times }, () => [client.incr(key), client.get(key)]).flat()),
  transaction(key, times) {
    const multi = client.multi();
    for (let i = 0; i < times; i++) multi.incr(key).get(key);
    return multi.exec();
  },
  async scan(pattern) {
    const node = client.masters ? await client.nodeClient(client.masters[0]) : client;
    const keys = [];
    let page = { cursor: "0" };
    do {
      page = await node.scan(page.cursor, { MATCH: pattern, COUNT: 2 });
      keys.push(...page.keys);
    } while (page.cursor !== "0");
    return keys;
  },
  role: async () => (await client.role()).role,
});
