// Node.js frameworks, configured as their documentation says. The argument is a redis:// URL.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { test } = require("node:test");

// This package has only an export for `import`, which ignores NODE_PATH.
const { RedisStore: SessionStore } = require(`${process.env.NODE_PATH}/connect-redis/dist/connect-redis.js`);
const express = require("express");
const { rateLimit } = require("express-rate-limit");
const session = require("express-session");
const Redis = require("ioredis");
const { RedisStore: LimitStore } = require("rate-limit-redis");
const { RateLimiterRedis } = require("rate-limiter-flexible");
const { createClient } = require("redis");
const Redlock = require("redlock");

const url = process.argv[2];
const HOUR = 3_600_000;
const concurrently = (length, action) => Promise.all(Array.from({ length }, action));
const assertNear = (ms, expected) => assert.ok(Math.abs(ms - expected) < 200_000, `${ms} ms, expected ${expected}`);

async function nodeRedis(t) {
  const client = await createClient({ url }).connect();
  t.after(() => client.destroy());
  return client;
}

function ioredis(t) {
  const client = new Redis(url);
  t.after(() => client.disconnect());
  return client;
}

async function listen(t, app) {
  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}`;
}

test("express-rate-limit admits exactly its limit", async (t) => {
  const client = await nodeRedis(t);
  const store = new LimitStore({ sendCommand: (...words) => client.sendCommand(words) });
  const limiter = rateLimit({ windowMs: HOUR, limit: 20, keyGenerator: () => "ada", store });
  const site = await listen(t, express().get("/", limiter, (_, response) => response.end()));
  const statuses = await concurrently(50, async () => (await fetch(site)).status);
  assert.deepEqual(statuses.sort(), [...Array(20).fill(200), ...Array(30).fill(429)]);
  const { totalHits, resetTime } = await store.get("ada");
  assert.equal(totalHits, 50);
  assertNear(resetTime - Date.now(), HOUR);
  await store.resetKey("ada");
  assert.equal((await fetch(site)).status, 200);
});

test("connect-redis keeps, lists and clears sessions", async (t) => {
  const store = new SessionStore({ client: await nodeRedis(t) });
  const app = express().use(session({ store, secret: "test", resave: false, saveUninitialized: false }));
  app.get("/", (request, response) => {
    request.session.visits = (request.session.visits ?? 0) + 1;
    request.session.save((error) => response.json(error?.message ?? request.session.visits));
  });
  const site = await listen(t, app);
  const cookie = (await fetch(site)).headers.get("set-cookie").split(";")[0];
  const visit = async (headers) => (await fetch(site, { headers })).json();
  assert.deepEqual([await visit({ cookie }), await visit({}), await visit({ cookie })], [2, 1, 3]);
  assert.deepEqual((await store.all()).map(({ visits }) => visits).sort(), [1, 3]);
  await store.clear();
  assert.equal(await visit({ cookie }), 1);
});

test("rate-limiter-flexible admits exactly its limit", async (t) => {
  const limiter = new RateLimiterRedis({ storeClient: ioredis(t), points: 20, duration: 3600 });
  const admitted = await concurrently(50, () => limiter.consume("ada").then(() => true, () => false));
  assert.equal(admitted.filter(Boolean).length, 20);
  const { consumedPoints, msBeforeNext } = await limiter.get("ada");
  assert.equal(consumedPoints, 50);
  assertNear(msBeforeNext, HOUR);
});

test("redlock takes all keys or none", async (t) => {
  const client = ioredis(t);
  const redlock = new Redlock([client], { retryCount: 0 });
  const lock = await redlock.lock(["a", "b"], HOUR);
  await assert.rejects(redlock.lock(["c", "b"], HOUR), Redlock.LockError);
  assert.deepEqual(await client.mget("a", "b", "c"), [lock.value, lock.value, null]);
  await lock.extend(2 * HOUR);
  assertNear(await client.pttl("b"), 2 * HOUR);
  await lock.unlock();
  assert.equal(await client.exists("a", "b"), 0);
});

test("redlock excludes", async (t) => {
  await concurrently(4, async () => {
    const client = ioredis(t);
    const redlock = new Redlock([client], { retryCount: -1, retryDelay: 10, retryJitter: 5 });
    for (let i = 0; i < 10; i++) {
      const lock = await redlock.lock("account", HOUR);
      await client.set("balance", Number(await client.get("balance")) + 1);
      await lock.unlock();
    }
  });
  assert.equal(await ioredis(t).get("balance"), "40");
});
