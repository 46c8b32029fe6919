// @ts-check
// Shows values. A key's report has only the start of each, and the rest is read when the user asks for it.

/** @typedef {string | {b64: string}} Bytes */
/** @typedef {(query: string) => Promise<any>} Ask */
/** @typedef {{start: Uint8Array, length: number, readAll: () => Promise<Uint8Array>}} Value */
/** @typedef {{stored: Value, object: ?Value, revealed: ?Value}} Forms An object of Kubernetes also has its lines, and a Secret has them with its data too. */

// These are the reports in `src/diagnostics/keys.rs`.
/** @typedef {{value: Bytes, value_bytes: number}} ValueStart */
/** @typedef {ValueStart & {revealed: ?ValueStart}} ObjectText */

// One element gets at most this many characters, or the dump of this many bytes.
const [PIECE_LETTERS, PIECE_BYTES] = [16 * 1024, 8 * 1024];
// A box grows by this many characters for each click, where an element counts as several. That is enough for the dump of 1 MiB.
const [LETTERS_PER_CLICK, LETTERS_PER_ELEMENT] = [6_000_000, 400];
// After this much work, the browser gets a turn.
const TURN_MS = 20;

// `version` has the parameters that name a key and a revision.
/** @type {(ask: Ask, version: string, stored: ValueStart, object: ?ObjectText) => Forms} */
function formsOf(ask, version, stored, object) {
  /** @type {(form: string, reported: ValueStart) => Value} */
  const valueIn = (form, { value, value_bytes: length }) => {
    const start = bytesOf(value);
    const readAll = async () => {
      const whole = new Uint8Array(length);
      whole.set(start);
      for (let offset = start.length; offset < length; ) {
        const part = bytesOf(await ask(`value?${version}&form=${form}&offset=${offset}`));
        if (part.length === 0) throw new Error("The value has changed: reload the key.");
        whole.set(part, offset);
        offset += part.length;
      }
      return whole;
    };
    return { start, length, readAll };
  };
  return { stored: valueIn("stored", stored), object: object && valueIn("object", object), revealed: object?.revealed ? valueIn("revealed", object.revealed) : null };
}

// Returns null for a binary value. Protocol buffers are often valid UTF-8, but they have control characters.
/** @type {(bytes: Uint8Array) => ?string} */
function textOf(bytes) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    return /[^\t-\r -~\xa0-\uffff]/.test(text) ? null : text;
  } catch {
    return null;
  }
}

// Splits a text after a line if it can, and never inside a character.
/** @type {(text: string) => Generator<string>} */
function* pieces(text) {
  let start = 0;
  while (text.length - start > PIECE_LETTERS) {
    const longest = text.slice(start, start + PIECE_LETTERS).replace(/[\ud800-\udbff]$/, "");
    const piece = longest.slice(0, longest.lastIndexOf("\n") + 1) || longest;
    yield piece;
    start += piece.length;
  }
  yield text.slice(start);
}

// Yields the hex dump of the bytes from `start` to `end`, in pieces.
/** @type {(bytes: Uint8Array, start: number, end: number) => Generator<string>} */
function* dump(bytes, start, end) {
  /** @type {(offset: number) => string} */
  const line = (offset) => {
    const row = [...bytes.subarray(offset, Math.min(offset + 16, end))];
    const letters = row.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : "·")).join("");
    return `${offset.toString(16).padStart(6, "0")}  ${row.map(hex).join(" ").padEnd(49)}${letters}`;
  };
  for (let first = start; first < end; first += PIECE_BYTES) {
    yield Array.from({ length: Math.ceil(Math.min(PIECE_BYTES, end - first) / 16) }, (_, row) => line(first + 16 * row)).join("\n");
  }
}

// A box that takes its rows a few at a time, so that the page responds meanwhile.
/** @type {(classes: string, rows: Iterator<Element>) => Element[]} */
function box(classes, rows) {
  const element = html("div", { class: classes, tabindex: 0 });
  const more = note(html("button", { type: "button", onclick: grow }, "Show more"));
  async function grow() {
    more.hidden = true;
    for (let [letters, since] = [0, performance.now()]; letters < LETTERS_PER_CLICK; ) {
      const { done, value: row } = rows.next();
      if (done) return;
      element.append(row);
      letters += row.textContent.length + LETTERS_PER_ELEMENT * (1 + row.querySelectorAll("*").length);
      if (performance.now() - since < TURN_MS) continue;
      await new Promise((resume) => setTimeout(resume));
      if (!element.isConnected) return;
      since = performance.now();
    }
    more.hidden = false;
  }
  grow();
  return [element, more];
}

// The content is built when it is first opened.
/** @type {(summary: string, content: () => unknown) => Element} */
function folded(summary, content) {
  const element = html("details", {}, html("summary", {}, summary));
  element.addEventListener("toggle", () => fill(element, {}, [content()]), { once: true });
  return element;
}

// Shows the starts of the values, with a button that shows the whole values in their place.
/** @type {(values: Value[], show: (contents: Uint8Array[], areWhole: boolean) => unknown, remark: string, action: string) => unknown} */
function withRest(values, show, remark, action) {
  const starts = values.map(({ start }) => start);
  if (values.every(({ start, length }) => start.length === length)) return show(starts, true);
  const onclick = async () => {
    update(offer, "Loading…");
    try {
      place.replaceWith(html("div", {}, show(await Promise.all(values.map((value) => value.readAll())), true)));
    } catch (error) {
      update(offer, html("span", { class: "error", role: "alert" }, message(/** @type {Error} */ (error).message)), " ", button);
    }
  };
  /** @type {Element} */
  const button = html("button", { type: "button", onclick }, action);
  const offer = note(remark, " ", button);
  const place = html("div", {}, show(starts, false), offer);
  return place;
}

// Shows text as it is, and other bytes as a hex dump.
/** @type {(bytes: Uint8Array) => Generator<Element>} */
function* valueRows(bytes) {
  const text = textOf(bytes);
  if (text == null) for (const piece of dump(bytes, 0, bytes.length)) yield html("div", { class: "piece dump" }, piece);
  else for (const piece of pieces(text)) yield html("div", { class: "piece" }, data(piece, { keepsLines: true }));
}

/** @type {(value: Value) => unknown} */
function valueBlock(value) {
  if (value.length === 0) return note("The value is empty.");
  const remark = `These are the first ${size(value.start.length)} of ${size(value.length)}.`;
  return withRest([value], ([bytes]) => box("value", valueRows(bytes)), remark, "Show the whole value");
}

// Shows a value, or the lines of its object.
/** @type {(forms: Forms) => unknown} */
const readableValue = ({ stored, object, revealed }) => [valueBlock(object ?? stored), revealed && folded("Show the Secret's data", () => valueBlock(revealed))];
