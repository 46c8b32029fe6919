// Collects the samples and events of all nodes, and shows them as plots and as a list.

// These equal `TIMELINE_STEP_MS` and `TIMELINE_MS` in the server.
const [STEP_MS, KEPT_MS] = [2000, 900_000];
const SPANS_MS = [60_000, 300_000, KEPT_MS];
const EVENTS_SHOWN = 100;

// A node sends an event as a kind and a sentence. Only these three tests read the sentence.
// Under load, each node takes a snapshot every few seconds.
const isRoutine = (event) => event.kind === "snapshot" && event.text.includes("took a snapshot");
const isNewLeader = (event) => event.kind === "election" && event.text.includes("leads in");
const isOfTerm = (event) => /term \d/.test(event.text);

const newestFirst = (one, other) => other.at_ms - one.at_ms;

// All times are those of the node that serves the page.
class Timeline {
  now = 0;
  // By the number of the step, then by node.
  #samples = new Map();
  // Newest first.
  events = [];
  // The failures of nodes and links. The server judges them anew for each overview.
  outages = [];
  // When each node that was up at the last overview has answered.
  #answered = new Map();

  // The number of past seconds that the next overview must include.
  secondsMissing() {
    const oldest = Math.min(...this.#answered.values());
    return Math.ceil(Math.min(KEPT_MS, Number.isFinite(oldest) ? Date.now() - oldest + STEP_MS : KEPT_MS) / 1000);
  }

  add({ node: source, nodes, outages }, secondsAsked) {
    this.outages = outages;
    this.now = nodes.find((node) => node.id === source)?.details?.now_ms ?? Date.now();
    const answered = new Map();
    for (const { id, details } of nodes.filter((node) => node.details)) {
      // A node that was cut off has older samples and events, so the next overview asks for everything.
      answered.set(id, this.#answered.has(id) || secondsAsked * 1000 >= KEPT_MS ? Date.now() : 0);
      const skew = Math.trunc((this.now - details.now_ms) / STEP_MS) * STEP_MS;
      for (const sample of details.samples) {
        const step = Math.round((sample.at_ms + skew) / STEP_MS);
        this.#samples.set(step, (this.#samples.get(step) ?? new Map()).set(id, sample));
      }
      details.events.forEach((event) => this.#addEvent({ ...event, at_ms: event.at_ms + skew }));
    }
    this.#answered = answered;
    for (const step of this.#samples.keys()) if (step * STEP_MS < this.now - KEPT_MS) this.#samples.delete(step);
    // Only the newest routine event is kept, so that such events cannot push a failure out of sight.
    const newestRoutine = this.events.sort(newestFirst).find(isRoutine);
    this.events = this.events.filter((event) => !isRoutine(event) || event === newestRoutine).slice(0, EVENTS_SHOWN);
  }

  // Several nodes report the same event, with the same text. An event of a term happens only once.
  #addEvent(event) {
    const same = this.events.find((known) => known.text === event.text && (isOfTerm(known) || Math.abs(known.at_ms - event.at_ms) < 2 * STEP_MS));
    if (same) same.at_ms = Math.min(same.at_ms, event.at_ms);
    else this.events.push(event);
  }

  // Returns the time and the nodes' samples for each step of the last `spanMs`. The newest step is left out until all nodes have had time to take it.
  steps(spanMs) {
    const [last, length] = [Math.floor((this.now - STEP_MS / 8) / STEP_MS), Math.ceil(spanMs / STEP_MS)];
    return Array.from({ length }, (_, index) => last - length + 1 + index).map((step) => ({ at: step * STEP_MS, samples: this.#samples.get(step) ?? new Map() }));
  }

  coveredMs() { return this.now - Math.min(...this.#samples.keys()) * STEP_MS; }
  newest(id) { return this.steps(3 * STEP_MS).findLast((step) => step.samples.has(id))?.samples.get(id); }
}

const plots = {
  kinds: new Plot("Requests by kind", rate, { isStacked: true, whenEmpty: "no requests" }),
  protocols: new Plot("Requests by protocol", rate, { isStacked: true, whenEmpty: "no requests" }),
  latency: new Plot("Latency", latency, { isSparse: true, whenEmpty: "no request was served" }),
  stages: new Plot("Stages of a write", latency, { isStacked: true, whenEmpty: "no writes" }),
  sync: new Plot("Log sync", latency, { isSparse: true, whenEmpty: "no writes" }),
  errors: new Plot("Errors", rate, { isStacked: true, whenEmpty: "no errors" }),
  keys: new Plot("Size of the keys", size, { base: 1024, whenEmpty: "no samples yet" }),
  memory: new Plot("Memory", size, { base: 1024, isStacked: true, whenEmpty: "no samples yet" }),
  history: new Plot("History", size, { base: 1024, whenEmpty: "history is off" }),
};

// The rates by kind without the requests that got an error, which form a kind of their own.
function servedRates({ kinds, failed }) {
  const rates = Object.fromEntries(Object.entries(kinds).map(([kind, all]) => [kind, Math.max(0, all - (failed[kind] ?? 0))]));
  // The native port counts every failed command as a write, also those about sessions and leases.
  rates.lease = Math.max(0, (rates.lease ?? 0) - Math.max(0, (failed.write ?? 0) - (kinds.write ?? 0)));
  return { ...rates, failed: Object.values(failed).reduce((sum, one) => sum + one, 0) };
}

// A node's samples die with it. If those of the leader are missing, the entries that the others have applied show its writes.
function lostWrites(samples) {
  if (samples.some((sample) => sample.stages_us)) return 0;
  // The median ignores a node that is stalled or catches up.
  const applied = samples.map((sample) => sample.applied).filter((rate) => rate != null).sort((one, other) => one - other);
  const forwarded = samples.map(servedRates).reduce((sum, rates) => sum + (rates.write ?? 0), 0);
  return Math.max(0, (applied[Math.floor((applied.length - 1) / 2)] ?? 0) - forwarded);
}

function drawPlots(timeline, nodes, spanMs) {
  const steps = timeline.steps(spanMs);
  const marks = timeline.events.filter(isNewLeader).map((event) => event.at_ms);
  const gaps = steps.map(({ samples }) => samples.size > 0 && samples.size < nodes.length);
  const draw = (plot, series, more) => plot.draw({ times: steps.map((step) => step.at), marks, gaps, series, ...more });
  const combined = (pick, combine) => steps.map((step) => {
    const values = [...step.samples.values()].map(pick).filter((value) => value != null);
    return values.length > 0 ? values.reduce(combine) : null;
  });
  const highest = (pick) => combined(pick, (one, other) => Math.max(one, other));
  const rates = (ratesOf, names) => names
    .map((name, color) => ({ name: name.replace("_", " "), color: { failed: "bad", other: 5 }[name] ?? color, values: combined((sample) => ratesOf(sample)[name] ?? 0, (one, other) => one + other) }))
    .filter(({ values }) => values.some((value) => value > 0));
  const ofNodes = (pick) => nodes.map(({ id }, color) => ({
    name: `node ${id}`, color, values: steps.map(({ samples }) => (samples.has(id) ? pick(samples.get(id)) : null)),
  }));
  const perSecond = { remark: "per second" };
  const lost = steps.map(({ samples }, index) => (gaps[index] && lostWrites([...samples.values()])) || null);
  const logged = { name: "writes in the log", color: 6, values: lost };
  draw(plots.kinds, [...rates(servedRates, ["write", "read", "watch", "lease", "other", "failed"]), logged], perSecond);
  draw(plots.protocols, [...rates((sample) => sample.protocols, ["native", "redis", "etcd"]), logged], perSecond);
  draw(plots.errors, rates((sample) => sample.errors, ["redirected", "unavailable", "invalid", "denied", "unknown_outcome", "no_space"]), perSecond);
  const percentiles = [["write", "p50", 0], ["write", "p99", 3], ["read", "p50", 1], ["read", "p99", 4]];
  const percentile = ([kind, rank, color]) => ({ name: `${kind} ${rank}`, color, values: highest((sample) => sample[`${kind}_us`]?.[rank]) });
  draw(plots.latency, percentiles.map(percentile), { remark: "on the slowest node" });
  const stage = (name, color) => ({ name, color, values: highest((sample) => sample.stages_us?.[name]) });
  draw(plots.stages, ["decode", "queue", "sync", "replicate", "apply", "reply"].map(stage), { remark: "mean on the leader" });
  draw(plots.sync, ofNodes((sample) => sample.sync_us?.p99), { remark: "p99" });
  const { details, id } = leaderOf(nodes.filter((node) => node.details)) ?? nodes.find((node) => node.details) ?? {};
  if (!details) return;
  const share = (bytes, limit) => ({ limit, remark: `${bytes >= limit / 100 ? Math.round((100 * bytes) / limit) : "<1"}% of ${size(limit)}` });
  const keysOf = (sample) => sample?.memory?.keys;
  draw(plots.keys, ofNodes(keysOf), share(keysOf(timeline.newest(id)), details.keys_bytes_max));
  const part = (name, color) => ({ name, color, values: steps.map(({ samples }) => samples.get(id)?.memory?.[name] ?? null) });
  const remark = `node ${id}${details.memory_bytes ? `, ${size(details.memory_bytes)}` : ""}`;
  draw(plots.memory, ["keys", "history", "held", "reserve", "unused", "buffers"].map(part), { remark });
  if (details.history_bytes_max == null) return draw(plots.history, []);
  const history = share(timeline.newest(id)?.history_bytes, details.history_bytes_max);
  draw(plots.history, ofNodes((sample) => sample.history_bytes), { ...history, remark: `${duration(details.history_seconds * 1000)}, ${history.remark}` });
}

function drawEvents(timeline) {
  const events = [...timeline.events, ...timeline.outages].sort(newestFirst).slice(0, EVENTS_SHOWN);
  const entry = ({ at_ms: at, kind, text }) => html("li", { class: kind }, html("time", {}, moment(at)), html("span", {}, message(capitalized(text))));
  update(byId("events"), events.length > 0 ? events.map(entry) : html("li", { class: "muted" }, "Nothing has happened in the last 15 minutes."));
}
