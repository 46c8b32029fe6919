// @ts-check
// Finds the difference between two lists of lines, words or bytes, with Myers' algorithm.

/** @typedef {{sign: string, start: number, end: number}} Run Items that are removed ("-"), unchanged (" ") or added ("+"). Only added ones are counted in the second list. */
/** @typedef {{i: number, j: number, length: number, earlier: ?Path}} Path A way through both lists, which ends with `length` equal items before `i` and `j`. */

// Beyond these limits, all between the first and the last change counts as replaced. That bounds time and memory.
const [EDITS_MAX, COMPARISONS_MAX] = [1000, 20_000_000];

// The numbers of equal items at the start and at the end.
/** @type {(before: ArrayLike<unknown>, after: ArrayLike<unknown>) => {head: number, tail: number}} */
function equalEnds(before, after) {
  let [head, tail] = [0, 0];
  const shorter = Math.min(before.length, after.length);
  while (head < shorter && before[head] === after[head]) head++;
  while (head + tail < shorter && before[before.length - 1 - tail] === after[after.length - 1 - tail]) tail++;
  return { head, tail };
}

// The path with the fewest edits, up to the equal items at the end.
/** @type {(before: ArrayLike<unknown>, after: ArrayLike<unknown>) => Path} */
function shortestPath(before, after) {
  const { head, tail } = equalEnds(before, after);
  const [lastI, lastJ] = [before.length - tail, after.length - tail];
  let comparisons = 0;
  /** @type {(i: number, j: number, earlier: Path) => Path} */
  const followEqual = (i, j, earlier) => {
    let length = 0;
    while (i + length < lastI && j + length < lastJ && comparisons++ < COMPARISONS_MAX && before[i + length] === after[j + length]) length++;
    // Only steps with equal items are kept, so that most paths are soon garbage.
    return { i: i + length, j: j + length, length, earlier: earlier.length > 0 ? earlier : earlier.earlier };
  };
  /** @type {(earlier: Path) => Path} */
  const finish = (earlier) => ({ i: before.length, j: after.length, length: tail, earlier });
  /** @type {Path} */
  const first = { i: head, j: head, length: head, earlier: null };
  // Each round allows one more edit. `paths[n]` is the path that gets furthest if n of its edits are removals.
  for (let paths = [first]; paths.length <= EDITS_MAX && comparisons < COMPARISONS_MAX; ) {
    const whole = paths.find(({ i, j }) => i === lastI && j === lastJ);
    if (whole) return finish(whole);
    const shorter = paths;
    paths = [followEqual(shorter[0].i, shorter[0].j + 1, shorter[0])];
    shorter.forEach((removing, removals) => {
      const adding = shorter[removals + 1];
      const isRemoval = !adding || removing.i >= adding.i;
      paths.push(isRemoval ? followEqual(removing.i + 1, removing.j, removing) : followEqual(adding.i, adding.j + 1, adding));
    });
  }
  return finish(first);
}

// Returns the way from one list to another. Between two unchanged runs, the removed items precede the added ones.
/** @type {(before: ArrayLike<unknown>, after: ArrayLike<unknown>) => Run[]} */
function edits(before, after) {
  const last = shortestPath(before, after);
  const matches = [last];
  for (let path = last.earlier; path; path = path.earlier) if (path.length > 0) matches.unshift(path);
  const runs = matches.flatMap(({ i, j, length }, index) => [
    { sign: "-", start: matches[index - 1]?.i ?? 0, end: i - length },
    { sign: "+", start: matches[index - 1]?.j ?? 0, end: j - length },
    { sign: " ", start: i - length, end: i },
  ]);
  return runs.filter(({ start, end }) => start < end);
}
