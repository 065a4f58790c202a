// Rectangles with given areas, as near to squares as a greedy choice makes them.
//
// Source: Bruls, Huizing and van Wijk, "Squarified Treemaps".

/**
 * For positive weights in descending order, CSS insets in a box whose width is `aspect` times its height.
 * @type {(weights: number[], aspect: number) => string[]}
 */
export function insets(weights, aspect) {
    const sum = (list) => list.reduce((total, one) => total + one, 0);
    const scale = aspect / sum(weights);
    const areas = weights.map((weight) => weight * scale);
    const placed = [];
    let [left, top] = [0, 0];
    while (areas.length) {
        // A strip lies along the shorter side of the free space, and grows while its worst ratio improves.
        const isColumn = aspect - left >= 1 - top;
        const side = isColumn ? 1 - top : aspect - left;
        const worst = (length) => {
            const square = (sum(areas.slice(0, length)) / side) ** 2;
            return Math.max(areas[0] / square, square / areas[length - 1]);
        };
        let length = 1;
        while (length < areas.length && worst(length + 1) <= worst(length)) length++;
        const strip = areas.splice(0, length);
        const thickness = sum(strip) / side;
        let [x, y] = [left, top];
        for (const area of strip) {
            const [width, height] = isColumn ? [thickness, area / thickness] : [area / thickness, thickness];
            const edges = [y, 1 - (x + width) / aspect, 1 - y - height, x / aspect];
            placed.push(edges.map((share) => `${(100 * share).toFixed(3)}%`).join(" "));
            if (isColumn) y += height;
            else x += width;
        }
        if (isColumn) left += thickness;
        else top += thickness;
    }
    return placed;
}
