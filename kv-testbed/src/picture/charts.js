// Plots the clients' throughput and latency over the safety phase, with the faults as labelled bands.
function drawCharts() {
  $("service").hidden = !run.series.length;
  if (!run.series.length) return;
  const svg = $("charts"), left = 76, right = svg.clientWidth - 20, last = run.series.at(-1)[1];
  const ROW = 15, ROWS_MAX = 4, PLOT = 64, GAP = 14;
  const xOf = at => left + Math.min(at, last) / last * (right - left);
  const add = (tag, attributes, text = "", parent = svg) => {
    const element = parent.appendChild(document.createElementNS(svg.namespaceURI, tag));
    for (const name in attributes) element.setAttribute(name, attributes[name]);
    element.textContent = text;
    return element;
  };
  svg.replaceChildren();

  // Overlapping faults get separate rows. If there are too many, the last row is shared.
  const rowEnds = [];
  const faults = run.faults.filter(fault => fault.from < last).map(fault => {
    const x = xOf(fault.from), width = Math.max(2, xOf(fault.to ?? last) - x);
    const free = rowEnds.findIndex(end => end <= x), row = free < 0 ? Math.min(rowEnds.length, ROWS_MAX - 1) : free;
    rowEnds[row] = Math.max(rowEnds[row] ?? 0, x + width);
    return { x, width, row, label: `${fault.kind}: ${fault.words}` };
  });
  const top = rowEnds.length * ROW + 8, bottom = top + 2 * PLOT + GAP;
  svg.style.height = bottom + 18 + "px";
  faults.forEach(({ x, width, row, label }, index) => {
    add("rect", { class: "band", x, width, y: top, height: bottom - top });
    // A label may extend past its band, up to the next one in its row.
    const next = faults.find((other, at) => at > index && other.row == row)?.x ?? right;
    const room = Math.floor((next - x - 4) / 6), group = add("g", { class: "label" });
    add("title", {}, label, group);
    add("rect", { x, width, y: row * ROW, height: ROW - 1 }, "", group);
    const text = label.length > room ? label.slice(0, room - 1) + "…" : label;
    if (room > 3) add("text", { x: x + 3, y: row * ROW + 11 }, text, group);
  });

  const gridLine = (y, label) => {
    add("path", { class: "grid", d: `M${left} ${y}H${right}` });
    add("text", { x: left - 6, y: y + 4, "text-anchor": "end" }, label);
  };
  const curve = (name, values, yOf) => add("path", {
    class: "curve " + name,
    d: run.series.map(([from, to], index) => values[index] == null ? ""
      : `${values[index - 1] == null ? "M" : "L"}${xOf(from)} ${yOf(values[index])}H${xOf(to)}`).join(""),
  });
  const [rates, p50, p99] = ["throughput", "p50_ms", "p99_ms"].map(key => run.series.map(point => point[2][key]));
  const errors = run.series.map(([from, to, { failed, unknown }]) => (failed + unknown) * 1e9 / (to - from) || null);
  const peak = 2 * Math.ceil(Math.max(1, ...rates, ...errors) / 2), rateY = rate => top + PLOT * (1 - rate / peak);
  for (const rate of [0, peak / 2, peak]) gridLine(rateY(rate), rate + " op/s");
  curve("throughput", rates, rateY);
  curve("errors", errors, rateY);

  const powers = [...p50, ...p99].filter(Boolean).map(Math.log10);
  const low = Math.floor(Math.min(0, ...powers)), high = Math.ceil(Math.max(1, ...powers));
  const latencyY = ms => bottom - PLOT * Math.max(0, Math.log10(ms) - low) / (high - low);
  for (let power = low; power <= high; power += Math.ceil((high - low) / 5)) {
    gridLine(latencyY(10 ** power), power < 3 ? Number("1e" + power) + " ms" : 10 ** (power - 3) + " s");
  }
  curve("p99", p99, latencyY);
  curve("p50", p50, latencyY);

  for (let tick = 0; tick <= 6; tick++) {
    add("text", { x: xOf(last * tick / 6), y: bottom + 14, "text-anchor": "middle" }, seconds(last * tick / 6, 1));
  }
  run.series.forEach(([from, to], index) => {
    const x = xOf(from), column = add("rect", { class: "column", x, width: xOf(to) - x, y: top, height: bottom - top });
    const latency = p50[index] == null ? "" : `, p50 ${p50[index].toFixed(1)} ms, p99 ${p99[index].toFixed(1)} ms`;
    add("title", {}, `${seconds(from, 1)}: ${rates[index].toFixed(0)} operations/s${latency}`, column);
    column.onclick = () => show(from, to);
  });
}
