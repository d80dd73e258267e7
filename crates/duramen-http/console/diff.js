// Compares two texts line by line.

/** With more pairs of lines than this between the first and the last change, all of those count as changed. */
const CELLS_MAX = 4_000_000;

/** Returns all lines, each after "+ ", "- " or two spaces. @param {string[]} olds @param {string[]} news */
export function diff(olds, news) {
  const shorter = Math.min(olds.length, news.length);
  let [head, tail] = [0, 0];
  while (head < shorter && olds[head] === news[head]) head++;
  while (head + tail < shorter && olds.at(-1 - tail) === news.at(-1 - tail)) tail++;
  const middle = (/** @type {string[]} */ lines) => lines.slice(head, lines.length - tail);
  return [
    ...marked(" ", news.slice(0, head)),
    ...changes(middle(olds), middle(news)),
    ...marked(" ", news.slice(news.length - tail)),
  ];
}

/** @param {string} mark @param {string[]} lines */
const marked = (mark, lines) => lines.map((line) => `${mark} ${line}`);

/** Keeps the longest common subsequence. @param {string[]} olds @param {string[]} news */
function changes(olds, news) {
  if (olds.length * news.length > CELLS_MAX) return [...marked("-", olds), ...marked("+", news)];
  const common = Array.from({ length: olds.length + 1 }, () => new Uint16Array(news.length + 1));
  for (let i = olds.length - 1; i >= 0; i--)
    for (let j = news.length - 1; j >= 0; j--)
      common[i][j] = olds[i] === news[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
  const lines = [];
  let [i, j] = [0, 0];
  while (i < olds.length && j < news.length) {
    if (olds[i] === news[j]) {
      lines.push(`  ${olds[i++]}`);
      j++;
    } else lines.push(common[i + 1][j] >= common[i][j + 1] ? `- ${olds[i++]}` : `+ ${news[j++]}`);
  }
  return [...lines, ...marked("-", olds.slice(i)), ...marked("+", news.slice(j))];
}
