// Tests the dashboard as its users see it (C-93). `.ci/dashboard` runs this file.

const assert = require("node:assert/strict");
const { after, before, test } = require("node:test");
const { Cluster, open, port, startBrowser } = require("./support");

const PASSWORD = "a long password";
let browser;
before(async () => (browser = await startBrowser()));
after(() => browser.close());

// Runs a test with its own cluster, and with a function that opens pages.
function withCluster(name, nodes, body) {
  test(name, { timeout: 300_000 }, async (context) => {
    const [cluster, pages] = [new Cluster(), []];
    context.after(() => Promise.all(pages.map((page) => page.close())).then(() => cluster.stop()));
    await body(await cluster.start(nodes), async (node, options) => pages[pages.push(await open(browser, node, options)) - 1]);
    assert.deepEqual(pages.flatMap((page) => page.faults), []);
  });
}

const records = (count, keyOf) => Array.from({ length: count }, (_, number) => `${JSON.stringify({ key: keyOf(number), value: "v".repeat(100) })}\n`).join("");
const overflow = (page) => page.evaluate(() => document.documentElement.scrollWidth - innerWidth);

withCluster("an election and the catching up can be watched", 5, async (cluster, open) => {
  await cluster.run("history", "on");
  const first = await cluster.leader();
  const page = await open((first + 1) % 5);
  await page.sees("#health", `All is well. Node ${first} leads, 5 of 5 nodes are up, and the cluster tolerates 2 failures.`);
  assert.equal(await page.locator("#picture .flow").count(), 4);
  cluster.background("raftkv", "bench", "mix", "--ycsb", "b", "-c", 4, "--rate", 4000, "--duration", 240);
  cluster.background("etcdctl", "--endpoints", `127.0.0.1:${port((first + 2) % 5, 5)}`, "lock", "deploy");
  await page.sees("figure:has-text('Stages of a write') .legend", /replicate [\d.]+ (µs|ms)/);
  await page.sees("figure:has-text('Requests by protocol') .legend", "etcd");
  await page.waitForFunction(() => document.querySelector("figure .area")?.getBBox().width > 100);

  await cluster.run("dev", "kill", first);
  await page.locator(`#picture .down[data-node="${first}"]`).waitFor();
  await page.sees("#health", /Attention is needed. Node \d leads, 4 of 5 nodes are up, and the cluster tolerates 1 further failure.*start each node/);
  const second = await page.locator("#picture .leader").getAttribute("data-node");
  await page.sees("#events", new RegExp(`Node ${second} leads in term \\d`));
  await page.sees("#events", `Node ${second} stands for election`);
  await page.locator("figure .election").first().waitFor({ state: "attached" });
  await cluster.run({ input: records(300_000, (number) => `/registry/pods/${number}`) }, "import");
  await page.keep("node-down");

  const catchingUp = page.locator(`#picture .behind[data-node="${first}"]`).waitFor().then(() => page.keep("catching-up"));
  await Promise.all([catchingUp, cluster.run("dev", "restart", first)]);
  await page.sees("#health", "All is well");
  await page.sees("#events", `Node ${first} started`);
  await page.keep("healthy");
});

withCluster("a node shows the cluster without a majority, and the page notices the loss of its own node", 3, async (cluster, open) => {
  const page = await open(0, { colorScheme: "dark" });
  await page.sees("#health", "All is well");
  await Promise.all([1, 2].map((node) => cluster.run("dev", "kill", node)));
  await page.sees("#health.bad", /Writes fail.*start each node/);
  await page.waitForFunction(() => document.querySelectorAll("#picture .down").length === 2);
  await page.keep("no-majority");
  await cluster.run("dev", "kill", 0);
  await page.sees("#health.bad", "unknown, because node 0 does not report it");
  await cluster.run("dev", "start");
  await page.sees("#health.good", "All is well");
});

withCluster("keys, values and names are text", 1, async (cluster, open) => {
  const markup = ['<img src=x onerror="alert(1)">', "</script><script>alert(2)</script>", "javascript:alert(3)", "a&key=b#c%zz+ d", "__proto__"];
  const shown = [...markup.map((key) => [`text:${key}`, key]), ["text:\u202egnp.exe\n", "\\u{202e}gnp.exe\\n"], ["hex:ff003c623e", "\\xff\\x00<b>"]];
  await cluster.run("history", "on");
  for (const [key] of shown) for (const value of ["first", key]) await cluster.run("update", key, value);
  cluster.background("raftkv", "lock", markup[0], "--", "tail", "-f", "/dev/null");
  const page = await open(0);
  await page.view("Leases");
  await page.sees("section:has-text('Locks') .data", markup[0]);
  await page.view("Keys");
  for (const [, text] of shown) {
    await page.locator("section:has(h2:text-is('Keys'))").getByRole("link", { name: text, exact: true }).click();
    await page.waitForFunction((text) => document.querySelector("#view h2 .data")?.textContent === text, text);
    assert.deepEqual(await page.locator("section:has(h2 .data) td .data").allTextContents(), [text, "first"]);
  }
  await page.keep("hostile-keys");
  await page.view("Usage");
  await page.sees("section:has-text('Largest keys') a", markup[1]);
  assert.equal(await page.locator("main img, main script, #view b").count(), 0);
  // Even a mistake in the script could not turn text into markup.
  assert.deepEqual(page.faults, []);
  await assert.rejects(page.evaluate(() => (document.body.innerHTML = "<b>")), /TrustedHTML/);
  page.faults.length = 0;
});

withCluster("the views show usage, hot keys, clients and locks, also by keyboard and on a phone", 3, async (cluster, open) => {
  const kinds = ["pods", "pods", "pods", "secrets"];
  await cluster.run({ input: records(2000, (number) => `/registry/${kinds[number % 4]}/${number}`) + records(300, (number) => `user:${number}`) }, "import");
  for (const _ of [0, 1]) cluster.background("raftkv", "lock", "nightly-backup", "--", "tail", "-f", "/dev/null");
  cluster.background("etcdctl", "--endpoints", `127.0.0.1:${port(2, 5)}`, "watch", "--prefix", "/registry/");
  const page = await open(1);
  await page.view("Usage");
  await page.sees("tr", /^user:300/);
  await page.keep("usage");
  await page.view("/registry/");
  await page.sees("tr", /^\/registry\/secrets\/500/);
  await page.view("Leases");
  await page.sees("tr", /^nightly-backup.*default at 127.0.0.1.*default at 127.0.0.1/);
  await page.keep("leases");
  await page.view("Clients");
  await page.sees("tr", /^2127.0.0.1:\d+defaultetcdno11/);
  await page.keep("clients");
  cluster.background("raftkv", "bench", "update", "--keys", 3, "--rate", 500, "--duration", 120);
  await page.view("Top");
  await page.sees("section:has-text('Hottest keys') a", "/00000000002");
  await page.keep("top");

  await page.reload();
  for (const key of [...Array(6).fill("Tab"), "Enter"]) await page.keyboard.press(key);
  await page.locator("input[name=prefix]").waitFor();
  for (const key of ["Tab", "Enter", "Tab"]) await page.keyboard.press(key);
  await page.keyboard.type("user:29\n");
  await page.waitForFunction(() => document.querySelectorAll("#view tbody tr").length === 11);
  assert.equal(await page.locator("html.dark").count(), 1);
  await page.view("Cluster");
  await page.locator("figure svg").first().press("ArrowLeft");
  await page.sees("figcaption", /at \d\d:\d\d:\d\d/);
  await page.keep("dark");

  const phone = await open(2, { viewport: { width: 360, height: 740 } });
  for (const [view, text] of [["Cluster", "version"], ["Usage", "user:"], ["Top", "/00000000002"], ["Clients", "etcd"], ["Leases", "nightly"], ["Keys", "pods"]]) {
    await phone.view(view);
    await phone.sees("main > div:visible", text);
    assert.equal(await overflow(phone), 0, view);
    await phone.keep(`phone-${view.toLowerCase()}`);
  }
});

withCluster("a user sees only what the user may read", 1, async (cluster, open) => {
  await Promise.all(["app/own", "secret"].map((key) => cluster.run("put", key, "value")));
  for (const [user, rights, prefix] of [["root", "admin", ""], ["app", "read", "app/"]]) {
    await cluster.run({ input: PASSWORD }, "user", "add", user, "--new-password-file", "-");
    await cluster.run("user", "grant", user, rights, prefix);
  }
  await cluster.run({ variables: { RAFTKV_PASSWORD: PASSWORD } }, "--user", "root", "user", "revoke", "default", "read,write,admin", "");
  assert.equal((await fetch(`http://127.0.0.1:${port(0, 2)}/`)).status, 401);
  const page = await open(0, { httpCredentials: { username: "app", password: PASSWORD } });
  await page.sees("#health", "All is well. Node 0 is the only node, and the cluster tolerates no failure.");
  for (const view of ["Clients", "Top", "Usage", "Keys"]) {
    await page.view(view);
    await page.sees("[role=alert]", "app");
  }
  await page.getByLabel("Prefix").fill("app/");
  await page.keyboard.press("Enter");
  await page.sees("tr", "app/own");
});
