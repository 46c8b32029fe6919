// @ts-check
// Shows values, and the difference between two of them.

/** @typedef {string | {b64: string}} Bytes */
/** @typedef {{value: Bytes, value_bytes: number}} Value The start of a value, and its whole length. */
/** @typedef {Value & {revealed: ?Value}} ObjectText The lines of an object of Kubernetes. A Secret also has them with its data. */
/** @typedef {{sign: string, items: string[]}} Run The sign is "-", "+" or " ". */

// Above this product of the two lengths, the changed middle counts as replaced, which bounds time and memory.
const DIFF_CELLS_MAX = 1_000_000;
const [CONTEXT_LINES, CONTEXT_LETTERS, DUMPED_BYTES] = [2, 40, 256];

// Returns the shortest way from one list to another, as runs of removed, added and unchanged items.
/** @type {(before: string[], after: string[]) => Run[]} */
function edits(before, after) {
  let [start, end] = [0, 0];
  const shorter = Math.min(before.length, after.length);
  while (start < shorter && before[start] === after[start]) start++;
  while (start + end < shorter && before.at(-1 - end) === after.at(-1 - end)) end++;
  const [old, next] = [before, after].map((items) => items.slice(start, items.length - end));
  // `common[i][j]` is the length of the longest common subsequence of `old` from i on and `next` from j on.
  const common = old.length * next.length <= DIFF_CELLS_MAX && Array.from({ length: old.length + 1 }, () => new Uint16Array(next.length + 1));
  for (let i = old.length - 1; common && i >= 0; i--) {
    for (let j = next.length - 1; j >= 0; j--) common[i][j] = old[i] === next[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
  }
  /** @type {Run[]} */
  const runs = [];
  /** @type {(sign: string, item: string) => unknown} */
  const add = (sign, item) => (runs.at(-1)?.sign === sign ? runs[runs.length - 1].items.push(item) : runs.push({ sign, items: [item] }));
  before.slice(0, start).forEach((item) => add(" ", item));
  for (let [i, j] = [0, 0]; i < old.length || j < next.length; ) {
    const hasBoth = i < old.length && j < next.length;
    const isKept = common && hasBoth && old[i] === next[j];
    const isRemoved = !isKept && i < old.length && (!common || !hasBoth || common[i + 1][j] >= common[i][j + 1]);
    add(isKept ? " " : isRemoved ? "-" : "+", isRemoved ? old[i] : next[j]);
    if (isKept || isRemoved) i++;
    if (!isRemoved) j++;
  }
  before.slice(before.length - end).forEach((item) => add(" ", item));
  return runs;
}

/** @type {(summary: string, content: unknown) => Element} */
const folded = (summary, content) => html("details", {}, html("summary", {}, summary), content);
const ellipsis = () => html("span", { class: "muted" }, "…");
/** @type {(sign: string, ...parts: unknown[]) => Element} */
const diffLine = (sign, ...parts) => html("div", { class: { "-": "removed", "+": "added" }[sign] }, html("span", { class: "sign" }, sign), html("span", {}, parts));

// One side of a line that was replaced, with the changed words marked. A value is often one long line of JSON.
/** @type {(sign: string, before: string, after: string) => Element} */
function changedLine(sign, before, after) {
  /** @type {(line: string) => string[]} */
  const words = (line) => line.match(/[\p{L}\p{N}_]+|[^]/gu) ?? [];
  /** @type {(run: Run) => unknown} */
  const part = ({ sign: own, items }) => {
    const letters = [...items.join("")];
    if (own !== " ") return own === sign && html("mark", {}, data(letters.join("")));
    if (letters.length <= 3 * CONTEXT_LETTERS) return data(letters.join(""));
    return [data(letters.slice(0, CONTEXT_LETTERS).join("")), ellipsis(), data(letters.slice(-CONTEXT_LETTERS).join(""))];
  };
  return diffLine(sign, edits(words(before), words(after)).map(part));
}

// A unified diff of two texts.
/** @type {(before: string, after: string) => Element} */
function diff(before, after) {
  const runs = edits(before.split("\n"), after.split("\n"));
  /** @type {(sign: string, lines: string[]) => Element[]} */
  const plain = (sign, lines) => lines.map((line) => diffLine(sign, data(line)));
  const shown = runs.map(({ sign, items }, index) => {
    if (sign === " ") {
      const [head, tail] = [index > 0 ? CONTEXT_LINES : 0, index < runs.length - 1 ? CONTEXT_LINES : 0];
      if (items.length <= head + tail + 1) return plain(sign, items);
      const skipped = diffLine(sign, html("span", { class: "muted" }, `… ${plural(items.length - head - tail, "unchanged line")}`));
      return [plain(sign, items.slice(0, head)), skipped, plain(sign, items.slice(items.length - tail))];
    }
    const other = runs[sign === "-" ? index + 1 : index - 1];
    if (other?.sign !== (sign === "-" ? "+" : "-") || other.items.length !== items.length) return plain(sign, items);
    const [old, next] = sign === "-" ? [items, other.items] : [other.items, items];
    return items.map((_, line) => changedLine(sign, old[line], next[line]));
  });
  return html("div", { class: "value diff", tabindex: 0 }, shown);
}

// Protocol buffers are often valid UTF-8, but they have control characters.
/** @type {(value: Bytes) => boolean} */
const isText = (value) => typeof value === "string" && !/(?![\t-\r])\p{Cc}/u.test(value);

// Shows text by lines, and other bytes as a short hex dump. `bytes` is the length of the whole value.
/** @type {(value: Bytes, bytes: number) => unknown} */
function valueBlock(value, bytes) {
  if (bytes === 0) return note("The value is empty.");
  const shown = isText(value) ? bytesOf(value) : bytesOf(value).slice(0, DUMPED_BYTES);
  /** @type {(offset: number) => Element} */
  const dumpLine = (offset) => {
    const row = [...shown.slice(offset, offset + 16)];
    const letters = row.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : "·")).join("");
    return html("div", { class: "dump" }, html("span", { class: "muted" }, row.map(hex).join(" ").padEnd(49)), letters);
  };
  const lines = typeof value === "string" && isText(value)
    ? value.split("\n").map((line) => html("div", {}, data(line)))
    : Array.from({ length: Math.ceil(shown.length / 16) }, (_, row) => dumpLine(16 * row));
  return [html("div", { class: "value", tabindex: 0 }, lines), shown.length < bytes && note(`These are the first ${size(shown.length)} of ${size(bytes)}.`)];
}

// Shows how one version differs from the one before.
/** @type {(before: Value, after: Value) => unknown} */
function valueChange(before, after) {
  const isCut = [before, after].some(({ value, value_bytes: bytes }) => bytesOf(value).length < bytes);
  if (percentEncoded(before.value) === percentEncoded(after.value)) return note(isCut ? "The start of the value is unchanged, and the rest is not compared." : "The value is unchanged.");
  if (!isText(before.value) || !isText(after.value)) return folded("Binary values are not compared. Show this one", valueBlock(after.value, after.value_bytes));
  return [diff(String(before.value), String(after.value)), isCut && note("Only the start of these values is compared.")];
}

// Shows a value, or the lines of its object.
/** @type {(stored: Value, object: ?ObjectText) => unknown} */
function readableValue(stored, object) {
  const { value, value_bytes: bytes } = object ?? stored;
  return [valueBlock(value, bytes), object?.revealed && folded("Show the Secret's data", valueBlock(object.revealed.value, object.revealed.value_bytes))];
}

// Shows how one object of Kubernetes differs from the one before.
/** @type {(before: ObjectText, after: ObjectText) => unknown} */
function objectChange(before, after) {
  /** @type {(one: Value, other: Value) => unknown} */
  const compared = (one, other) => typeof one.value !== "string" || typeof other.value !== "string" ? valueChange(one, other) : [
    one.value === other.value ? note("No field that is shown has changed.") : diff(String(one.value), String(other.value)),
    [one, other].some(({ value, value_bytes: bytes }) => bytesOf(value).length < bytes) && note("Only the start of these objects is compared."),
  ];
  const hasRevealed = before.revealed != null || after.revealed != null;
  return [compared(before, after), hasRevealed && folded("Compare the Secret's data too", compared(before.revealed ?? before, after.revealed ?? after))];
}
