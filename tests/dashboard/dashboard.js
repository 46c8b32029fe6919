// Tests the dashboard as its users see it (C-93). `.ci/dashboard` runs this file.

const assert = require("node:assert/strict");
const { after, before, test } = require("node:test");
const { Cluster, open, port, program, startBrowser } = require("./support");

const PASSWORD = "a long password";
let browser;
before(async () => (browser = await startBrowser()));
after(() => browser.close());

// Runs a test with its own cluster, and with a function that opens pages. `nodes` is their number, or a function that starts them.
function withCluster(name, nodes, body) {
  test(name, { timeout: 300_000 }, async (context) => {
    const [cluster, pages] = [new Cluster(), []];
    context.after(() => Promise.all(pages.map((page) => page.close())).then(() => cluster.stop()));
    await (typeof nodes === "function" ? nodes(cluster) : cluster.start(nodes));
    await body(cluster, async (node, options) => pages[pages.push(await open(browser, node, options)) - 1]);
    assert.deepEqual(pages.flatMap((page) => page.faults), []);
  });
}

const records = (count, keyOf) => Array.from({ length: count }, (_, number) => `${JSON.stringify({ key: keyOf(number), value: "v".repeat(100) })}\n`).join("");
// The pixels by which the page, or one of its tables, is wider than its place.
const overflow = (page) => page.evaluate(() => Math.max(document.documentElement.scrollWidth - innerWidth,
  ...[...document.querySelectorAll(".scroll")].map((table) => table.scrollWidth - table.clientWidth)));

// Delays each sync of a node, until the returned process is killed.
const stall = (cluster, node, delay) => cluster.background("strace", "--follow-forks", "--attach", cluster.pid(node), "--output", "/dev/null",
  "--trace", "fdatasync", "--inject", `fdatasync:delay_enter=${delay}`);

withCluster("a stalled node is the headline and an event", 3, async (cluster, open) => {
  const leader = await cluster.leader();
  const stalled = (leader + 1) % 3;
  const page = await open(leader);
  await page.sees("#health", "All is well.");
  // Without writes, the page would have the disk tested only once a minute (C-175).
  cluster.background("raftkv", "bench", "update", "-c", 1, "--keys", 10, "--rate", 10, "--duration", 240);
  const tracer = stall(cluster, stalled, "5s");
  await page.sees("#health.bad", new RegExp(`^Node ${stalled} is stalled. .* tolerates no failure.*check its disk`));
  await page.sees("#events", `Node ${stalled} is stalled`);
  await page.keep("stalled");
  tracer.kill();
  await page.sees("#events", `Node ${stalled} is no longer stalled`);
  await page.sees("#health", "All is well.");
});

withCluster("a node that has had no leader since its start shows its log, and does not look empty", 3, async (cluster, open) => {
  const leader = await cluster.leader();
  // A node may have recorded that a write is committed, so the last one must stay uncommitted.
  for (const node of cluster.ids.filter((node) => node !== leader)) await cluster.signal(node, "SIGSTOP");
  await assert.rejects(cluster.run("--endpoints", `127.0.0.1:${port(leader, 0)}`, "--timeout", "2s", "update", "k", "v"));
  for (const node of cluster.ids) await cluster.run("dev", "kill", node);
  await cluster.run("dev", "restart", leader);
  const page = await open(leader);
  await page.sees("#nodes tr", /\?.*ends at \d+, last written \d\d:\d\d:\d\d/);
  await page.sees("#nodes", "keys unknown");
  await page.keep("waiting-log");
  assert.equal(await overflow(page), 0);
});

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
  await page.sees("#nodes tr", /down since \d\d:\d\d:\d\d/);
  assert.deepEqual(await page.locator("#events .down span, #events .connection span").allTextContents(), [`Node ${first} is down`]);
  await page.locator("figure .election").first().waitFor({ state: "attached" });
  await page.keep("node-down");

  await cluster.run("dev", "restart", first);
  await page.sees("#health", "All is well");
  await page.sees("#events", `Node ${first} started`);
  await page.sees("#events", new RegExp(`Node ${first} is back after \\d+ (s|min)`));

  // A node can catch up between two of the page's requests, so its disk holds it back until the page has shown it.
  const tracer = stall(cluster, first, "300s");
  await page.sees("#events", `Node ${first} is stalled`);
  await cluster.run({ input: records(300_000, (number) => `/registry/pods/${number}`) }, "import");
  await page.sees(`#picture .behind[data-node="${first}"]`, /\d behind|receiving a snapshot/);
  await page.keep("catching-up");
  tracer.kill();
  await page.locator(`#picture .follower[data-node="${first}"]`).waitFor();
  await page.sees("#health", "All is well");
  await page.sees("#nodes", "no backup was taken");
  await cluster.run("snapshot", "save", "backup.snap");
  await page.sees("#nodes", /last backup \d+ s ago/);
  await page.keep("healthy");
});

withCluster("a page that is opened after the leader's death shows that death and the load before it", 3, async (cluster, open) => {
  const first = await cluster.leader();
  const survivor = (first + 1) % 3;
  await cluster.run("bench", "update", "--keys", 10, "--rate", 500, "--duration", 8);
  await cluster.run("dev", "kill", first);
  for (let round = 0; round < 5; round++) {
    await cluster.run("update", "k", round, "--timeout", "60s");
    for (const node of [survivor, (first + 2) % 3]) await cluster.run("snapshot", "take", "--node", node, "--timeout", "60s");
  }
  const page = await open(survivor, { viewport: { width: 1280, height: 900 } });
  await page.sees("#nodes tr", "down since");
  await page.keep("opened-late");
  assert.equal(await overflow(page), 0);
  assert.equal(await page.locator("#events .snapshot").count(), 1);
  await page.sees("#events", `Node ${first} is down`);

  const plot = page.locator("figure:has-text('Requests by kind')");
  const rates = [];
  const isOfLoad = (rate) => rate > 300 && rate < 700;
  while (rates.length < 150 && !rates.some(isOfLoad)) {
    await plot.locator("svg").press("ArrowLeft");
    rates.push(Number(await plot.locator("li:has-text('writes in the log') b").textContent()));
  }
  assert.ok(rates.some(isOfLoad), rates.join());

  // A cluster in production has longer names and numbers.
  await page.route("**/api/overview*", async (route) => {
    const json = await (await route.fetch()).json();
    for (const node of json.nodes) Object.assign(node, { address: `raftkv-${node.id}.raftkv.shop.svc:7400`, applied_index: 1e12, behind: 12_345, uptime_ms: 6e6 });
    await route.fulfill({ json });
  });
  await page.sees("#nodes", "1,000,000,000,000");
  await page.keep("long-numbers");
  assert.equal(await overflow(page), 0);
  await page.unrouteAll({ behavior: "ignoreErrors" });
});

withCluster("a node shows the cluster without a majority, and the page notices the loss of its own node", 3, async (cluster, open) => {
  const page = await open(0, { colorScheme: "dark" });
  await page.sees("#health", "All is well");
  await Promise.all([1, 2].map((node) => cluster.run("dev", "kill", node)));
  await page.sees("#health.bad", /Writes fail.*start each node/);
  await page.waitForFunction(() => document.querySelectorAll("#picture .down").length === 2);
  // A client that keeps trying is refused at once, and that is no fast write.
  cluster.background("sh", "-c", `while :; do "${program}" update k v --timeout 1s; done`);
  await page.sees("figure:has-text('Requests by kind') .legend", /failed [1-9]/);
  assert.doesNotMatch(await page.locator("figure:has-text('Requests by kind') .legend").textContent(), /(write|lease) [1-9]/);
  // The first write may have been accepted, and has a latency.
  await page.locator("figure:has-text('Latency') .legend", { hasNotText: /write p\d+ \d/ }).waitFor({ state: "attached" });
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
    // A slash in the key makes a folder.
    for (const part of text.match(/[^/]*\/|[^/]+/g)) await page.locator("#view td a").filter({ has: page.getByText(part, { exact: true }) }).click();
    await page.locator(".versions").waitFor();
    assert.equal(await page.locator("#view h2 .path").textContent(), text);
    await page.keep("hostile-keys");
    await page.view("All keys");
  }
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
  await page.sees("tr", /^22-\d+127.0.0.1:\d+defaultetcdno11/);
  await page.keep("clients");
  cluster.background("raftkv", "bench", "update", "--keys", 3, "--rate", 500, "--duration", 120);
  await page.view("Top");
  await page.sees("section:has-text('Hottest keys') a", "/00000000002");
  await page.keep("top");

  await page.reload();
  for (const key of [...Array(6).fill("Tab"), "Enter"]) await page.keyboard.press(key);
  await page.locator("input[name=prefix]").waitFor();
  for (const key of ["Tab", "Tab", "Enter", "Tab"]) await page.keyboard.press(key);
  await page.keyboard.type("user:29\n");
  await page.waitForFunction(() => document.querySelectorAll("#view tbody tr").length === 11);
  assert.equal(await page.locator("html.dark").count(), 1);
  await page.view("Cluster");
  await page.locator("figure svg").first().press("ArrowLeft");
  await page.sees("figcaption", /at \d\d:\d\d:\d\d/);
  await page.keep("dark");

  const phone = await open(2, { viewport: { width: 360, height: 740 } });
  for (const [view, text] of [["Cluster", "version"], ["Usage", "user:"], ["Top", "/00000000002"], ["Clients", "etcd"], ["Leases", "nightly"], ["Keys", "registry"]]) {
    await phone.view(view);
    await phone.sees("main > div:visible", text);
    assert.equal(await overflow(phone), 0, view);
    await phone.keep(`phone-${view.toLowerCase()}`);
  }
});

withCluster("keys are browsed by folder, and values appear only in an open key, with diffs", 1, async (cluster, open) => {
  await cluster.run("history", "on");
  await cluster.run({ input: records(2500, (number) => `/registry/pods/${number}`) + records(120, (number) => `/registry/secrets/${number}`) }, "import");
  const settings = (pool, extra) => `host: db1\nport: 5432\nuser: app\npassword: canary\nssl: true\nretries: 3\npool: ${pool}\n${extra}`;
  for (let pool = 1; pool <= 24; pool++) await cluster.run("update", "app/db.yaml", settings(pool, ""));
  await cluster.run("update", "app/db.yaml", settings(50, "timeout: 2s\n"));
  for (const replicas of [3, 5]) await cluster.run("update", "app/web.json", JSON.stringify({ note: "n ".repeat(200), replicas, image: `web:${replicas}` }));
  for (const byte of ["00", "01"]) await cluster.run("update", "app/blob", `hex:6b3873${byte.repeat(3000)}`);
  for (const [name, viewport] of [["", { width: 1320, height: 960 }], ["phone-", { width: 390, height: 780 }]]) {
    const page = await open(0, { viewport });
    const keep = async (what) => assert.equal(await page.keep(name + what).then(() => overflow(page)), 0, what);
    await page.view("Keys");
    await page.sees("tr", /^\/registry\/2,620/);
    await page.getByRole("link", { name: "app/" }).click();
    await page.sees("tr", /^db.yaml/);
    assert.doesNotMatch(await page.locator("#view").textContent(), /canary/);
    await keep("folder");
    await page.view("db.yaml");
    await page.sees(".value", "password: canary");
    const newest = page.locator(".versions li").first();
    assert.deepEqual(await newest.locator(".removed, .added").allTextContents(), ["-pool: 24", "+pool: 50", "+timeout: 2s"]);
    await keep("key");
    await page.view("Older versions");
    await page.sees(".versions li:last-child", "written");
    assert.deepEqual(await page.locator(".versions .added mark").allTextContents(), ["6", "5", "4", "3", "2"]);
    await page.view("app/");
    await page.view("web.json");
    await page.sees(".diff", "replicas");
    assert.deepEqual(await page.locator(".diff mark").allTextContents(), ["3", "3", "5", "5"]);
    await keep("json");
    await page.view("app/");
    await page.view("blob");
    await page.sees(".dump", "000bb0  01 01");
    await keep("binary");
    await page.view("All keys");
    for (const folder of ["/registry/", "secrets/"]) await page.locator("#view td").getByRole("link", { name: folder }).click();
    await page.view("Next page");
    await page.waitForFunction(() => document.querySelectorAll("#view tbody tr").length === 20);
  }
});

const press = (scope, name) => scope.getByRole("button", { name }).first().click();
const openKey = async (page, key) => {
  await page.evaluate((hash) => (location.hash = hash), `#keys?key=${encodeURIComponent(key)}`);
  await page.sees("#view h2 .path", key);
};

withCluster("a value of the largest size is shown and compared as a whole", 1, async (cluster, open) => {
  const MIB = 1 << 20;
  const write = (key, input) => cluster.run({ input }, "update", key, "-");
  const lines = (first, last) => [`first: ${first}`, ...Array.from({ length: 39_000 }, (_, line) => `<b>line</b> ${line} ä😀`), `last: ${last}`].join("\n");
  const json = (middle, last) => JSON.stringify([...Array(100_000).keys(), middle, ...Array(70_000).keys(), last]);
  const binary = (last) => Buffer.concat([Buffer.alloc(MIB - 1, 0xff), Buffer.from([last])]);
  const secret = (password) => JSON.stringify({ kind: "Secret", apiVersion: "v1", data: { filler: "x".repeat(300_000), password } });
  const versions = {
    lines: [lines("old", "old"), lines("new", "new")], json: [json("one", "two"), json("three", "four")], binary: [binary(1), binary(2)],
    secret: [secret("first"), secret("canary")], tabs: ["\n".repeat(MIB), "a\t".repeat(MIB / 2)],
  };
  for (const [key, values] of Object.entries(versions)) for (const value of values) await write(key, value);
  const page = await open(0);
  const [value, newest] = [page.locator("#view .card").first(), page.locator(".versions li").first()];
  const showsChanges = async (key, marks) => {
    await openKey(page, key);
    await press(newest, "Compare the whole values");
    await newest.locator(".added mark", { hasText: marks.at(-1) }).nth(marks.filter((mark) => mark === marks.at(-1)).length - 1).waitFor();
    assert.deepEqual(await newest.locator("mark").allTextContents(), marks);
  };

  await showsChanges("lines", ["old", "new", "old", "new"]);
  await page.sees("#view", "These are the first 16 KiB of");
  await press(value, "Show the whole value");
  await page.sees(".piece:last-child", "last: new");
  assert.ok((await value.locator(".value").textContent()) === versions.lines[1]);
  assert.equal(await page.locator("#view b").count(), 0);
  await page.keep("whole-value");
  await showsChanges("json", ["one", "two", "three", "four"]);

  await openKey(page, "binary");
  await press(value, "Show the whole value");
  await page.sees(".dump:last-child", /0ffff0  (ff ){15}02/);
  await newest.getByText("Compare these binary values").click();
  await press(newest, "Compare the whole values");
  await page.sees(".diff .added", "0fffff  02");
  await page.keep("whole-binary");

  await openKey(page, "secret");
  assert.doesNotMatch(await page.locator("#view").textContent(), /canary/);
  await newest.getByText("Compare the Secret's data too").click();
  await press(newest.locator("details"), "Compare the whole values");
  await page.sees(".diff .added", "password: canary");

  await openKey(page, "tabs");
  await press(value, "Show the whole value");
  await press(newest, "Compare the whole values");
  for (const scope of [value, newest]) await scope.getByRole("button", { name: "Show more" }).waitFor();
  // An element for each line and each tab would stall the page.
  assert.ok((await page.evaluate(() => document.querySelectorAll("#view *").length)) < 150_000);

  await openKey(page, "json");
  await write("json", "short");
  await cluster.run("history", "off");
  await press(value, "Show the whole value");
  await page.sees("[role=alert]", "reload the key");
});

withCluster("Keys and History say how old they are, and reload", 1, async (cluster, open) => {
  await cluster.run("put", "brief", "v", "--ttl", "1h");
  const page = await open(0);
  await page.clock.install();
  await openKey(page, "brief");
  await page.sees("#view", "expires in 60 min");
  await page.clock.fastForward("02:00:00");
  await page.sees("#view", /expired at .*, unless it was renewed/);
  await page.sees("#age", "Loaded 2 h ago");
  await page.keep("expired");
  await cluster.run("remove", "brief");
  await press(page, "Reload");
  await page.sees("#view", "This key does not exist now");
  for (const view of ["Keys", "History"]) {
    await page.view(view);
    await page.sees(`body:has(nav [aria-current]:text-is("${view}")) #view .card`, view === "Keys" ? "No key has" : "brief");
    await page.sees("#age", /Loaded \d+ s ago/);
    await cluster.run("put", `new-in-${view}`, "v");
    await page.view(view);
    await page.sees("tr", `new-in-${view}`);
  }
});

withCluster("one write is visible in the plots, and objects of Kubernetes are readable", 1, async (cluster, open) => {
  const page = await open(0);
  const stored = (kind, password) => JSON.stringify({ kind, apiVersion: "v1", metadata: { name: "login" }, data: { password } });
  await cluster.run("update", "/registry/secrets/shop/login", stored("Secret", "first"));
  await page.waitForFunction(() => [...document.querySelectorAll("figure .dots")].some((dots) => dots.getAttribute("d")));
  await page.keep("quiet");
  await cluster.run("update", "/registry/secrets/shop/login", stored("Secret", "canary"));
  await page.evaluate(() => (location.hash = "#keys?key=%2Fregistry%2Fsecrets%2Fshop%2Flogin"));
  await page.sees(".value", "password: (hidden)");
  assert.doesNotMatch(await page.locator("#view").innerText(), /canary/);
  await page.getByText("Compare the Secret's data too").click();
  await page.sees(".diff .added", "password: canary");
  await page.keep("secret");
});

withCluster("the history marks a large removal, and its command undoes it", 1, async (cluster, open) => {
  await cluster.run("history", "on");
  await cluster.run({ input: records(40_000, (number) => `my app/${number}`) }, "import");
  await cluster.run("remove", "--prefix", "my app/");
  for (let number = 0; number < 3; number++) await cluster.run("update", "<b>other</b>", number);
  let command;
  for (const [name, viewport] of [["", { width: 1320, height: 960 }], ["phone-", { width: 390, height: 780 }]]) {
    const page = await open(0, { viewport });
    await page.view("History");
    await page.sees("tr", /\d\d:\d\d:\d\d1 changed<b>other<\/b>default/);
    assert.deepEqual(await page.locator("#view .bad").allTextContents(), ["40,000 removed"]);
    assert.equal(await page.keep(`${name}history`).then(() => overflow(page)), 0);
    await page.locator("tr", { hasText: "40,000 removed" }).getByRole("link").click();
    await page.sees("tr", /^my app\/0removed/);
    assert.equal(await page.keep(`${name}removed-keys`).then(() => overflow(page)), 0);
    await page.view("Next page");
    await page.view("my app/10087");
    await page.getByText("Show this value").click();
    await page.sees(".value", "v".repeat(100));
    await page.locator("nav").getByRole("link", { name: "History" }).click();
    await page.getByRole("link", { name: "other" }).first().click();
    await page.sees(".versions h3", /\d\d:\d\d:\d\d · by default/);
    await page.evaluate(() => (location.hash = "#history?prefix=my%20app%2F1&removals=1"));
    await page.sees("#view .bad", "11,111 removed");
    command = await page.locator("#view td code").textContent();
  }
  await cluster.run(...command.split(" ").slice(1), "--yes", "--plan", "undo.plan");
  const page = await open(0);
  await page.view("Keys");
  await page.sees("tr", /^my app\/11,111/);
});

withCluster("a hung node is one event, and its slow requests are explained", 3, async (cluster, open) => {
  const leader = await cluster.leader();
  const [hung, other] = [1, 2].map((offset) => (leader + offset) % 3);
  const page = await open(leader);
  await page.sees("h1", "raftkv-dev");
  await cluster.signal(hung, "SIGSTOP");
  await page.sees("#events", `Node ${hung} hangs or is cut off`);
  await page.keep("hung");
  await cluster.signal(other, "SIGSTOP");
  await cluster.run("--endpoints", `127.0.0.1:${port(leader, 0)}`, "--timeout", "2s", "update", "app/stalled", "v").catch(() => {});
  for (const node of [hung, other]) await cluster.signal(node, "SIGCONT");
  await page.sees("#events", `Node ${hung} is back after`);
  assert.equal(await page.locator("#events li", { hasText: `Node ${hung} hangs` }).count(), 1);
  await cluster.run("clients", "limit", "user=default", "requests=10");
  cluster.background("raftkv", "bench", "update", "--keys", 3, "--duration", 120);
  await page.view("Top");
  await page.sees("section:has-text('Slow requests') tr", /replicate.*unknown/);
  await page.sees("section:has-text('Clients by') tr", "limited");
  await page.keep("slow");
  await page.setViewportSize({ width: 390, height: 780 });
  await page.keep("phone-slow");
  assert.equal(await overflow(page), 0);
});

withCluster("behind a forwarded port, the page offers a login before it shows keys", (cluster) => cluster.startForwarded(), async (cluster, open) => {
  await cluster.run("put", "canary", "its value");
  const page = await open(1);
  await page.sees("#health", "All is well");
  for (const view of ["Usage", "Top", "Clients", "Leases", "History", "Keys"]) {
    await page.view(view);
    await page.sees(`body:has(nav [aria-current]:text-is("${view}")) #view section:has(button) code`, "raftkv user add NAME");
    assert.doesNotMatch(await page.locator("main").textContent(), /canary/);
  }
  await page.keep("login");
  await cluster.run({ input: PASSWORD }, "user", "add", "ann", "--new-password-file", "-");
  // This answers the browser's dialog from now on.
  await page.context().setHTTPCredentials({ username: "ann", password: PASSWORD });
  await page.getByRole("button", { name: "Log in" }).click();
  await page.view("canary");
  await page.sees(".value", "its value");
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
  await page.sees("tr", /^own/);
});
