// @ts-check
// The view of the history: the revisions that have changed a prefix, newest first, each with the command that undoes it, or the keys of one revision.

// These are the reports in `src/diagnostics/keys.rs`.
/** @typedef {{revision: number, time: ?number, author: ?string, created: number, changed: number, removed: number, prefix: Bytes, can_be_undone: boolean}} Revision */
/** @typedef {{revisions: ?Revision[], next: ?number}} RevisionList */
/** @typedef {{key: Bytes, change: string}} ChangedKey */
/** @typedef {{keys: ChangedKey[], next: ?number}} ChangePage */

// A revision that removes at least this many keys is marked.
const LARGE_REMOVAL_KEYS = 10;

// The command is pasted into a shell, so a prefix with any special character is written in hexadecimal.
/** @type {(revision: number, prefix: string) => string} */
function undoCommand(revision, prefix) {
  const text = percentDecoded(prefix);
  const word = typeof text === "string" && /^[\w/][\w./-]*$/.test(text) ? text : `hex:${Array.from(bytesOf(text), hex).join("")}`;
  return `raftkv undo ${revision}${prefix && ` --prefix ${word}`}`;
}

/** @type {(revision: Revision) => Element} */
function revisionCounts({ created, changed, removed }) {
  const parts = Object.entries({ created, changed, removed }).filter(([, keys]) => keys > 0).map(([did, keys]) => `${count(keys)} ${did}`);
  return html(removed >= LARGE_REMOVAL_KEYS ? "b" : "span", { class: removed >= LARGE_REMOVAL_KEYS ? "tag bad" : "tag" }, parts.join(", "));
}

/** @type {(revision: Revision) => unknown} */
function revisionKeys({ revision, created, changed, removed, prefix }) {
  if (created + changed + removed === 1) return keyLink(prefix);
  return html("a", { href: href("history", { prefix: percentEncoded(prefix), of: revision }) }, prefix === "" ? "various" : [data(prefix), "…"]);
}

/** @type {(place: {prefix: string, removals: string}, list: RevisionList) => Element} */
function revisionsCard({ prefix, removals }, { revisions, next }) {
  if (revisions == null) return card("History", note(message("History is off, so changes are not kept. `raftkv history on` turns it on.")));
  /** @type {(name: string, wanted: string) => unknown} */
  const choice = (name, wanted) => (wanted === removals ? name : html("a", { href: href("history", { prefix, removals: wanted }) }, name));
  /** @type {Record<string, (revision: Revision) => unknown>} */
  const columns = {
    "#Revision": ({ revision }) => String(revision),
    Time: ({ time }) => (time == null ? "unknown" : html("time", {}, moment(1000 * time))),
    Keys: revisionCounts,
    Prefix: (revision) => html("span", { class: "request" }, revisionKeys(revision)),
    Author: ({ author }) => html("span", { class: "tag" }, author == null ? "–" : data(author)),
    Undo: ({ revision, can_be_undone: canBeUndone }) => (canBeUndone ? html("code", { class: "tag" }, undoCommand(revision, prefix)) : "–"),
  };
  return card([choice("All revisions", "0"), " or ", choice("only removals", "1")],
    table(revisions, columns, next == null ? "The history has no such revision." : "This page has no such revision."),
    next != null && note(html("a", { href: href("history", { prefix, removals, revision: next }) }, "Older revisions")));
}

/** @type {(place: {prefix: string, of: string, skip: string}, ...rest: Parameters<Load>) => Promise<void>} */
async function loadChanges({ prefix, of, skip }, ask, show) {
  /** @type {ChangePage} */
  let page = { keys: [], next: Number(skip) };
  while (page.keys.length === 0 && page.next != null) page = await ask(`changes?prefix=${prefix}&revision=${of}&skip=${page.next}`);
  /** @type {Record<string, (changed: ChangedKey) => unknown>} */
  const columns = { Key: ({ key }) => keyLink(key), Change: ({ change }) => change };
  show(card([html("a", { href: href("history", { prefix }) }, "History"), ` › Revision ${of}`, prefix !== "" && [" › ", data(percentDecoded(prefix)), "…"]],
    table(page.keys, columns, "This revision has changed no further key with this prefix."),
    page.next != null && note(html("a", { href: href("history", { prefix, of, skip: page.next }) }, "Next page"))));
}

/** @type {(parameters: Record<string, string | undefined>) => {form: Element, load: Load}} */
function historyView({ prefix = "", removals = "0", revision = "0", of, skip = "0" }) {
  const form = prefixForm("history", prefix, "List");
  if (of != null) return { form, load: (ask, show) => loadChanges({ prefix, of, skip }, ask, show) };
  /** @type {Load} */
  const load = async (ask, show) => show(revisionsCard({ prefix, removals }, await ask(`revisions?prefix=${prefix}&revision=${revision}&removals=${removals}`)));
  return { form, load };
}
