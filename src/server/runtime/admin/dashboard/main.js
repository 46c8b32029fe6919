// Asks the node for reports, and switches between the views.

const [STALE_MS, REPORT_TIMEOUT_MS] = [3000, 10_000];
// For a while after a node's role or the health has changed, the page asks more often, so that an election can be followed.
const [CALM_MS, EVENTFUL_MS, EVENTFUL_FOR_MS] = [1000, 250, 10_000];

class LoginNeeded extends Error {}

async function report(query, signal, headers = {}) {
  // `location.origin` leaves out a user and password in the page's address, which `fetch` would refuse.
  const address = new URL(`api/${query}`, location.origin + location.pathname);
  const response = await fetch(address, { signal, headers }).catch(() => null);
  if (!response) throw new Error("The node does not answer.");
  if (response.ok) return response.json();
  const why = capitalized((await response.text()).trim());
  throw response.status === 401 ? new LoginNeeded(why) : new Error(why);
}

// A page in a hidden tab asks for nothing.
async function pause(ms) {
  await new Promise((resume) => setTimeout(resume, ms));
  while (document.hidden) await new Promise((resume) => document.addEventListener("visibilitychange", resume, { once: true }));
}

const VIEWS = new Map(Object.entries({ usage: usageView, top: topView, clients: clientsView, leases: leasesView, keys: keysView, history: historyView }));
const timeline = new Timeline();
let overview = null;
let spanMs = KEPT_MS;

function drawOverview() {
  if (!overview || byId("overview").hidden) return;
  const { nodes } = overview;
  const syncTimeOf = (node) => timeline.newest(node.id)?.sync_us?.p50;
  drawPicture(nodes, syncTimeOf, nodes.reduce((sum, node) => sum + (timeline.newest(node.id)?.kinds.write ?? 0), 0));
  drawNodes(nodes);
  drawEvents(timeline);
  SPANS_MS.forEach((span, index) => byId("spans").children[index].setAttribute("aria-pressed", span === spanMs));
  // The samples of a young cluster fill the plots, however long the chosen span is.
  drawPlots(timeline, nodes, Math.min(spanMs, Math.max(SPANS_MS[0], timeline.coveredMs())));
}

function showUnknown(why) {
  const source = overview ? `node ${overview.node}` : "this node";
  const remedy = "The page keeps asking. The admin port of any other node shows the whole cluster too.";
  document.body.classList.add("stale");
  showHealth("bad", `The state of the cluster is unknown, because ${source} does not report it.`, [why, remedy]);
}

async function followCluster() {
  for (let [state, changedAt] = [null, 0]; ; await pause(Date.now() - changedAt < EVENTFUL_FOR_MS ? EVENTFUL_MS : CALM_MS)) {
    const seconds = timeline.secondsMissing();
    const timer = setTimeout(showUnknown, STALE_MS, "The node does not answer.");
    const answer = await report(`overview?seconds=${seconds}`, AbortSignal.timeout(REPORT_TIMEOUT_MS)).catch((error) => showUnknown(error.message));
    clearTimeout(timer);
    if (!answer) continue;
    document.body.classList.remove("stale");
    overview = answer;
    timeline.add(overview, seconds);
    drawName(overview);
    drawHealth(overview);
    drawOverview();
    const next = [overview.nodes.map((node) => node.role), overview.problems.map((problem) => problem.kind)].join();
    [state, changedAt] = [next, state == null || state === next ? changedAt : Date.now()];
  }
}

// The browser opens its dialog for a password only after the page has said why, and the user has pressed the button.
let viewHeaders = { "Raftkv-No-Dialog": "1" };

function loginCard(why) {
  const onclick = () => {
    viewHeaders = {};
    openView();
  };
  return card("Login needed", note(message(why)), html("p", {}, html("button", { type: "submit", onclick }, "Log in")));
}

// Ends the requests of the view that is open. They have no timeout, which would close the browser's dialog for the password.
let viewRequests = new AbortController();

const reloadButton = html("button", { type: "button", onclick: openView }, "Reload");

// A view that does not repeat its requests says how old it is.
function ageLine() {
  const loadedAt = Date.now();
  return html("p", { id: "age", class: "muted" }, ticking(() => `Loaded ${duration(Date.now() - loadedAt)} ago, at ${moment(loadedAt)}.`), " ", reloadButton);
}

async function openView() {
  viewRequests.abort();
  const { signal } = (viewRequests = new AbortController());
  const [, name, query] = location.hash.match(/^#?([^?]*)\??(.*)$/);
  const view = VIEWS.get(name)?.(Object.fromEntries(query.split("&").map((pair) => pair.match(/^([^=]*)=?(.*)$/).slice(1))));
  for (const link of document.querySelectorAll("nav a")) {
    if (link.hash === `#${view ? name : "cluster"}`) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  [byId("overview").hidden, byId("view").hidden] = [Boolean(view), !view];
  if (!view) return drawOverview();
  const [content, focused] = [html("div", { class: "content" }, note("Loading…")), document.activeElement];
  const bar = [view.form, !view.everyMs && ageLine()].filter(Boolean);
  byId("view").replaceChildren(...(bar.length > 0 ? [html("div", { id: "bar" }, bar)] : []), content);
  if (focused === reloadButton) reloadButton.focus();
  else if (focused.form) view.form?.elements.prefix.focus();
  do {
    const show = (...children) => update(content, children);
    try {
      await view.load((query) => report(query, signal, viewHeaders), show);
    } catch (error) {
      if (error instanceof LoginNeeded) return show(loginCard(error.message));
      show(html("p", { class: "card error", role: "alert" }, message(error.message)));
    }
    await pause(view.everyMs);
  } while (view.everyMs && !signal.aborted);
}

function followTheme() {
  const [system, classes] = [matchMedia("(prefers-color-scheme: dark)"), document.documentElement.classList];
  const set = (isDark) => update(byId("theme"), classes.toggle("dark", isDark) ? "Light" : "Dark");
  set(system.matches);
  system.addEventListener("change", () => set(system.matches));
  byId("theme").addEventListener("click", () => set(!classes.contains("dark")));
}

const spanButton = (span) => html("button", { type: "button", onclick: () => { spanMs = span; drawOverview(); } }, `${span / 60_000} min`);
byId("spans").append(...SPANS_MS.map(spanButton));
byId("plots").append(...Object.values(plots).map((plot) => plot.element));
addEventListener("hashchange", openView);
// A link to the address that is open changes nothing by itself.
for (const link of document.querySelectorAll("nav a")) link.addEventListener("click", () => link.hash === location.hash && openView());
addEventListener("resize", drawOverview);
followTheme();
openView();
followCluster();
