// @ts-check
// The view of keys: a folder with its subfolders and keys, or one key with its value and history. A list never shows values.

// These are the reports in `src/diagnostics/keys.rs`.
/** @typedef {{prefix: Bytes, keys: number, bytes: number, has_more: boolean}} Folder */
/** @typedef {{key: Bytes, value_bytes: number, revision: number, create_revision: number, version: number, left_ms: ?number, lease: ?number}} KeyEntry */
/** @typedef {{folders: Folder[], keys: KeyEntry[], next: ?Bytes}} KeyPage */
/** @typedef {{revision: number, time: ?number, author: ?string, value: ?Bytes, value_bytes: number, object: ?ObjectText}} Version */
/** @typedef {{current: ?KeyEntry, value: ?Bytes, object: ?ObjectText, history: ?Version[], has_more: boolean}} KeyDetails */
/** @typedef {(ask: Ask, show: (...children: unknown[]) => void) => Promise<void>} Load */

/** @type {(prefix: string) => string} */
const folderHref = (prefix) => href("keys", { prefix });
/** @type {(encoded: string) => boolean} */
const isFolderEnd = (encoded) => encoded === "" || /(%2f|\/)$/i.test(encoded);

// Splits a percent-encoded key after each slash. A slash that begins the key ends no folder.
/** @type {(encoded: string) => string[]} */
const partsOf = (encoded) => (encoded.replaceAll("/", "%2F").match(/(^%2f)?.*?(%2f|$)/gi) ?? []).filter(Boolean);

// The name of a key or folder within the folder `parts`.
/** @type {(parts: string[], text: Bytes) => Element} */
const nameIn = (parts, text) => data(percentDecoded(partsOf(percentEncoded(text)).slice(parts.length).join("") || percentEncoded(text)));

// Links to the folders that contain a key or a prefix.
/** @type {(encoded: string) => unknown} */
function breadcrumbs(encoded) {
  const parts = partsOf(encoded);
  /** @type {(part: string, index: number) => Element} */
  const crumb = (part, index) => (index < parts.length - 1 ? html("a", { href: folderHref(parts.slice(0, index + 1).join("")) }, data(percentDecoded(part))) : data(percentDecoded(part)));
  return parts.length === 0 ? "All keys" : [html("a", { href: folderHref("") }, "All keys"), " › ", html("span", { class: "path" }, parts.map(crumb))];
}

/** @type {(prefix: string, page: KeyPage) => Element} */
function folderCard(prefix, page) {
  const parts = isFolderEnd(prefix) ? partsOf(prefix) : partsOf(prefix).slice(0, -1);
  // A folder is being counted, or its count has failed, while it has more.
  /** @type {(folder: Folder, text: string) => unknown} */
  const atLeast = (folder, text) => (folder.has_more ? html("span", { class: "muted" }, `over ${text}`) : text);
  /** @type {(folder: Folder) => unknown[]} */
  const folderRow = (folder) => [
    html("a", { class: "folder", href: folderHref(percentEncoded(folder.prefix)) }, nameIn(parts, folder.prefix)),
    atLeast(folder, count(folder.keys)), atLeast(folder, size(folder.bytes)), "",
  ];
  /** @type {(entry: KeyEntry) => unknown[]} */
  const keyRow = (entry) => [
    html("a", { href: href("keys", { key: percentEncoded(entry.key) }) }, nameIn(parts, entry.key)),
    "", size(bytesOf(entry.key).length + entry.value_bytes), String(entry.revision),
  ];
  const columns = Object.fromEntries(["Name", "#Keys", "#Size", "#Revision"].map((heading, index) => [heading, (/** @type {unknown[]} */ row) => row[index]]));
  return card(breadcrumbs(prefix),
    table([...page.folders.map(folderRow), ...page.keys.map(keyRow)], columns, page.next == null ? "No key has this prefix." : "This page has only removed keys."),
    page.next != null && note(html("a", { href: href("keys", { prefix, from: percentEncoded(page.next) }) }, "Next page")));
}

/** @type {(place: {prefix: string, from: string}, ...rest: Parameters<Load>) => Promise<void>} */
async function loadFolder({ prefix, from }, ask, show) {
  /** @type {KeyPage} */
  const page = await ask(`keys?prefix=${prefix}&from=${from}`);
  show(folderCard(prefix, page));
  for (const folder of page.folders.filter((folder) => folder.has_more)) {
    for (let query = `usage?prefix=${percentEncoded(folder.prefix)}`; query; ) {
      const usage = await ask(query).catch(() => null);
      if (!usage) return;
      Object.assign(folder, { keys: usage.keys, bytes: usage.bytes, has_more: usage.cursor != null });
      show(folderCard(prefix, page));
      query = folder.has_more ? `usage?cursor=${usage.cursor}` : "";
    }
  }
}

// The facts in the heading of a version. `before` is the version before it, if the history has that.
/** @type {(version: Version, before?: Version) => (string | false)[]} */
function versionFacts(version, before) {
  const what = version.value == null ? "removed" : before == null ? "written" : before.value == null ? "created" : "changed";
  return [what, version.value != null && size(version.value_bytes), version.time != null && moment(1000 * version.time)];
}

/** @type {(version: Version, before: Version | undefined, change: unknown) => Element} */
function versionEntry(version, before, change) {
  const facts = versionFacts(version, before).filter(Boolean).join(" · ");
  const author = version.author != null && [" · by ", data(version.author)];
  return html("li", {}, html("h3", {}, `Revision ${version.revision} `, html("span", { class: "muted" }, facts, author)), change);
}

/** @type {(ask: Ask, key: string, details: KeyDetails) => Element} */
function historyCard(ask, key, { history, has_more: hasMore }) {
  if (history == null) return card("History", note(message("History is off, so earlier values are not kept. `raftkv history on` turns it on.")));
  const forms = history.map(({ revision, value, value_bytes, object }) => (value == null ? null : formsOf(ask, `key=${key}&revision=${revision}`, { value, value_bytes }, object)));
  /** @type {(version: Version, index: number) => Element} */
  const entry = (version, index) => versionEntry(version, history[index + 1], forms[index] && versionChange(forms[index + 1], forms[index]));
  // The last version of a page is only compared with. The next page begins with it.
  const listed = hasMore ? history.slice(0, -1) : history;
  return card("History",
    listed.length === 0 ? note("The history has no change of this key.") : html("ol", { class: "versions" }, listed.map(entry)),
    hasMore && note(html("a", { href: href("keys", { key, revision: history.at(-1)?.revision }) }, "Older versions")));
}

// The page does not ask again, so it cannot know whether a client has given the key more time.
/** @type {(leftMs: number) => Element} */
function expiry(leftMs) {
  const at = Date.now() + leftMs;
  return ticking(() => (Date.now() < at ? `expires in ${duration(at - Date.now())}` : `expired at ${moment(at)}, unless it was renewed`));
}

/** @type {(ask: Ask, key: string, details: KeyDetails) => Element} */
function keyCard(ask, key, { current, value, object }) {
  if (!current || value == null) return card(breadcrumbs(key), note("This key does not exist now."));
  const facts = [
    size(current.value_bytes), `revision ${current.revision}`, `created at revision ${current.create_revision}`, `version ${current.version}`,
    current.lease != null && `lease ${current.lease}`,
  ];
  const forms = formsOf(ask, `key=${key}&revision=${current.revision}`, { value, value_bytes: current.value_bytes }, object);
  return card(breadcrumbs(key), note(facts.filter(Boolean).join(" · "), current.left_ms != null && [" · ", expiry(current.left_ms)]), readableValue(forms));
}

/** @type {(parameters: Record<string, string | undefined>) => {form?: Element, load: Load}} */
function keysView({ prefix = "", from = "", key, revision = "0" }) {
  if (key == null) return { form: prefixForm("keys", prefix, "List"), load: (ask, show) => loadFolder({ prefix, from }, ask, show) };
  /** @type {Load} */
  const load = async (ask, show) => {
    const details = await ask(`key?key=${key}&revision=${revision}`);
    show(cards(keyCard(ask, key, details), historyCard(ask, key, details)));
  };
  return { load };
}
