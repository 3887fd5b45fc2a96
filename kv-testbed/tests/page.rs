//! The picture, driven in Chromium without a window.

use std::fs;
use std::process::Command;
use std::sync::atomic::AtomicU64;

use kv_testbed::{Check, Failure, Options, RunConfig, Script, Source, Tracer, Transport, run_with};
use serde_json::Value;

use crate::counter::{Counter, MARKUP, SECOND, experiment};
use crate::timeline;

/// Opens a page, runs a script in it, and returns what that has passed to `see`.
fn drive(page: &[u8], script: &str) -> Value {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("page.html");
    let driver: String = format!(
        "<script>const seen = {{}}, see = (name, value) => seen[name] = value, text = id => $(id).innerText;\
         {script}\n\
         document.body.textContent = 'SEEN' + encodeURIComponent(JSON.stringify(seen)) + '#';</script>"
    );
    fs::write(&file, [page, driver.as_bytes()].concat()).unwrap();
    let result = Command::new("chromium")
        .args([
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--window-size=1280,800",
        ])
        .args(["--enable-logging=stderr", "--dump-dom"])
        .arg(format!("--user-data-dir={}", folder.path().join("profile").display()))
        .arg(format!("file://{}", file.display()))
        .output();
    let output = result.expect("chromium is installed");
    let (dom, log) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert_eq!(log.lines().find(|line| line.contains("CONSOLE")), None);
    let mut pieces = dom.split_once(">SEEN").unwrap().1.split_once('#').unwrap().0.split('%');
    let mut json: Vec<u8> = pieces.next().unwrap().into();
    for piece in pieces {
        json.push(u8::from_str_radix(&piece[..2], 16).unwrap());
        json.extend(piece[2..].bytes());
    }
    serde_json::from_slice(&json).unwrap()
}

#[test]
#[ignore = "needs chromium"]
fn the_page_opens_on_the_violation_and_can_be_zoomed_searched_and_asked() {
    let sends = |at: &str, place: u64| format!("{at} c1 {place}").parse().unwrap();
    let failure = (0..200).step_by(2).find_map(|place: u64| {
        let faults = vec!["1 crash n1: crash n1; +0.5: restart n1, end".parse().unwrap()];
        let operations = Some(vec![sends("0.2", place), sends("0.4", place), sends("2", place)]);
        Failure::of(experiment(), 1, Some(Script { faults, operations }), |_| true)
    });
    let mut page: Vec<u8> = Vec::new();
    failure.unwrap().write_page(&mut page, MARKUP).unwrap();
    let script: &str = "
        for (const id of ['check', 'detail', 'about', 'story']) see(id, text(id));
        see('fits', $('story').getBoundingClientRect().bottom < innerHeight);
        see('images', document.images.length);
        const edge = canvas.getBoundingClientRect();
        const ask = (at, who) => {
            const place = { clientX: edge.left + x(at), clientY: edge.top + middle(who) };
            canvas.dispatchEvent(new MouseEvent('click', place));
            return text('moment') + text('state');
        };
        const pixels = new Uint32Array(pen.getImageData(0, middle(1) + 9, width, 1).data.buffer);
        see('colours', new Set([.9e9, 1.4e9, 1.9e9].map(at => pixels[Math.round(x(at))])).size);
        see('states', [.3e9, .7e9, 1.2e9, 1.8e9].map(at => ask(at, 1)));
        const spans = [view.to - view.from];
        $('closer').click();
        spans.push(view.to - view.from);
        canvas.dispatchEvent(new WheelEvent('wheel', { deltaY: 1, clientX: edge.left + 99 }));
        see('zoom', [...spans, view.to - view.from].map(span => Math.round(1000 * span / spans[0])));
        $('search').value = 'SENDS D7';
        $('search').dispatchEvent(new Event('input'));
        $('search').dispatchEvent(new KeyboardEvent('keydown', { key: 'Enter' }));
        see('found', [text('found'), text('moment')]);";
    let seen = drive(&page, script);
    let text = |name: &str| seen[name].as_str().unwrap();
    assert_eq!(text("check"), "The check sevens failed");
    let (time, detail): (&str, &str) = text("detail").split_once(" s: ").unwrap();
    assert!(time.starts_with("at 2.0") && detail == format!("n1 began with d7 {MARKUP}"), "{seen}");
    assert!(text("about").starts_with(&format!("Involved: n1 · {MARKUP}")), "{seen}");
    let mut story: &str = text("story");
    for line in [
        &format!("c1 sends d7 → {MARKUP}"),
        "crash: n1",
        "n1 starts again",
        "no response yet",
        "sevens: at 2.0",
    ] {
        story = story.split_once(line).unwrap_or_else(|| panic!("no {line} in {seen}")).1;
    }
    assert_eq!(
        (&seen["fits"], &seen["images"], &seen["colours"]),
        (&true.into(), &0.into(), &3.into()),
        "{seen}"
    );
    for (index, state) in
        ["term 0, 1 digits", "term 0, 2 digits", "s: down", "term 1, 0 digits"].iter().enumerate()
    {
        assert!(seen["states"][index].as_str().unwrap().contains(state), "{seen}");
    }
    assert_eq!(seen["zoom"], serde_json::json!([1000, 500, 625]));
    assert_eq!(seen["found"], serde_json::json!(["3 found", "c1 at 2.000000 s"]));
}

/// The page of a run without faults, and its number of events.
fn long_page(seconds: u64) -> (Vec<u8>, u64) {
    let config = RunConfig { safety: seconds * SECOND, ..RunConfig::new(1, 10) };
    let options = Options { is_filmed: true, ..Options::default() };
    let (finished, recording) =
        run_with(options, &config, Counter::default(), Tracer::new(None), &AtomicU64::new(0));
    let mut page: Vec<u8> = Vec::new();
    recording.film.unwrap().write_page(&mut page, ("long", ""), &finished.outcome.checks).unwrap();
    (page, finished.outcome.events)
}

#[test]
#[ignore = "needs chromium"]
fn a_long_run_keeps_its_end_and_the_states_before_it() {
    let (page, events) = long_page(100);
    assert!(
        events >= 100_000 && page.len() <= 20_000_000,
        "{events} events in {} bytes",
        page.len()
    );
    let seen = drive(
        &page,
        "choose(1, begin - 1); see('state', text('state')); see('about', text('about'))",
    );
    assert!(seen["about"].as_str().unwrap().contains("The timeline starts at "), "{seen}");
    let digits = seen["state"]
        .as_str()
        .unwrap()
        .split_once("term 0, ")
        .unwrap()
        .1
        .split_once(' ')
        .unwrap()
        .0;
    assert!(digits.parse::<u64>().unwrap() > 1_000, "{seen}");
}

/// The calls of a transaction follow each other within a step, and may reach into the liveness phase.
#[test]
#[ignore = "needs chromium"]
fn a_history_that_fails_is_shown_at_its_work_and_with_all_of_it() {
    let mut setup = experiment();
    (setup.config.safety, setup.config.network.latency.min) = (SECOND, SECOND / 4);
    setup.config.network.transport = Transport::Datagrams;
    let operations = Some(vec!["0.9 c1 0".parse().unwrap()]);
    let script = Script { faults: Vec::new(), operations };
    let options =
        Options { source: Source::Script(&script), is_filmed: true, ..Options::default() };
    let system = Counter { calls_again: true, ..Counter::default() };
    let (_, recording) =
        run_with(options, &setup.config, system, Tracer::new(None), &AtomicU64::new(0));
    let all: String = (0..10).map(|digit| format!("d{digit} ")).collect();
    let mut page: Vec<u8> = Vec::new();
    recording.film.unwrap().write_page(&mut page, ("", ""), &[Check::fail("order", all)]).unwrap();
    let script: &str = "see('at', seconds(run.story.at)); see('story', text('story'))";
    let seen = drive(&page, script);
    assert_eq!(seen["at"], "1.900 s", "{seen}");
    assert!(seen["story"].as_str().unwrap().contains("c1 commits → "), "{seen}");
}

#[test]
#[ignore = "needs chromium"]
fn the_charts_show_curves_and_a_band_as_long_as_its_fault() {
    let fault = kv_testbed::TimelineFault::SlowCpu(100 * timeline::MS);
    let (_, outcome, observed) = timeline::run(None, &[timeline::step(0, 500, fault)]);
    let mut page: Vec<u8> = Vec::new();
    observed.recording.film.unwrap().write_page(&mut page, ("", ""), &outcome.checks).unwrap();
    let script: &str = "
        const find = selector => $('charts').querySelector(selector);
        const percent = selector => Math.round(100 * find(selector).getBBox().width / find('.grid').getBBox().width);
        see('widths', ['.band', '.throughput', '.p99'].map(percent));
        see('label', find('.label text').textContent);";
    let seen = drive(&page, script);
    assert_eq!(seen["widths"], serde_json::json!([50, 100, 41]));
    assert_eq!(seen["label"], "slow-cpu: n1 (+100 ms per event)");
}
