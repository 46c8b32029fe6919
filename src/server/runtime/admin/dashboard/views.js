// The views of usage, clients and leases. A view is a function of its parameters, which stay percent-encoded, because keys need not be text.
// It returns a form, a function that loads and shows its content, and how often to repeat that.

const href = (view, parameters) => `#${view}?${Object.entries(parameters).map(([name, value]) => `${name}=${value}`).join("&")}`;
const keyLink = (key) => html("a", { href: href("keys", { key: percentEncoded(key) }) }, data(key));
const bar = (value, max) => html("progress", { value, max: max || 1 });
const missingNodes = ({ missing }) => missing.map(({ node, why }) => html("p", { class: "error" }, `Node ${node} is not included: `, message(why)));
const cards = (...children) => html("div", { class: "cards" }, children);

function prefixForm(view, prefix, action, ...fields) {
  const text = data(percentDecoded(prefix)).textContent;
  const onsubmit = (event) => {
    event.preventDefault();
    const given = Object.fromEntries(new FormData(event.target));
    // An unchanged field keeps the bytes that its text only shows as escapes.
    const target = href(view, { ...given, prefix: given.prefix === text ? prefix : percentEncoded(given.prefix) });
    if (location.hash === target) dispatchEvent(new Event("hashchange"));
    else location.hash = target;
  };
  const field = html("input", { name: "prefix", value: text, spellcheck: "false", autocapitalize: "off", autocomplete: "off" });
  return html("form", { onsubmit }, html("label", {}, "Prefix", field), fields, html("button", { type: "submit" }, action));
}

function usageView({ prefix = "", depth = "1" }) {
  const groupLink = (group, usage) => (percentEncoded(group.prefix) === percentEncoded(usage.prefix)
    ? html("a", { href: href("keys", { prefix }) }, "keys without a further separator")
    : html("a", { href: href("usage", { prefix: percentEncoded(group.prefix), depth }) }, data(group.prefix)));
  const content = (usage) => cards(
    card(`${plural(usage.keys, "key")} with ${size(usage.bytes)}${usage.cursor == null ? "" : ", still counting…"}`,
      usage.cursor != null && bar(usage.keys, usage.store_keys),
      table(usage.groups, {
        Prefix: (group) => groupLink(group, usage),
        "#Keys": (group) => count(group.keys),
        "#Size": (group) => size(group.bytes),
        Share: (group) => bar(group.bytes, usage.bytes),
      }, "No key has this prefix."),
      usage.other_groups > 0 && note(`Not listed: ${plural(usage.other_groups, "smaller group")}.`)),
    card("Largest keys", table(usage.largest, { Key: ({ key }) => keyLink(key), "#Size": ({ bytes }) => size(bytes) }, "There are none.")));
  return {
    form: prefixForm("usage", prefix, "Count", html("label", {}, "Depth", html("input", { name: "depth", type: "number", min: 1, max: 16, value: depth }))),
    async load(ask, show) {
      for (let query = `usage?prefix=${prefix}&depth=${depth}`; query; ) {
        const usage = await ask(query);
        show(content(usage));
        query = usage.cursor != null && `usage?cursor=${usage.cursor}`;
      }
    },
  };
}

function slowCard({ requests, stages, threshold_ms: threshold }) {
  const whenEmpty = threshold == null ? message("They are not recorded, because `slow-request` is `never`.") : `No request has taken ${threshold} ms or more since the nodes started.`;
  return card("Slow requests", stages.map(([stage, meaning]) => note(html("b", {}, stage), ": ", message(meaning))), table(requests, {
    Time: (request) => html("time", {}, moment(request.at_ms)),
    "#Took": (request) => latency(request.took_us),
    Stage: ({ stage }) => stage,
    Request: ({ operation, key }) => html("span", { class: "request" }, `${operation} `, key !== "" && keyLink(key)),
    Result: ({ result }) => html("span", { class: result !== "done" && "error" }, result),
    "#Sent": (request) => size(request.request_bytes),
    "#Reply": (request) => size(request.reply_bytes),
    User: ({ user }) => data(user),
    From: ({ address }) => address,
    Protocol: ({ protocol }) => protocol,
    Node: ({ node }) => String(node),
  }, whenEmpty));
}

function topView({ by = "cost" }) {
  const order = (name) => (name === by ? name : html("a", { href: href("top", { by: name }) }, name));
  const load = async (ask, show) => {
    const [top, slow] = [await ask("top"), await ask("slow")];
    const whenEmpty = top.is_starting ? "Sampling…" : "There are no requests.";
    const total = (key) => key.reads_per_second + key.writes_per_second;
    show(missingNodes(top), cards(
      card(["Clients by ", order("cost"), " or ", order("count")], table(by === "count" ? top.clients : top.costliest, {
        Host: ({ host, is_limited: isLimited }) => [host, isLimited && html("span", { class: "tag warning" }, " limited")],
        User: ({ user }) => html("span", { class: "name" }, data(user)),
        "#Cost": (client) => `${Math.round(100 * client.cost_share)}%`,
        "#Requests/s": (client) => rate(client.requests_per_second),
        "#Bytes/s": (client) => size(Math.round(client.bytes_per_second)),
        "#Scanned/s": (client) => rate(client.visits_per_second),
        Protocol: ({ protocol }) => protocol,
      }, whenEmpty), note(message("Requests and costs are estimates. `raftkv clients limit` slows a client."))),
      card("Hottest keys", table(top.keys, {
        Key: ({ key }) => keyLink(key),
        "#Reads/s": (key) => rate(key.reads_per_second),
        "#Writes/s": (key) => rate(key.writes_per_second),
        "": (key) => bar(total(key), total(top.keys[0])),
      }, whenEmpty))), slowCard(slow));
  };
  return { load, everyMs: 1000 };
}

function clientsView() {
  const load = async (ask, show) => {
    const report = await ask("clients");
    const connections = report.clients.reduce((sum, group) => sum + group.connections, report.omitted);
    show(missingNodes(report), card(plural(connections, "connection"), table(report.clients, {
      Node: ({ node }) => String(node),
      Id: (group) => html("span", { class: "tag" }, group.connections === 1 ? group.ids[0] ?? "–" : "–"),
      From: (group) => (group.connections === 1 ? group.addresses[0] ?? group.host : group.host),
      User: ({ user }) => data(user),
      Protocol: ({ protocol }) => protocol,
      TLS: ({ tls }) => (tls ? "yes" : "no"),
      "#Connections": (group) => count(group.connections),
      "#Watches": (group) => count(group.watches),
      "#Oldest": (group) => duration(group.age_ms),
    }, "No client is connected."), report.omitted > 0 && note(`Not listed: ${plural(report.omitted, "connection")}.`)));
  };
  return { load, everyMs: 5000 };
}

function leasesView({ after = "0" }) {
  const contender = ({ user, host, lease }) => html("div", {}, user != null && [data(user), host && ` at ${host}`, ", "], `lease ${lease}`);
  const andMore = (all, listed) => all > listed.length && html("div", { class: "muted" }, `and ${count(all - listed.length)} more`);
  const load = async (ask, show) => {
    const [{ locks, has_more: hasMoreLocks }, { leases, has_more: hasMoreLeases }] = [await ask("locks"), await ask(`leases?after=${after}`)];
    show(
      card("Locks", table(locks, {
        Name: ({ name }) => data(name),
        Holder: ({ holder }) => [contender(holder), data(holder.value)],
        "#Token": ({ holder }) => String(holder.token),
        Waiting: ({ waiters, waiting }) => (waiting === 0 ? "–" : [waiters.map(contender), andMore(waiting, waiters)]),
      }, "No lock that you may read is held."), hasMoreLocks && note("There are more locks than these.")),
      card("Leases", table(leases, {
        Lease: ({ id, etcd_id: etcdId }) => [String(id), etcdId && html("span", { class: "muted" }, ` etcd: ${etcdId}`)],
        User: ({ user }) => data(user),
        Host: ({ host }) => host ?? "–",
        "#TTL": (lease) => duration(lease.ttl_ms),
        "#Left": (lease) => duration(lease.left_ms),
        Keys: ({ keys, first_keys: first }) => (first.length === 0 ? html("span", { class: "muted" }, plural(keys, "key")) : [first.map((key) => html("div", {}, keyLink(key))), andMore(keys, first)]),
      }, "No lease that you may use is open."), hasMoreLeases && note(html("a", { href: href("leases", { after: leases.at(-1)?.id ?? after }) }, "Next page"))));
  };
  return { load, everyMs: 5000 };
}
