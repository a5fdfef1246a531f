// The difference between two texts, by lines. It is loaded with the first comparison.

/** The table has a cell for each pair of lines. Beyond this size, the part that differs counts as replaced. */
const CELLS_MAX = 4_000_000;

/**
 * All lines of both texts, each after its mark: "-" if it was removed, "+" if it was added, and " " if it stayed.
 * @param {string} before
 * @param {string} after
 * @returns {[string, string][]}
 */
export function compare(before, after) {
  const [old, now] = [before.split("\n"), after.split("\n")];
  const shorter = Math.min(old.length, now.length);
  let [start, end] = [0, 0];
  while (start < shorter && old[start] === now[start]) start += 1;
  while (start + end < shorter && old.at(-1 - end) === now.at(-1 - end)) end += 1;
  const middle = changes(old.slice(start, old.length - end), now.slice(start, now.length - end));
  return [...marked(" ", old.slice(0, start)), ...middle, ...marked(" ", old.slice(old.length - end))];
}

/**
 * @param {string} mark
 * @param {string[]} lines
 * @returns {[string, string][]}
 */
const marked = (mark, lines) => lines.map((line) => [mark, line]);

/**
 * Keeps the longest common subsequence.
 * @param {string[]} old
 * @param {string[]} now
 */
function changes(old, now) {
  const width = now.length + 1;
  if ((old.length + 1) * width > CELLS_MAX) return [...marked("-", old), ...marked("+", now)];
  const common = new Uint16Array((old.length + 1) * width);
  for (let a = old.length - 1; a >= 0; a -= 1) {
    for (let b = now.length - 1; b >= 0; b -= 1) {
      const at = a * width + b;
      common[at] = old[a] === now[b] ? common[at + width + 1] + 1 : Math.max(common[at + width], common[at + 1]);
    }
  }
  /** @type {[string, string][]} */
  const lines = [];
  let [a, b] = [0, 0];
  while (a < old.length && b < now.length) {
    const at = a * width + b;
    if (old[a] === now[b]) {
      lines.push([" ", old[a++]]);
      b += 1;
    } else lines.push(common[at + width] >= common[at + 1] ? ["-", old[a++]] : ["+", now[b++]]);
  }
  return [...lines, ...marked("-", old.slice(a)), ...marked("+", now.slice(b))];
}
