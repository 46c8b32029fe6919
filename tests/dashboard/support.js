// Starts a local cluster and a browser for the tests of the dashboard.

const { execFile, execFileSync, spawn } = require("node:child_process");
const { once } = require("node:events");
const { mkdtempSync, readFileSync, readdirSync, rmSync } = require("node:fs");
const { connect, createServer } = require("node:net");
const { tmpdir } = require("node:os");
const { join } = require("node:path");
const { pipeline } = require("node:stream");
const { setTimeout } = require("node:timers/promises");
const { chromium } = require("playwright-core");

const [program, basePort, screenshots] = process.argv.slice(2);
const port = (node, offset) => Number(basePort) + 10 * node + offset;

class Cluster {
  #directory = mkdtempSync(join(tmpdir(), "raftkv-dashboard-"));
  #background = [];
  #forwarder = null;
  #options = { cwd: this.#directory, env: { PATH: process.env.PATH, ETCDCTL_API: "3", RAFTKV_PROFILE: "none" }, maxBuffer: 1 << 26 };

  async start(nodes) {
    this.ids = Array.from({ length: nodes }, (_, id) => id);
    this.#options.env.RAFTKV_ENDPOINTS = this.ids.map((id) => `127.0.0.1:${port(id, 0)}`).join();
    await this.run("dev", "start", "--etcd", "--nodes", nodes, "--base-port", basePort);
    return this;
  }

  // Runs a command and returns its output. A first argument that is an object gives the standard input and further variables.
  run(...all) {
    const { input = "", variables } = typeof all[0] === "object" ? all.shift() : {};
    const options = { ...this.#options, env: { ...this.#options.env, ...variables } };
    return new Promise((resolve, reject) => {
      const child = execFile(program, all.map(String), options, (error, output) => (error ? reject(error) : resolve(output)));
      child.stdin.on("error", () => {}).end(input);
    });
  }

  // Starts a program that runs until it is killed or the cluster is stopped.
  background(name, ...all) {
    const child = spawn(name === "raftkv" ? program : name, all.map(String), { ...this.#options, stdio: "ignore" });
    this.#background.push({ child, exit: once(child, "exit") });
    return child;
  }

  // Starts a node with default settings, which `dev` does not have, and forwards node 1's admin port to its own, as `ssh -L` does.
  async startForwarded() {
    this.#options.env.RAFTKV_ENDPOINTS = `127.0.0.1:${port(0, 0)}`;
    this.background("raftkv", "serve", "--id", 0, "--peers", `0=127.0.0.1:${port(0, 0)}/127.0.0.1:${port(0, 1)}`, "--data", "node-0");
    await this.run("scan", "--timeout", "60s");
    this.#forwarder = createServer((near) => pipeline(near, connect(port(0, 2), "127.0.0.1"), near, () => {}));
    await once(this.#forwarder.listen(port(1, 2), "127.0.0.1"), "listening");
    return this;
  }

  pid(node) {
    const { processes } = JSON.parse(readFileSync(join(this.#directory, "raftkv-dev", "cluster.json")));
    return processes.find(({ id }) => id === node).pid;
  }

  // A process keeps running for a moment after SIGSTOP, so this waits for all its threads.
  async signal(node, name) {
    const pid = this.pid(node);
    process.kill(pid, name);
    const isStopped = (thread) => /\) T /.test(readFileSync(`/proc/${pid}/task/${thread}/stat`, "utf8"));
    while (name === "SIGSTOP" && !readdirSync(`/proc/${pid}/task`).every(isStopped)) await setTimeout(5);
  }

  async leader() {
    return JSON.parse(await this.run("status", "-o", "json")).nodes.find((node) => node.role === "leader").id;
  }

  async stop() {
    // A benchmark removes its keys when it is stopped, and must not reach the next cluster on these ports.
    this.#background.forEach(({ child }) => child.kill());
    await Promise.all(this.#background.map(({ exit }) => exit));
    if (this.#forwarder) this.#forwarder.close();
    else await this.run("dev", "wipe");
    rmSync(this.#directory, { recursive: true });
  }
}

function startBrowser() {
  const executablePath = execFileSync("sh", ["-c", "command -v chromium"]).toString().trim();
  return chromium.launch({ executablePath, args: ["--disable-quic", "--disable-background-networking", "--disable-component-update"] });
}

// Opens the dashboard of a node. `page.faults` collects script errors, policy violations, dialogs and requests to other addresses.
async function open(browser, node, options = {}) {
  const page = await browser.newPage({ viewport: { width: 1320, height: 960 }, colorScheme: "light", ...options });
  const address = `http://127.0.0.1:${port(node, 2)}/`;
  page.setDefaultTimeout(60_000);
  page.faults = [];
  page.on("pageerror", (error) => page.faults.push(error.stack));
  page.on("dialog", (dialog) => page.faults.push(`a dialog: ${dialog.message()}`));
  page.on("console", (line) => line.type() === "error" && !line.text().startsWith("Failed to load resource") && page.faults.push(line.text()));
  page.on("request", (request) => request.url().startsWith(address) || page.faults.push(`a request to ${request.url()}`));
  page.sees = (selector, text) => page.locator(selector, { hasText: text }).first().waitFor();
  page.view = (name) => page.getByRole("link", { name, exact: true }).click();
  page.keep = (name) => page.screenshot({ path: join(screenshots, `${name}.png`), fullPage: true });
  await page.goto(address);
  return page;
}

module.exports = { Cluster, open, port, program, startBrowser };
