// Asks the node for the overview every second, and fills the page with it.

import { SECONDS, bar, chart, grid, ring } from "./pictures.js";
import { count, counted, make, names, show, size, sum, time } from "./text.js";

const INTERVAL_MS = 1000;
const PATIENCE_MS = 4000;
/** The number of locks and slow requests that are shown at first. */
const SHOWN = 6;

const main = document.querySelector("main");
let overview;
let isPaused = false;
/** The age of the second at which the reader points. */
let pointedAge;

function tell(tone, words) {
  show("verdict", words);
  document.getElementById("verdict").className = tone;
  document.title = `${words} · ${overview?.cluster ?? "kv"}`;
}

function showFindings({ findings }) {
  const problems = findings.filter(({ severity }) => severity !== "note");
  tell(problems[0]?.severity ?? "well", problems.length ? counted(problems.length, "problem") : "Healthy");
  show("findings", findings.map(({ severity, text, advice }) =>
    make(`li.${severity}`, make("p", make("span.word", `${severity}: `), text), make("p.faint", advice))));
}

function card({ node, address, zone, health, leader_count, now, host }, preferred) {
  const fact = ([name, value]) => make("div", make("dt", name), make("dd", value));
  const others = () => Math.max(0, host.disk_bytes - host.free_bytes - host.data_bytes);
  const figures = () => [
    make("dl", [
      ["requests", `${count(now.rate)}/s`],
      ["sync", now.sync_micros ? time(now.sync_micros) : "idle"],
      ["memory", size(host.memory_bytes)],
    ].map(fact)),
    bar([[0, host.data_bytes], [7, others()]], host.disk_bytes),
    make("p.row.faint", make("span", `${size(host.data_bytes)} data`), make("span", `${size(host.free_bytes)} free`)),
    make("p.faint", `${size(others())} used by other files`),
  ];
  return make(`article.${health}`, { title: host?.software ?? "" },
    make("div.row", make("h3", `n${node}`), make("span.word", health === "well" ? "healthy" : health)),
    make("p.faint", `${address} · leads ${leader_count}`),
    ...(zone ? [make("p.faint", `zone ${zone}${zone === preferred ? " (preferred)" : ""}`)] : []),
    now ? figures() : make("p.faint", "No metrics from this node."));
}

function showCharts({ now, history }) {
  const age = pointedAge < history.length ? pointedAge : undefined;
  const chosen = history[age] ?? now;
  const draw = (id, pairsOf, format, figure, remark) => show(id,
    make("p", make("span.figure", figure), " ",
      make("span.faint", remark, age !== undefined && ` · ${age + 1} s ago`)),
    chart({ seconds: history.map(pairsOf), chosen: pairsOf(chosen), age, format }));
  draw("rates", (it) => it.rates, count, `${count(chosen.rate)}/s`, `${count(chosen.failure_rate)} rejected`);
  const mean = sum(chosen.stage_micros.map(([, micros]) => micros));
  const spread = `median ${time(chosen.p50_micros)} · p99 ${time(chosen.p99_micros)}`;
  draw("stages", (it) => it.stage_micros, time, chosen.rate ? time(mean) : "–", chosen.rate ? spread : "");
}

function showShards({ shards }) {
  const cells = ({ shard, leader, voters, goal, lags, margin }) => [
    `s${shard}`,
    leader ? `n${leader}` : "none",
    names(voters) + (names(goal) === names(voters) ? "" : ` → ${names(goal)}`),
    count(Math.max(0, ...Object.values(lags))),
    margin === null ? "no quorum" : counted(margin, "failure"),
  ];
  show("shards", grid(overview));
  show("shard-numbers", make("table",
    make("tr", ["shard", "leader", "replicas", "lag", "tolerates"].map((name) => make("th", name))),
    shards.map((shard) => make("tr", cells(shard).map((cell) => make("td", cell))))));
}

function showLocks({ locks, history }) {
  const entry = ({ shard, key, holder, wait_count, waited_micros }) => make("div.entry",
    make("p.row", key === null ? "a key (kv why-slow names it)" : make("code", key), make("b", time(waited_micros))),
    bar([[1, waited_micros]], locks[0].waited_micros),
    make("p.faint", `s${shard} · ${counted(wait_count, "wait")}`, holder && ` · blocked by transaction ${holder}`));
  const deadlocks = counted(sum(history.map((second) => second.deadlock_count)), "deadlock");
  show("locks",
    make("p.faint", !locks.length && "No requests are waiting for locks. ", `${deadlocks} in the last two minutes.`),
    locks.slice(0, SHOWN).map(entry));
}

/** One row for the attempts of a request, which a client repeats while it waits: the longest, with their number. */
function joinAttempts(attempts) {
  const rows = new Map();
  for (const it of attempts) {
    const same = JSON.stringify([it.operation, it.shard, it.key, it.waited_for]);
    const known = rows.get(same);
    rows.set(same, { ...(known?.micros > it.micros ? known : it), count: (known?.count ?? 0) + 1 });
  }
  return [...rows.values()];
}

function showSlow({ slow: attempts, now }) {
  const slow = joinAttempts(attempts);
  const stages = now.stage_micros.map(([name]) => name);
  const entry = (it) => make("div.entry.request",
    make("div",
      make("p", make("b", time(it.micros)), ` ${it.operation} request ${it.result ? "waited" : "is still waiting"} for ${it.waited_for}`),
      make("p.faint", `${new Date(it.unix_ms).toLocaleString()} · n${it.node} · s${it.shard}`,
        it.count > 1 && ` · the longest of ${it.count} similar requests`, it.result && ` · ${it.result}`, it.key && [" · ", make("code", it.key)])),
    make("div",
      bar(it.stage_micros.map(([name, micros]) => [stages.indexOf(name), micros]), it.micros),
      make("p.faint", it.stage_micros.map(([name, micros]) => `${name} ${time(micros)}`).join(" · "))));
  show("slow", slow.length ? slow.slice(0, SHOWN).map(entry) : make("p.faint", "None since the nodes started."));
  show("earlier", slow.slice(SHOWN, 100).map(entry));
  document.getElementById("more").hidden = slow.length <= SHOWN;
}

async function refresh() {
  // A browser fetches no address with a login in it, which that of the page may have.
  const address = new URL("overview", location.origin + location.pathname);
  const answer = await fetch(address, { cache: "no-store", signal: AbortSignal.timeout(PATIENCE_MS) })
    .then((response) => response.json())
    .catch(() => ({ error: "this node is not responding; try another one" }));
  if (isPaused) return;
  main.classList.toggle("stale", "error" in answer);
  if ("error" in answer) return tell("critical", `Data is stale: ${answer.error}`);
  overview = answer;
  main.hidden = false;
  show("name", overview.cluster);
  show("ring", ring(overview));
  const preferred = overview.zones?.find((zone) => zone.is_preferred)?.name;
  show("nodes", overview.nodes.map((node) => card(node, preferred)));
  [showFindings, showCharts, showShards, showLocks, showSlow].forEach((fill) => fill(overview));
}

document.getElementById("pause").addEventListener("click", ({ target }) => {
  isPaused = !isPaused;
  target.textContent = isPaused ? "Resume" : "Pause";
  if (isPaused) tell("note", "Paused");
});

for (const place of document.querySelectorAll(".chart")) {
  for (const type of ["pointerdown", "pointermove", "pointerleave"]) {
    place.addEventListener(type, ({ clientX }) => {
      const { right, width } = place.getBoundingClientRect();
      pointedAge = type === "pointerleave" ? undefined : Math.max(0, Math.floor((SECONDS * (right - clientX)) / width));
      showCharts(overview);
    });
  }
}

async function run() {
  const due = performance.now() + INTERVAL_MS;
  try {
    if (!isPaused && !(document.hidden && overview)) await refresh();
  } finally {
    setTimeout(run, due - performance.now());
  }
}

run();
