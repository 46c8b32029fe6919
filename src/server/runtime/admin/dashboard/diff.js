// @ts-check
// Shows the difference between two values.

const [CONTEXT_LINES, CONTEXT_LETTERS] = [2, 40];
// A longer part of a line is not split into words, which would take seconds.
const SPLIT_LETTERS_MAX = 2 * 1024 * 1024;

/** @type {(sign: string, ...parts: unknown[]) => Element} */
const diffLine = (sign, ...parts) => html("div", { class: { "-": "removed", "+": "added" }[sign] }, html("span", { class: "sign" }, sign), html("span", {}, parts));
/** @type {(number: number, noun: string) => Element} */
const skipped = (number, noun) => diffLine(" ", html("span", { class: "muted" }, `… ${plural(number, `unchanged ${noun}`)}`));

// Leaves out the middle of an unchanged text that has more than `lettersMax` characters.
/** @type {(text: string, lettersMax: number) => unknown} */
function shortened(text, lettersMax) {
  if (text.length <= lettersMax) return data(text);
  // A character may take two places in a string.
  const head = [...text.slice(0, 2 * CONTEXT_LETTERS)].slice(0, CONTEXT_LETTERS);
  const tail = [...text.slice(-2 * CONTEXT_LETTERS)].slice(-CONTEXT_LETTERS);
  return [data(head.join("")), html("span", { class: "muted" }, "…"), data(tail.join(""))];
}

// Splits two lines into words. What precedes and follows their changes by some distance stays in one part.
/** @type {(before: string, after: string) => string[][]} */
function wordsOf(before, after) {
  const [head, tail] = Object.values(equalEnds(before, after)).map((letters) => Math.max(0, letters - 3 * CONTEXT_LETTERS));
  return [before, after].map((line) => {
    const middle = line.slice(head, line.length - tail);
    const words = middle.length > SPLIT_LETTERS_MAX ? [middle] : middle.match(/[\p{L}\p{N}_]+|[^]/gu) ?? [];
    return [line.slice(0, head)].concat(words, line.slice(line.length - tail));
  });
}

// One side of a line that was replaced, with the changed words marked. A value is often one long line of JSON.
/** @type {(sign: string, before: string, after: string) => Generator<Element>} */
function* changedLine(sign, before, after) {
  const [old, next] = wordsOf(before, after);
  let [parts, letters] = [/** @type {unknown[]} */ ([]), 0];
  for (const run of edits(old, next).filter((run) => run.sign === " " || run.sign === sign)) {
    const text = (run.sign === "+" ? next : old).slice(run.start, run.end).join("");
    if (run.sign === " ") parts.push(shortened(text, 3 * CONTEXT_LETTERS));
    for (const piece of run.sign === " " ? [] : pieces(text)) {
      if (letters + piece.length > PIECE_LETTERS) {
        yield diffLine(sign, parts);
        [parts, letters] = [[], 0];
      }
      parts.push(html("mark", {}, data(piece)));
      letters += piece.length;
    }
  }
  yield diffLine(sign, parts);
}

// A unified diff of two texts.
/** @type {(before: string, after: string) => Generator<Element>} */
function* textDiff(before, after) {
  const [old, next] = [before.split("\n"), after.split("\n")];
  const runs = edits(old, next);
  /** @type {(start: number, end: number) => Element[]} */
  const context = (start, end) => old.slice(start, end).map((line) => diffLine(" ", shortened(line, PIECE_LETTERS)));
  for (const [index, { sign, start, end }] of runs.entries()) {
    if (sign === " ") {
      const [head, tail] = [index > 0 ? CONTEXT_LINES : 0, index < runs.length - 1 ? CONTEXT_LINES : 0];
      const hidden = end - start - head - tail;
      yield* hidden > 1 ? [...context(start, start + head), skipped(hidden, "line"), ...context(end - tail, end)] : context(start, end);
      continue;
    }
    const other = runs[sign === "-" ? index + 1 : index - 1];
    const isReplaced = other != null && other.sign !== " " && other.end - other.start === end - start;
    for (let line = start; line < end; line++) {
      if (!isReplaced) for (const piece of pieces((sign === "-" ? old : next)[line])) yield diffLine(sign, data(piece));
      else if (sign === "-") yield* changedLine(sign, old[line], next[line - start + other.start]);
      else yield* changedLine(sign, old[line - start + other.start], next[line]);
    }
  }
}

// The removed and the added bytes, each with their offsets in their own value.
/** @type {(before: Uint8Array, after: Uint8Array) => Generator<Element>} */
function* binaryDiff(before, after) {
  for (const { sign, start, end } of edits(before, after)) {
    if (sign === " ") yield skipped(end - start, "byte");
    else for (const piece of dump(sign === "-" ? before : after, start, end)) yield diffLine(sign, html("span", { class: "dump" }, piece));
  }
}

/** @type {(before: Value, after: Value, whenEqual: string) => unknown} */
function valueChange(before, after, whenEqual) {
  /** @type {(contents: Uint8Array[], areWhole: boolean) => unknown} */
  const show = ([old, next], areWhole) => {
    if (old.length === next.length && equalEnds(old, next).head === old.length) return note(areWhole ? whenEqual : "The start is unchanged.");
    const [oldText, nextText] = [textOf(old), textOf(next)];
    return box("value diff", oldText == null || nextText == null ? binaryDiff(old, next) : textDiff(oldText, nextText));
  };
  const compared = () => withRest([before, after], show, "Only the start of these values is compared.", "Compare the whole values");
  const isBinary = [before, after].some(({ start }) => textOf(start) == null);
  return isBinary ? [folded("Compare these binary values", compared), folded("Show this value", () => valueBlock(after))] : compared();
}

// Shows how one version differs from the one before. A value that cannot be compared is folded away.
/** @type {(before: ?Forms, after: Forms) => unknown} */
function versionChange(before, after) {
  if (before && !before.object && !after.object) return valueChange(before.stored, after.stored, "The value is unchanged.");
  if (!before?.object || !after.object) return folded("Show this value", () => readableValue(after));
  const whenEqual = "No field that is shown has changed.";
  const [old, next] = [before.revealed ?? before.object, after.revealed ?? after.object];
  const isSecret = before.revealed != null || after.revealed != null;
  return [valueChange(before.object, after.object, whenEqual), isSecret && folded("Compare the Secret's data too", () => valueChange(old, next, whenEqual))];
}
