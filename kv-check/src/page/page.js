"use strict";
// Draws what kv-check found. Everything that comes from a history goes into the page as text, never as markup.
const data = JSON.parse(document.getElementById("data").textContent);
const NAME_WIDTH = 92, LANE_HEIGHT = 30, BAR_HEIGHT = 22, TOP = 22, BOTTOM = 8;
// Between two events, around the text of a bar, and the longest text that a bar is made wide enough for.
const STEP = 12, PADDING = 6, TEXT_MAX = 420;
let zoom = 1, isByTime = false, hasAllRows = false, group = data.groups[0];
const pen = document.createElement("canvas").getContext("2d");
pen.font = "12px system-ui, sans-serif";
// The texts of the bars and between which places each may be, what else is drawn, and what waits.
let labels = [], current = { x: new Map(), right: 0, lanes: [] }, timer = 0;
const byId = (id) => document.getElementById(id);

function html(tag, text, name) {
  const made = document.createElement(tag);
  if (text !== undefined) made.textContent = text;
  if (name) made.className = name;
  return made;
}

function svg(tag, attributes, text) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  if (text !== undefined) made.textContent = text;
  return made;
}

const ms = (ns) => (ns / 1e6).toFixed(3) + " ms";
const at = (place, time) => data.labels[place] ?? (data.timed ? ms(time) : data.unit + " " + place);

const widthOf = (text) => pen.measureText(text).width;
const labelOf = (bar) => bar.text + (bar.result ? " → " + bar.result : "");

// As much of a text as there is room for.
function fitting(text, room) {
  if (widthOf(text) <= room) return text;
  let low = 0, high = text.length;
  while (low + 1 < high) {
    const middle = (low + high) >> 1;
    if (widthOf(text.slice(0, middle) + "…") <= room) low = middle; else high = middle;
  }
  return low > 1 ? text.slice(0, low) + "…" : "";
}

const markedBars = () => group.bars.filter((bar) => bar.window || bar.culprit);

// The lanes to draw: those of marked operations, which come first, and those that are not empty in the part of
// the picture that begins at a place.
function shownLanes(scaled, left) {
  const all = group.lanes.map((_, lane) => lane), right = left + room();
  if (hasAllRows) return all;
  const marked = new Set(markedBars().map((bar) => bar.lane));
  const isSeen = (bar) => scaled.x.get(bar.begin) < right && (bar.end === null || scaled.x.get(bar.end) > left);
  const seen = new Set(group.bars.filter(isSeen).map((bar) => bar.lane));
  return [...all.filter((lane) => marked.has(lane)), ...all.filter((lane) => !marked.has(lane) && seen.has(lane))];
}

// Where the events are drawn: in their order, with as much room as the texts of the bars need, or true to
// time.
function scale() {
  const bars = group.bars;
  const events = new Map(), ending = new Map();
  for (const bar of bars) {
    events.set(bar.begin, bar.begin_time);
    if (bar.end === null) continue;
    events.set(bar.end, bar.end_time);
    ending.set(bar.end, bar);
  }
  const places = [...events.keys()].sort((one, other) => one - other);
  const shown = byId("chart").clientWidth - NAME_WIDTH - 40;
  const room = (bar) => Math.min(widthOf(labelOf(bar)), TEXT_MAX) + 2 * PADDING;
  const x = new Map();
  let last = 0;
  for (const place of places) {
    const bar = ending.get(place);
    last = Math.max(last + STEP, bar ? x.get(bar.begin) + room(bar) : 0);
    x.set(place, last);
  }
  // Open operations end where the picture does.
  for (const bar of bars) if (bar.end === null) last = Math.max(last, x.get(bar.begin) + room(bar));
  const first = events.get(places[0]) ?? 0;
  const span = Math.max((events.get(places[places.length - 1]) ?? 0) - first, 1);
  const width = zoom * (isByTime ? shown : Math.max(shown, last));
  for (const place of places) {
    x.set(place, width * (isByTime ? (events.get(place) - first) / span : x.get(place) / Math.max(last, 1)));
  }
  return { x, places, events, width, right: width + 30 };
}

// The place of a moment that need not be the event of a bar.
function between(scaled, place) {
  const next = scaled.places.find((known) => known >= place);
  return next === undefined ? scaled.right - 10 : scaled.x.get(next);
}

function drawBar(bar, number, row, scaled) {
  const names = ["bar", bar.outcome];
  if (bar.window) names.push("window");
  if (bar.culprit) names.push("culprit");
  const begin = scaled.x.get(bar.begin), isOpen = bar.end === null;
  const end = isOpen ? scaled.right - 10 : scaled.x.get(bar.end);
  const y = TOP + row * LANE_HEIGHT + (LANE_HEIGHT - BAR_HEIGHT) / 2;
  const drawn = svg("g", { class: names.join(" "), tabindex: 0, "data-bar": number });
  const width = Math.max(end - begin, 4);
  drawn.append(svg("rect", { x: begin, y, width, height: BAR_HEIGHT, rx: isOpen ? 0 : 4 }));
  if (isOpen) drawn.append(svg("text", { x: end + 1, y: y + 15, class: "open" }, "…"));
  const label = labelOf(bar), space = width - 2 * PADDING + 2;
  // What was asked without arguments says less than what came of it.
  const brief = bar.text.includes(" ") || !bar.result ? bar.text : bar.result;
  const short = fitting(widthOf(label) > space ? brief : label, space);
  if (short) {
    const text = svg("text", { x: begin + PADDING, y: y + 15, class: "label" }, short);
    labels.push({ text, first: begin + PADDING, last: begin + width - PADDING - widthOf(short) });
    drawn.append(text);
  }
  drawn.append(svg("title", {}, label));
  drawn.addEventListener("mouseenter", () => relate(number));
  drawn.addEventListener("focus", () => relate(number));
  drawn.addEventListener("mouseleave", () => relate(null));
  drawn.addEventListener("blur", () => relate(null));
  return drawn;
}

function drawAxis(scaled, height) {
  const axis = svg("g", { class: "axis" });
  let last = -Infinity;
  for (const place of scaled.places) {
    const x = scaled.x.get(place);
    if (x - last < Math.max(110, widthOf(at(place, scaled.events.get(place))) + 20)) continue;
    last = x;
    axis.append(svg("line", { x1: x, x2: x, y1: TOP - 4, y2: height - BOTTOM, class: "lane" }));
    axis.append(svg("text", { x, y: 12 }, at(place, scaled.events.get(place))));
  }
  return axis;
}

function drawFaults(scaled, height) {
  const bands = svg("g", {});
  const first = scaled.places[0], last = scaled.places[scaled.places.length - 1];
  for (const fault of data.faults) {
    if (fault.begin > last || (fault.end !== null && fault.end < first)) continue;
    const begin = between(scaled, fault.begin);
    const end = fault.end === null ? scaled.right - 10 : between(scaled, fault.end);
    const band = svg("rect", { x: begin, y: TOP, width: Math.max(end - begin, 3), height: height - TOP, class: "fault" });
    band.append(svg("title", {}, fault.kind));
    bands.append(band, svg("text", { x: begin + 3, y: height - 10, class: "lane-name" }, fault.kind));
  }
  return bands;
}

// Keeps the text of a bar in sight that begins further left.
function slideLabels() {
  const left = byId("chart").scrollLeft + PADDING;
  for (const { text, first, last } of labels) text.setAttribute("x", Math.max(first, Math.min(left, last)));
}

const room = () => byId("chart").clientWidth - NAME_WIDTH;

// Where the part of the picture begins that has bars in its middle, or the culprit if there is no room for all.
function homeOf(bars, { x, right }) {
  if (bars.length === 0) return 0;
  const places = bars.map((bar) => x.get(bar.begin)), first = Math.min(...places), last = Math.max(...places);
  const culprit = bars.find((bar) => bar.culprit) ?? bars[bars.length - 1];
  const middle = last - first < room() * 0.7 ? (first + last) / 2 : x.get(culprit.begin);
  return Math.max(Math.min(middle - room() / 2, right - room()), 0);
}

// Once nobody scrolls any more, rows that are empty now make room for others.
function afterScrolling() {
  slideLabels();
  clearTimeout(timer);
  timer = setTimeout(() => {
    const left = byId("chart").scrollLeft;
    if (shownLanes(current, left).join() !== current.lanes.join()) redraw();
  }, 250);
}

// Draws the operations once more, with the same in the middle.
function redraw() {
  drawChart((byId("chart").scrollLeft + room() / 2) / current.right);
}

// Draws the operations, and shows what is at a part of the width, or what is marked.
function drawChart(part) {
  labels = [];
  const chart = byId("chart"), scaled = scale(),
    left = part === undefined ? homeOf(markedBars(), scaled) : Math.max(part * scaled.right - room() / 2, 0);
  const lanes = shownLanes(scaled, left);
  const rows = new Map(lanes.map((lane, row) => [lane, row]));
  const height = TOP + lanes.length * LANE_HEIGHT + BOTTOM + (data.faults.length ? 14 : 0);
  const picture = svg("svg", { width: scaled.right, height, role: "img", "aria-label": "operations over time" });
  picture.append(drawFaults(scaled, height), drawAxis(scaled, height));
  const names = svg("svg", { width: NAME_WIDTH, height, class: "names" });
  lanes.forEach((lane, row) => {
    const y = TOP + row * LANE_HEIGHT;
    picture.append(svg("line", { x1: 0, x2: scaled.right, y1: y, y2: y, class: "lane" }));
    names.append(svg("line", { x1: 0, x2: NAME_WIDTH, y1: y, y2: y, class: "lane" }));
    names.append(svg("text", { x: 8, y: y + 19, class: "lane-name" }, group.lanes[lane]));
  });
  group.bars.forEach((bar, number) => {
    if (rows.has(bar.lane)) picture.append(drawBar(bar, number, rows.get(bar.lane), scaled));
  });
  chart.replaceChildren(names, picture);
  current = { x: scaled.x, right: scaled.right, lanes };
  chart.scrollLeft = left;
  slideLabels();
  const button = byId("rows");
  button.hidden = lanes.length === group.lanes.length && !hasAllRows;
  button.textContent = hasAllRows ? "fewer rows" : "all " + group.lanes.length + " rows";
}

// How two operations stand to each other in real time.
function relation(one, other) {
  if (other.end !== null && other.end < one.begin) return "before";
  if (one.end !== null && one.end < other.begin) return "after";
  return "beside";
}

function relate(number) {
  const chart = byId("chart");
  chart.classList.toggle("relating", number !== null);
  if (number === null) return;
  const chosen = group.bars[number], counts = { before: 0, after: 0, beside: 0 };
  for (const drawn of chart.querySelectorAll(".bar")) {
    const other = Number(drawn.dataset.bar);
    drawn.classList.remove("before", "after", "beside", "chosen");
    const kind = other === number ? "chosen" : relation(chosen, group.bars[other]);
    if (kind in counts) counts[kind] += 1;
    drawn.classList.add(kind);
  }
  const end = chosen.end === null ? "never completed" : "completed at " + at(chosen.end, chosen.end_time);
  const part = chosen.culprit ? "The culprit: no order includes it. " : chosen.window ? "Part of the conflict. " : "";
  const place = chosen.position === null ? "" : "Number " + (chosen.position + 1) + " in the order that was found. ";
  byId("detail").textContent = group.lanes[chosen.lane] + ": " + chosen.text + " → " + chosen.result + "\n" +
    "invoked at " + at(chosen.begin, chosen.begin_time) + ", " + end + "\n" + part + place + "Drawn here: " +
    counts.before + " completed before it began, " + counts.after + " began after it completed, " +
    counts.beside + " ran concurrently.";
}

function drawWindow() {
  const place = byId("window"), bars = group.bars.filter((bar) => bar.window);
  place.replaceChildren();
  for (const cycle of group.cycles) drawCycle(cycle, place);
  if (bars.length === 0) return;
  const table = html("table");
  table.append(html("caption", group.caption));
  const head = html("tr");
  for (const name of ["who", "operation", "result", "invoked", "completed"]) head.append(html("th", name));
  table.append(head);
  for (const bar of bars) {
    const row = html("tr", undefined, bar.culprit ? "culprit" : "");
    row.append(html("td", (bar.culprit ? "▶ " : "") + group.lanes[bar.lane]), html("td", bar.text), html("td", bar.result));
    row.append(html("td", at(bar.begin, bar.begin_time), "number"));
    row.append(html("td", bar.end === null ? "never" : at(bar.end, bar.end_time), "number"));
    row.addEventListener("mouseenter", () => relate(group.bars.indexOf(bar)));
    row.addEventListener("mouseleave", () => relate(null));
    row.addEventListener("click", () => { byId("chart").scrollLeft = homeOf([bar], current); });
    table.append(row);
  }
  place.append(table);
}

// A cycle as dots on a circle, with an arrow from each to the next one.
function drawCycle(cycle, place) {
  place.append(html("h3", cycle.title));
  for (const sentence of cycle.sentences) place.append(html("p", sentence));
  const count = cycle.nodes.length;
  if (count < 2 || count > 12) return;
  const size = 240, middle = size / 2, radius = 80;
  const picture = svg("svg", { width: size, height: size, class: "cycle", role: "img", "aria-label": cycle.title });
  const marker = svg("marker", { id: "tip", viewBox: "0 0 8 8", refX: 7, refY: 4, markerWidth: 8, markerHeight: 8, orient: "auto" });
  marker.append(svg("path", { d: "M0 0L8 4L0 8z" }));
  picture.append(marker);
  const point = (turn, away) => {
    const angle = (turn / count) * 2 * Math.PI - Math.PI / 2;
    return [middle + away * Math.cos(angle), middle + away * Math.sin(angle)];
  };
  cycle.nodes.forEach((node, turn) => {
    const [x1, y1] = point(turn + 0.22, radius), [x2, y2] = point(turn + 0.78, radius);
    const [cx, cy] = point(turn + 0.5, radius * 1.15);
    picture.append(svg("path", { d: `M${x1} ${y1}Q${cx} ${cy} ${x2} ${y2}`, "marker-end": "url(#tip)" }));
    const [x, y] = point(turn, radius);
    picture.append(svg("circle", { cx: x, cy: y, r: 17 }), svg("text", { x, y: y + 4, "text-anchor": "middle" }, node));
  });
  place.append(picture);
}

function show() {
  const why = group.why ? [html("p", group.why, "why")] : [];
  byId("about").replaceChildren(...why, ...group.sentences.map((sentence) => html("p", sentence)));
  byId("detail").textContent = group.bars.length
    ? "Hover over an operation to see what completed before it, what began after it, and what ran concurrently." : "";
  drawChart();
  drawWindow();
}

function legend() {
  const marks = [["--culprit", "culprit"], ["--window", "part of the conflict"], ["--before", "before"], ["--beside", "concurrent"],
    ["--after", "after"]];
  if (data.faults.length) marks.push(["--fault", "fault"]);
  for (const [color, text] of marks.slice(data.verdict === "violated" ? 0 : 2)) {
    const item = html("span", undefined, "legend"), square = html("i");
    square.style.background = `var(${color})`;
    item.append(square, text);
    byId("legend").append(item, " ");
  }
}

document.title = "kv-check: " + data.headline;
byId("verdict").textContent = data.headline;
byId("verdict").className = data.verdict;
const explanation = data.explanation ? [html("p", data.explanation)] : [];
byId("summary").replaceChildren(...explanation, ...data.summary.map((line) => html("p", line, "soft")));
data.groups.forEach((known, number) => {
  const option = html("option", known.mark + known.name);
  option.value = number;
  byId("group").append(option);
});
byId("group").addEventListener("change", (event) => {
  group = data.groups[Number(event.target.value)];
  hasAllRows = false;
  show();
});
byId("scale").hidden = !data.timed;
byId("scale").addEventListener("click", (event) => {
  isByTime = !isByTime;
  event.target.setAttribute("aria-pressed", isByTime);
  drawChart();
});
byId("rows").addEventListener("click", () => { hasAllRows = !hasAllRows; redraw(); });
byId("in").addEventListener("click", () => { zoom = Math.min(zoom * 1.5, 40); redraw(); });
byId("out").addEventListener("click", () => { zoom = Math.max(zoom / 1.5, 0.2); redraw(); });
byId("chart").addEventListener("scroll", afterScrolling);
window.addEventListener("resize", () => (markedBars().length ? drawChart() : redraw()));
legend();
if (group) show();
