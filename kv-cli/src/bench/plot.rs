//! The percentiles of latencies as a picture. Both axes are logarithmic, so that the tail has room.

use super::load::Tally;
use super::report::{millis, steps};

/// The edges of the chart within the picture.
const LEFT: f64 = 80.0;
const RIGHT: f64 = 680.0;
const TOP: f64 = 70.0;
const BOTTOM: f64 = 350.0;
/// The number of nines in the highest percentile.
const NINES: f64 = 4.0;
const POINTS: u32 = 200;

const HEAD: &str = r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 720 410" role="img">
<style>
svg { font: 13px sans-serif; color: #222 } rect { fill: #fff } text { fill: currentColor }
path { stroke: #8884 } polyline { fill: none; stroke: currentColor; stroke-width: 2 }
.put, .rmw, .transfer { color: #c4510a } .get { color: #1668c4; stroke-dasharray: 6 3 }
@media (prefers-color-scheme: dark) {
  svg { color: #ddd } rect { fill: #16181c } .put, .rmw, .transfer { color: #ffa05c } .get { color: #6db3ff }
}
</style>
<rect width="720" height="410"/>
"#;

fn label(x: f64, y: f64, anchor: &str, text: &str) -> String {
    format!("<text x='{x:.1}' y='{y:.1}' text-anchor='{anchor}'>{text}</text>\n")
}

/// The picture. The title must be free of markup.
pub(super) fn svg(title: &str, tally: &Tally) -> String {
    let least = tally.series().map(|(_, it)| it.min()).min().unwrap_or(1);
    let most = tally.series().map(|(_, it)| it.max()).max().unwrap_or(1);
    let low = steps().take_while(|step| *step <= least).last().unwrap_or(1);
    let high = steps().find(|step| *step > most).unwrap_or(most);
    let height = |micros: u64| (micros as f64 / low as f64).ln();
    let y = |micros: u64| BOTTOM - (BOTTOM - TOP) * height(micros) / height(high);
    let x = |nines: f64| LEFT + (RIGHT - LEFT) * nines / NINES;

    let mut svg = format!("{HEAD}<title>{title}</title>\n{}", label(LEFT, 26.0, "start", title));
    let axis = match tally.failed_count + tally.missed_count {
        0 => "percentile".to_owned(),
        count => format!("percentile, excluding {count} operations that failed or never started"),
    };
    svg += &label(x(NINES / 2.0), BOTTOM + 44.0, "middle", &axis);
    for step in steps().filter(|step| (low..=high).contains(step)) {
        svg += &format!("<path d='M{LEFT} {:.1}H{RIGHT}'/>", y(step));
        svg += &label(LEFT - 8.0, y(step) + 4.0, "end", &format!("{} ms", millis(step)));
    }
    for percent in [0.0_f64, 50.0, 90.0, 99.0, 99.9, 99.99] {
        let x = x(-(1.0 - percent / 100.0).log10());
        svg += &format!("<path d='M{x:.1} {TOP}V{BOTTOM}'/>");
        svg += &label(x, BOTTOM + 20.0, "middle", &percent.to_string());
    }
    for ((name, latencies), left) in tally.series().zip([LEFT, LEFT + 220.0]) {
        let point = |number: u32| {
            let nines = NINES * f64::from(number) / f64::from(POINTS);
            let micros = latencies.value_at_quantile(1.0 - 0.1_f64.powf(nines));
            format!("{:.1},{:.1} ", x(nines), y(micros))
        };
        let points: String = (0..=POINTS).map(point).collect();
        let rate = latencies.len() as f64 / tally.time.as_secs_f64();
        svg += &format!("<g class='{name}'><polyline points='{points}'/>");
        svg += &format!("<polyline points='{left},48 {},48'/>", left + 24.0);
        svg += &label(left + 30.0, 52.0, "start", &format!("{name}, {rate:.0} per second"));
        svg += "</g>\n";
    }
    svg + "</svg>\n"
}
