const { once } = require("node:events");
const fs = require("node:fs");
const Redis = require("ioredis");
const { serve } = require("./lines");

let client;

function create(to) {
  const nodes = to.ports.map((port) => ({ host: to.host, port }));
  const tls = to.ca ? { ca: fs.readFileSync(to.ca) } : undefined;
  const options = { protocol: to.protocol, username: to.user, password: to.password, db: to.db, tls };
  switch (to.mode) {
    case "cluster":
      return new Redis.Cluster(nodes, { redisOptions: options, slotsRefreshTimeout: 30_000 });
    case "sentinel":
      return new Redis({
        ...options,
        name: "raftkv",
        sentinels: nodes,
        sentinelUsername: to.user,
        sentinelPassword: to.password,
        sentinelTLS: tls,
        enableTLSForSentinelMode: Boolean(tls),
        failoverDetector: true,
      });
    default:
      return new Redis({ ...options, ...nodes[0] });
  }
}

async function count(batch, key, times) {
  for (let i = 0; i < times; i++) batch.incr(key).get(key);
  return (await batch.exec()).map(([error, result]) => {
    if (error) throw error;
    return result;
  });
}

serve({
  async connect(to) {
    // Without a listener, each attempt to reconnect is printed.
    client = create(to).on("error", () => {});
    await once(client, "ready");
  },
  close: () => client.disconnect(),
  create: async (key, value, seconds) => (await client.set(key, value, "EX", seconds, "NX")) === "OK",
  get: (key) => client.get(key),
  mget: (keys) => client.mget(keys),
  ttl: (key) => client.ttl(key),
  delete: (keys) => client.del(keys),
  incr: (key) => client.incr(key),
  pipeline: (key, times) => count(client.pipeline(), key, times),
  transaction: (key, times) => count(client.multi(), key, times),
  async scan(match) {
    const node = client.isCluster ? client.nodes("master")[0] : client;
    return (await node.scanStream({ match, count: 2 }).toArray()).flat();
  },
  role: async () => (await client.role())[0],
});
