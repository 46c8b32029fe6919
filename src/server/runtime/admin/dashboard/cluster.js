// Shows the state of the cluster: the sentence about its health, the picture and the table of nodes.

const isUp = (node) => node.role !== "down" && node.role !== "denied";
const downSince = (node) => (node.down_since_ms == null ? null : `since ${moment(node.down_since_ms)}`);
const leaderOf = (nodes) => nodes.filter((node) => node.role === "leader").sort((one, other) => other.term - one.term)[0];

// The title of the page, by which the tabs of several clusters are told apart.
let title = "raftkv";

function drawName({ cluster_name: name, cluster_id: id, node }) {
  title = name ? `${name} · raftkv` : "raftkv";
  const source = `${name || !id ? "" : `cluster ${id}, `}seen from node ${node}`;
  update(byId("name"), name ? html("bdi", {}, name) : "raftkv", " ", html("span", { title: id && `cluster ${id}` }, source));
}

function showHealth(state, sentence, details = []) {
  byId("health").className = state;
  update(byId("health"), html("h2", {}, sentence), details.length > 0 && html("ul", {}, details.map((text) => html("li", {}, message(capitalized(text))))));
  document.title = state === "good" ? title : `⚠ ${title}`;
}

function drawHealth({ node: source, knows_leader: knowsLeader, problems, nodes, failures_tolerated: tolerated, witness }) {
  const leader = leaderOf(nodes);
  const texts = [...problems.map((problem) => problem.text), witness].filter(Boolean);
  const isPartial = knowsLeader && nodes.some((node) => node.role === "denied");
  if (isPartial) return showHealth("warning", `Some nodes run, but give node ${source} no report.`, texts);
  if (!leader || tolerated == null) return showHealth("bad", `Writes fail: node ${source} finds no leader${witness ? "" : " that has a majority"}.`, texts);
  const up = nodes.filter(isUp).length;
  const roles = nodes.length === 1 ? `Node ${leader.id} is the only node` : `Node ${leader.id} leads, ${up} of ${nodes.length} nodes are up`;
  const failure = up < nodes.length ? "further failure" : "failure";
  const failures = tolerated === 0 ? `no ${failure}` : plural(tolerated, failure);
  const facts = `${roles}, and the cluster tolerates ${failures}.`;
  if (problems.length === 0) return showHealth("good", `All is well. ${facts}`, texts);
  const headlines = headlinesOf(problems);
  if (headlines.length > 0) return showHealth("bad", `${headlines.join(" ")} ${facts}`, texts);
  showHealth("warning", `Attention is needed. ${facts}`, texts);
}

// The sentences about the problems that make writes fail or wait, or leave them on one disk, although all nodes may be up.
function headlinesOf(problems) {
  const has = (kind) => problems.some((problem) => problem.kind === kind);
  const stalled = problems.filter((problem) => problem.kind === "stalled").flatMap((problem) => problem.nodes);
  return [
    has("alone") && "New writes are on one disk.",
    has("state_full") && "The store is full.",
    !has("state_full") && has("writes_refused") && "Writes are refused.",
    stalled.length > 0 && (stalled.length === 1 ? `Node ${stalled[0]} is stalled.` : `Nodes ${stalled.join(", ")} are stalled.`),
  ].filter(Boolean);
}

// Under load a follower always lacks the newest entries. It counts as catching up only if it lacks more than a moment's worth of them.
function isCatchingUp(node, writesPerSecond) {
  const isEmptyMember = node.behind === null && node.term > 0;
  return isUp(node) && node.role !== "leader" && (node.details?.is_installing_snapshot || isEmptyMember || node.behind > Math.max(100, writesPerSecond / 2));
}

// The largest lag of each node since it began to catch up.
const largestLags = new Map();

function drawPicture(nodes, syncTimeOf, writesPerSecond) {
  const radius = nodes.length > 5 ? 22 : 27;
  const places = new Map(nodes.map((node, index) => {
    const angle = (2 * Math.PI * index) / nodes.length - (nodes.length === 2 ? Math.PI / 2 : 0);
    const [width, height, middle] = nodes.length === 1 ? [0, 0, 140] : nodes.length === 3 ? [125, 98, 168] : [128, 78, 148];
    return [node, { x: Math.round(180 + width * Math.sin(angle)), y: Math.round(middle - height * Math.cos(angle)) }];
  }));
  const leader = leaderOf(nodes);
  const link = (one, other) => {
    const [from, to] = other === leader ? [other, one] : [one, other];
    const isConnected = isUp(from) && isUp(to) && from.connected.includes(to.id);
    const kind = !isConnected ? "broken" : from === leader && "flow";
    return svg("line", { class: kind, x1: places.get(from).x, y1: places.get(from).y, x2: places.get(to).x, y2: places.get(to).y });
  };
  const shape = (node) => {
    const { x, y } = places.get(node);
    const isBehind = isCatchingUp(node, writesPerSecond);
    largestLags.set(node.id, isBehind ? Math.max(node.behind, largestLags.get(node.id) ?? 0, 1) : 0);
    const percent = node.behind === null ? 0 : Math.round(100 * (1 - node.behind / largestLags.get(node.id)));
    const lag = node.details?.is_installing_snapshot ? "receiving a snapshot" : node.behind === null ? "nothing applied" : `${count(node.behind)} behind`;
    const caption = !isUp(node) ? downSince(node) ?? "" : isBehind ? lag : syncTimeOf(node) == null ? `term ${node.term}` : `sync ${latency(syncTimeOf(node))}`;
    // The labels stand on the side that faces away from the links.
    const top = y < 135 ? -radius - 23 : radius + 18;
    return svg("g", { class: isBehind ? "behind" : node.role, transform: `translate(${x} ${y})`, "data-node": node.id },
      svg("circle", { r: radius }),
      isBehind && svg("circle", { class: "progress", r: radius, pathLength: 100, "stroke-dasharray": `${percent} 100`, transform: "rotate(-90)" }),
      svg("text", { class: "id", y: 7 }, String(node.id)),
      svg("text", { class: "role", y: top }, isBehind ? "catching up" : node.role),
      svg("text", { class: "caption", y: top + 15 }, caption));
  };
  const label = nodes.map((node) => `node ${node.id}: ${node.role}`).join(", ");
  const links = nodes.flatMap((one, index) => nodes.slice(index + 1).map((other) => link(one, other)));
  update(byId("picture"), svg("svg", { viewBox: "0 0 360 290", role: "img", "aria-label": label }, links, nodes.map(shape)));
}

// A node remembers only the backups that it has sent since it started.
function lastBackup(nodes) {
  const reports = nodes.map((node) => node.details).filter(Boolean);
  // An archiver reports to one node at a time, so the least lag of an archive is the newest.
  const lags = new Map();
  for (const [name, lag] of reports.flatMap((details) => Object.entries(details.archive_lags))) lags.set(name, Math.min(lag, lags.get(name) ?? lag));
  const state = (lag) => (lag === 2 ** 32 - 1 ? "not known to work" : `${duration(lag * 1000)} behind`);
  if (lags.size > 0) return [...lags].map(([name, lag]) => `the archive ${name} is ${state(lag)}`).join(" · ");
  const ages = reports.filter((details) => details.last_backup_ms != null).map((details) => details.now_ms - details.last_backup_ms);
  if (ages.length === 0) return "no backup was taken from the running nodes since they started";
  return `last backup ${duration(Math.max(0, Math.min(...ages)))} ago`;
}

function drawNodes(nodes) {
  const ifUp = (cell) => (node) => (isUp(node) ? cell(node) : "–");
  const versions = new Set(nodes.filter(isUp).map((node) => node.version));
  // A node that has had no leader since its start has not applied its log, so its keys are unknown.
  const isUnapplied = (node) => node.waiting_log?.last_index > node.applied_index;
  const ifApplied = (cell) => ifUp((node) => (isUnapplied(node) ? "?" : cell(node)));
  const logOf = ({ last_index: last, last_written_ms: written }) => `ends at ${count(last)}${written == null ? "" : `, last written ${moment(written)}`}`;
  const source = leaderOf(nodes) ?? nodes.find((node) => isUp(node) && !isUnapplied(node));
  update(byId("nodes"), table(nodes, {
    Node: (node) => [html("b", {}, String(node.id)), " ", html("span", { class: "muted", title: node.address }, node.address)],
    Role: (node) => html("span", { class: `tag ${node.role}` }, node.role, downSince(node) && html("small", {}, ` ${downSince(node)}`)),
    "#Term": ifUp((node) => count(node.term)),
    "#Applied": ifApplied((node) => count(node.applied_index)),
    "#Lag": ifApplied((node) => (node.behind === null ? "–" : count(node.behind))),
    "#Up": ifUp((node) => duration(node.uptime_ms)),
    ...(nodes.some((node) => node.waiting_log) && { Log: (node) => (node.waiting_log ? logOf(node.waiting_log) : "–") }),
    ...(versions.size > 1 && { Version: ifUp((node) => node.version) }),
  }), note(`${source ? plural(source.keys, "key") : "keys unknown"} · version ${[...versions].join(" and ")} · ${lastBackup(nodes)}`));
}
