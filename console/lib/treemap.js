// The squarified treemap of Bruls, Huizing and van Wijk.

/** @typedef {{ x: number, y: number, width: number, height: number }} Box */

/**
 * Divides a box into one box for each weight, each as square as possible.
 *
 * @param {number[]} weights positive, in descending order
 * @param {Box} box
 * @returns {Box[]}
 */
export function squarify(weights, { x, y, width, height }) {
  if (!weights.length) return [];
  const sum = (/** @type {number[]} */ numbers) => numbers.reduce((a, b) => a + b, 0);
  const areas = weights.map((weight) => (weight / sum(weights)) * width * height);
  const side = Math.min(width, height);
  const depthOf = (/** @type {number} */ length) => sum(areas.slice(0, length)) / side;
  const worstRatio = (/** @type {number} */ length) =>
    Math.max(areas[0] / depthOf(length) ** 2, depthOf(length) ** 2 / areas[length - 1]);
  let length = 1;
  while (length < areas.length && worstRatio(length + 1) <= worstRatio(length)) length += 1;
  const [depth, isColumn] = [depthOf(length), width >= height];
  const row = areas.slice(0, length).map((area, at) => {
    const offset = sum(areas.slice(0, at)) / depth;
    return isColumn
      ? { x, y: y + offset, width: depth, height: area / depth }
      : { x: x + offset, y, width: area / depth, height: depth };
  });
  const rest = isColumn
    ? { x: x + depth, y, width: width - depth, height }
    : { x, y: y + depth, width, height: height - depth };
  return [...row, ...squarify(weights.slice(length), rest)];
}
