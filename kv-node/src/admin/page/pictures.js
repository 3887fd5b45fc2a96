// The pictures: bars, charts, the ring of nodes and the grid of replicas.

import { make, sum } from "./text.js";

/** The length of the history. */
export const SECONDS = 120;
/** The lag from which a replica is drawn as behind. Nodes answer at slightly different moments. */
const BEHIND_ENTRIES = 1000;
/** The most nodes between which healthy links are drawn. */
const LINKED_MAX = 12;
/** Replica states whose label differs from their CSS class. */
const LABELS = { behind: "lagging", silent: "unreachable" };

const colour = (index) => `var(--c${index % 8})`;

/** A bar of [colour, amount] parts. */
export function bar(parts, whole) {
  const part = ([index, amount]) =>
    make("i", { style: { width: `${(100 * amount) / (whole || 1)}%`, background: colour(index) } });
  return make("div.bar", parts.map(part));
}

/** Stacked areas. `seconds` has [name, amount] pairs for each age; the legend has those of `chosen`. */
export function chart({ seconds, chosen, age, format }) {
  const height = (pairs, layers) => sum(pairs.slice(0, layers).map(([, amount]) => amount));
  const most = Math.max(1, ...seconds.map((pairs) => height(pairs)));
  const top = [1, 2, 5, 10].map((step) => step * 10 ** Math.floor(Math.log10(most))).find((it) => it >= most);
  const edge = (layers) =>
    seconds.flatMap((pairs, at) => [at, at + 1].map((x) => `${SECONDS - x},${100 - (100 * height(pairs, layers)) / top}`));
  const used = [...chosen.keys()].filter((layer) => seconds.some((pairs) => pairs[layer][1] > 0));
  const area = (layer) =>
    make("polygon", { points: [...edge(layer + 1), ...edge(layer).reverse()].join(" "), style: { fill: colour(layer) } });
  const label = (layer) =>
    make("span", make("i", { style: { background: colour(layer) } }), `${chosen[layer][0]} ${format(chosen[layer][1])}`);
  const x = SECONDS - age - 0.5;
  return [
    make("p.axis", used.length ? format(top) : "No requests in the last two minutes."),
    make("svg", { viewBox: `0 0 ${SECONDS} 100`, preserveAspectRatio: "none", "aria-hidden": true },
      used.map(area), age !== undefined && make("line", { x1: x, x2: x, y1: 0, y2: 100 })),
    make("p.axis", make("span", "2 min ago"), make("span", "now")),
    make("p.legend", used.map(label)),
  ];
}

/** The nodes in a circle, with the links between those that run. */
export function ring({ nodes, findings }) {
  const radius = Math.min(22, 190 / nodes.length);
  const placed = nodes.map((node, at) => {
    const [angle, distance] = [(2 * Math.PI * at) / nodes.length, nodes.length > 1 ? 72 : 0];
    return { ...node, x: distance * Math.sin(angle), y: -distance * Math.cos(angle) };
  });
  const broken = new Set(findings.filter((it) => it.topic === "link").map((it) => it.nodes.join()));
  const link = (one, other) => {
    const isBroken = broken.has([one.node, other.node].join());
    const ends = { x1: one.x, y1: one.y, x2: other.x, y2: other.y };
    return (isBroken || nodes.length <= LINKED_MAX) && make(isBroken ? "line.broken" : "line", ends);
  };
  const running = placed.filter((node) => node.health !== "down");
  const [top, bottom] = [placed[0].y - 28, Math.max(...placed.map(({ y }) => y)) + 28];
  return make("svg", { viewBox: `-100 ${top} 200 ${bottom - top}`, "aria-hidden": true },
    running.map((one, at) => running.slice(at + 1).map((other) => link(one, other))),
    placed.map(({ node, health, x, y }) =>
      make(`g.${health}`,
        make("circle", { cx: x, cy: y, r: radius }),
        make("text", { x, y, "font-size": 0.7 * radius }, `n${node}`))));
}

function state({ leader, voters, goal, lags }, node) {
  if (leader === node) return "leader";
  if (voters.includes(node) !== goal.includes(node)) return "moving";
  if (!voters.includes(node)) return undefined;
  if (lags[node] === undefined) return "silent";
  return lags[node] >= BEHIND_ENTRIES ? "behind" : "follower";
}

/** A row for each node, and a column for each shard. */
export function grid({ nodes, shards }) {
  const cell = (shard, node) => {
    const word = state(shard, node);
    return make("td", word && make(`i.cell.${word}`, { title: `s${shard.shard} on n${node}: ${LABELS[word] ?? word}` }));
  };
  return make("table",
    make("tr", make("td"), shards.map(({ shard, leader }) => make(leader ? "th" : "th.critical", shard))),
    nodes.map(({ node }) => make("tr", make("th", `n${node}`), shards.map((shard) => cell(shard, node)))));
}
