// Draws a film. All words of the run reach the page as text, never as markup.
"use strict";
const $ = id => document.getElementById(id);
const [run, ...rows] = JSON.parse($("data").textContent);
const shots = rows.map(([at, kind, who, peer, cause, words, parts]) => ({ at, kind, who, peer, cause, words, parts }));
const CLIENT = 0x10000, CLIENT_LANES_MAX = 60, LINES_MAX = 3000, LEFT = 44, TOP = 22, RED = "#b3261e";
const nameOf = who => !who ? "world" : who > CLIENT ? "c" + (who - CLIENT) : "n" + who;
const codeOf = name => +name.slice(1) + (name[0] == "c" ? CLIENT : 0);
const named = words => (words.match(/\b[nc][1-9]\d*\b(?!-)/g) || []).map(codeOf);
const seconds = (at, digits = 3) => (at / 1e9).toFixed(digits) + " s";
const causeOf = shot => shot.cause == null ? undefined : shots[shot.cause - run.first];
const begin = shots.length ? shots[0].at : 0, end = Math.max(run.end, run.story.at, begin + 1e6);

/** The index of the first shot after a time. */
function after(at) {
  let [low, high] = [0, shots.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (shots[middle].at <= at) low = middle + 1; else high = middle;
  }
  return low;
}

// Bands are the times in which a part keeps its term and role, bars the operations.
const bands = [], bars = [], downs = [], partNames = new Set(), clients = new Set();
{
  const open = new Map(), down = new Map();
  const change = (who, at, parts, isWhole) => {
    const own = open.get(who) || open.set(who, new Map()).get(who);
    if (isWhole) { own.forEach(band => band.to = at); own.clear(); }
    for (const { name, term, leads } of parts) {
      const last = own.get(name);
      if (last && last.term == term && last.leads == leads) continue;
      if (last) last.to = at;
      bands.push(own.set(name, { who, name, term, leads, from: at, to: end }).get(name));
      partNames.add(name);
    }
  };
  for (const who in run.before) change(+who, begin, Object.values(run.before[who]), true);
  for (const shot of shots) {
    const { at, kind, who } = shot;
    if (shot.parts) change(who, at, shot.parts, kind != "state");
    if (who > CLIENT && kind != "link" && kind != "timer") clients.add(who);
    if (kind == "down") downs.push(down.set(who, { who, from: at, to: end }).get(who));
    if (kind == "start" && down.has(who)) down.get(who).to = at;
    if (kind == "call") bars.push(shot.bar = { who, from: at, to: end, words: shot.words, isOpen: true });
    const bar = kind == "answer" && causeOf(shot)?.bar;
    if (bar) Object.assign(bar, { to: at, words: bar.words + " → " + shot.words, isOpen: false });
  }
}

// The clients that the story names get their lanes first.
const told = new Set(run.story.lines.flatMap(line => named(line.words)));
const shown = [...clients].sort((a, b) => told.has(b) - told.has(a) || a - b).slice(0, CLIENT_LANES_MAX);
const order = [...Array.from({ length: run.servers }, (_, index) => index + 1), ...shown];
const lanes = new Map(), canvas = $("lanes"), pen = canvas.getContext("2d");
let view = { from: begin, to: end }, chosen = null, matches = [], width = 0, height = 0;
const x = at => LEFT + (at - view.from) / (view.to - view.from) * (width - LEFT);
const timeAt = pixel => view.from + (pixel - LEFT) / (width - LEFT) * (view.to - view.from);
const middle = who => lanes.get(who).top + lanes.get(who).height / 2;
const isSeen = span => span.to >= view.from && span.from <= view.to && (!span.who || lanes.has(span.who));

function layOut() {
  drawCharts();
  const unit = Math.max(18, Math.min(38, ($("stage").clientHeight - TOP - 4) / (order.length + 1.5 * run.servers)));
  height = TOP;
  for (const who of order) {
    lanes.set(who, { top: height, height: who > CLIENT ? unit : 2.5 * unit });
    height += lanes.get(who).height;
  }
  width = $("stage").clientWidth;
  Object.assign(canvas, { width: width * devicePixelRatio, height: height * devicePixelRatio });
  Object.assign(canvas.style, { width: width + "px", height: height + "px" });
  pen.scale(devicePixelRatio, devicePixelRatio);
  pen.font = "11px system-ui, sans-serif";
  pen.textBaseline = "middle";
  draw();
}

/** A rectangle over a time, with as much of its label as fits. */
function box(span, top, tall, colour, label = "", ink = "#1c2430") {
  const left = Math.max(LEFT, x(span.from)), wide = Math.max(2, Math.min(width, x(span.to)) - left);
  pen.fillStyle = colour;
  pen.fillRect(left, top, wide, tall);
  const room = Math.floor((wide - 6) / 6);
  pen.fillStyle = ink;
  if (room > 3 && tall > 9) {
    pen.fillText(label.length > room ? label.slice(0, room - 1) + "…" : label, left + 3, top + tall / 2);
  }
}

function line(x1, y1, x2, y2, colour, thickness = 1) {
  Object.assign(pen, { strokeStyle: colour, lineWidth: thickness });
  pen.beginPath();
  pen.moveTo(x1, y1);
  pen.lineTo(x2, y2);
  pen.stroke();
}

function drawMessage(shot, colour, thickness) {
  if (!lanes.has(shot.peer) || !lanes.has(shot.who)) return;
  line(x((causeOf(shot) || shot).at), middle(shot.peer), x(shot.at), middle(shot.who), colour, thickness);
  pen.fillStyle = colour;
  pen.fillRect(x(shot.at) - 1.5, middle(shot.who) - 1.5, 3, 3);
}

function drawLanes() {
  const names = $("part").value ? [$("part").value] : [...partNames].sort();
  for (const band of bands) {
    const row = names.indexOf(band.name);
    if (row < 0 || !isSeen(band)) continue;
    const lane = lanes.get(band.who), tall = (lane.height - 20) / names.length;
    // Hues run from green to violet, because red and orange mean violations and faults.
    const colour = `hsl(${110 + band.term * 67 % 170} ${band.term ? 55 : 0}% ${band.leads ? 36 : 90}%)`;
    const label = `${band.name} term ${band.term}${band.leads ? " leader" : ""}`;
    box(band, lane.top + 16 + row * tall, Math.max(1, tall - 1), colour, label, band.leads ? "#fff" : "#39424f");
  }
  for (const span of downs.filter(isSeen)) {
    box(span, lanes.get(span.who).top + 16, lanes.get(span.who).height - 21, "#3d4450", "down", "#fff");
  }
  for (const fault of run.faults) {
    const span = { from: fault.from, to: fault.to ?? end };
    // The names after an arrow are only the other ends of the affected links.
    const victims = named(fault.words.split(/[↔←→]/)[0]).filter(it => lanes.has(it));
    for (const who of !isSeen(span) ? [] : victims.length ? victims : order.slice(0, run.servers)) {
      const lane = lanes.get(who);
      box(span, lane.top + 1, lane.height - 2, "#f59f0022");
      box(span, lane.top + 1, 14, "#ffd591", `${fault.kind}: ${fault.words}`);
    }
  }
}

function drawEvents() {
  const first = after(view.from - 1), last = after(view.to + (view.to - view.from) / 10);
  // Of more lines than there are pixels a sample looks the same.
  const seen = shots.slice(first, last).filter(shot => shot.kind == "deliver" || shot.kind == "lose");
  const step = Math.ceil(seen.length / LINES_MAX), ink = seen.length > 1000 ? "#2a3b5514" : seen.length > 100 ? "#2a3b5530" : "#2a3b5570";
  for (let index = 0; index < seen.length; index += step) {
    const shot = seen[index];
    if (shot.kind == "deliver") drawMessage(shot, ink, 1);
    else if (lanes.has(shot.who)) { pen.fillStyle = RED + "90"; pen.fillText("×", x(shot.at) - 3, middle(shot.who)); }
  }
  for (const bar of bars.filter(isSeen)) {
    const lane = lanes.get(bar.who);
    box(bar, lane.top + 2, lane.height - 4, bar.isOpen ? "#c9d3df" : "#8fc1ee", bar.words);
  }
  for (const shot of matches.filter(it => it.at >= view.from && it.at <= view.to).slice(0, LINES_MAX)) {
    if (lanes.has(shot.who)) box({ from: shot.at, to: shot.at }, middle(shot.who) - 7, 14, "#8e24aa");
  }
  // The messages by which the chosen moment came about.
  let shot = chosen && shots.slice(0, after(chosen.at)).findLast(it => it.who == chosen.who && it.kind == "deliver");
  for (let count = 0; shot?.kind == "deliver" && count < 8; count++, shot = causeOf(shot)) {
    drawMessage(shot, "#1c2430", 2);
  }
}

function draw() {
  pen.clearRect(0, 0, width, height);
  drawLanes();
  drawEvents();
  if (run.failed.length) line(x(run.story.at), TOP - 4, x(run.story.at), height, RED, 2);
  if (chosen && lanes.has(chosen.who)) {
    const lane = lanes.get(chosen.who);
    line(x(chosen.at), lane.top, x(chosen.at), lane.top + lane.height, "#000", 2);
  }
  pen.clearRect(0, 0, LEFT, height);
  for (const [who, lane] of lanes) {
    pen.fillStyle = run.story.nodes.includes(nameOf(who)) ? RED : "#1c2430";
    pen.fillText(nameOf(who), 10, middle(who));
    line(0, lane.top + .5, width, lane.top + .5, "#e3e7ec");
  }
  const rough = (view.to - view.from) / 6, power = 10 ** Math.floor(Math.log10(rough));
  const tick = power * ([5, 2].find(factor => factor * power <= rough) || 1);
  pen.fillStyle = "#566070";
  for (let at = Math.max(0, Math.ceil(view.from / tick)) * tick; at < view.to; at += tick) {
    pen.fillText(seconds(at, Math.max(0, 9 - Math.log10(power))), x(at) + 3, 10);
    line(x(at), 4, x(at), TOP, "#9aa3af");
  }
  canvas.dataset.view = `${seconds(view.from, 6)} to ${seconds(view.to, 6)}`;
}

function show(from, to) {
  const span = Math.min(Math.max(to - from, 1e4), 1.5 * (end - begin));
  from = Math.min(Math.max(from, begin - span / 2), end - span / 2);
  view = { from, to: from + span };
  draw();
}

function zoom(factor, at) {
  show(at - (at - view.from) * factor, at + (view.to - at) * factor);
}

/** Fills a table. A row has two texts, and may have a class and something to do at a click. */
function fill(id, entries) {
  $(id).replaceChildren();
  for (const [first, second, className, onclick] of entries) {
    const row = $(id).insertRow();
    [first, second].forEach(text => row.insertCell().textContent = text);
    if (!onclick) continue;
    Object.assign(row, { className, onclick, tabIndex: 0, onkeydown: event => event.key == "Enter" && onclick() });
  }
}

/** Shows the state of a process at a time, and its events around it. */
function choose(who, at) {
  chosen = { who, at };
  const own = shots.filter(shot => shot.who == who), parts = new Map(Object.entries(run.before[who] || {}));
  let isDown = false;
  for (const shot of own.filter(it => it.at <= at)) {
    if (shot.kind == "down" || shot.kind == "start") isDown = shot.kind == "down";
    if (shot.parts && shot.kind != "state") parts.clear();
    shot.parts?.forEach(part => parts.set(part.name, part));
  }
  $("moment").textContent = `${nameOf(who)} at ${seconds(at, 6)}${isDown ? ": down" : ""}`;
  const calls = bars.filter(bar => bar.who == who && bar.from <= at && at <= bar.to).map(bar => ["call", bar.words]);
  fill("state", [...[...parts.values()].map(part => [part.name, `term ${part.term}, ${part.words}`]), ...calls]);
  const events = own.filter(shot => !shot.parts || shot.kind == "down");
  const next = events.findLastIndex(shot => shot.at <= at) + 1;
  fill("events", events.slice(Math.max(0, next - 30), next + 30).map(shot => [
    seconds(shot.at, 6),
    `${shot.kind}${shot.kind == "deliver" ? " from " + nameOf(shot.peer) : ""} ${shot.words}`,
    shot.at == events[next - 1]?.at ? "chosen" : "",
    () => choose(who, shot.at),
  ]));
  const list = $("events").parentElement, row = [...$("events").querySelectorAll(".chosen")].pop();
  list.scrollTop = row ? row.offsetTop + row.offsetHeight + 40 - list.clientHeight : 0;
  const span = view.to - view.from;
  if (at < view.from || at > view.to) show(at - span / 2, at + span / 2); else draw();
}

function home() {
  const at = Math.max(begin, run.story.at), from = Math.max(begin, run.story.lines[0]?.at ?? begin);
  const span = Math.max(at - from, 5e7);
  show(at - 1.04 * span, at + .06 * span);
  choose(codeOf(run.story.nodes[0] || "n1"), at);
}

const [failed, ...others] = run.failed;
document.title = `${failed ? failed.name : run.invalid ? "inconclusive" : "no violation"} · ${run.title}`;
$("check").textContent = failed ? `The check ${failed.name} failed`
  : run.invalid ? `The check ${run.invalid.name} is inconclusive` : "No check failed";
$("check").className = failed ? "failed" : "";
$("detail").textContent = (failed ?? run.invalid)?.detail ?? "";
$("about").textContent = [
  failed && `Involved: ${run.story.nodes.join(", ") || "all"}`,
  others.length && `Also failed: ${others.map(check => check.name).join(", ")}`,
  run.title,
  run.first && `The timeline starts at ${seconds(begin)}; shrink the run to see all of it`,
  clients.size > shown.length && `${clients.size - shown.length} clients are not shown`,
  run.rerun,
].filter(Boolean).join(" · ");
$("summary").textContent = run.service;
$("left-out").textContent = run.story.left_out ? `${run.story.left_out} more events are not shown.` : "";
fill("story", run.story.lines.map(({ at, sort, words }) =>
  [seconds(at), words, sort, () => choose(named(words)[0] || chosen.who, at)]));
for (const name of ["", ...[...partNames].sort()]) $("part").add(new Option(name || "all groups", name));
$("part").value = run.story.names.find(name => partNames.has(name)) ?? "";

const centre = () => chosen.at >= view.from && chosen.at <= view.to ? chosen.at : (view.from + view.to) / 2;
$("closer").onclick = () => zoom(1 / 2, centre());
$("farther").onclick = () => zoom(2, centre());
$("whole").onclick = () => show(begin, end);
$("home").onclick = home;
$("part").onchange = draw;
$("search").oninput = () => {
  const wanted = $("search").value.toLowerCase();
  matches = wanted ? shots.filter(shot => shot.who && `${shot.kind} ${shot.words}`.toLowerCase().includes(wanted)) : [];
  $("found").textContent = wanted ? `${matches.length} found` : "";
  draw();
};
$("search").onkeydown = event => {
  if (event.key != "Enter" || !matches.length) return;
  const next = event.shiftKey ? matches.findLast(it => it.at < chosen.at) ?? matches.at(-1)
    : matches.find(it => it.at > chosen.at) ?? matches[0];
  choose(next.who, next.at);
};
canvas.onwheel = event => {
  event.preventDefault();
  zoom(event.deltaY > 0 ? 1.25 : 1 / 1.25, timeAt(event.offsetX));
};
let grip = null;
canvas.onpointerdown = event => grip = { pixel: event.clientX, view, hasMoved: false };
canvas.onpointermove = event => {
  if (!grip || !event.buttons || (!grip.hasMoved && Math.abs(event.clientX - grip.pixel) < 4)) return;
  const shift = (grip.pixel - event.clientX) / (width - LEFT) * (grip.view.to - grip.view.from);
  grip.hasMoved = true;
  show(grip.view.from + shift, grip.view.to + shift);
};
canvas.onclick = event => {
  const who = order.findLast(it => lanes.get(it).top <= event.offsetY);
  if (who && !grip?.hasMoved) choose(who, Math.round(timeAt(event.offsetX)));
};
onresize = layOut;
layOut();
home();
// The charts can push the end of the story out of view.
$("story").querySelector(".violation")?.scrollIntoView({ block: "nearest" });
