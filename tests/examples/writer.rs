//! The load of `deploy/test`: `writer ENDPOINT HISTORY [AUTHORITY]`, with the password of `root` in `KV_PASSWORD`.
//!
//! Two clients record a history. A third writes ever new keys, one at a time, so it stands still whenever any shard
//! does. When standard input ends, all these keys must be there. The longest pause is only reported, because it depends
//! on the machine; the scenario `gray/rolling-restart` bounds it in simulated time.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{env, fs, io, thread};

use kv_client::access::{Credentials, Options, Tls, TlsFiles};
use kv_client::blocking::Client;
use kv_tests::recorder::Recorder;
use kv_tests::wait;

const PAUSE_LOGGED: Duration = Duration::from_secs(1);
const PACE: Duration = Duration::from_millis(20);

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = env::args().skip(1).collect();
    let [endpoint, history, authority @ ..] = &args[..] else {
        return Err("too few arguments".into());
    };
    let mut options = Options::default();
    if let Some(authority) = authority.first() {
        options.tls = Some(Tls::new(TlsFiles::of_authority(authority))?);
        options.credentials = Some(Credentials::password("root", env::var("KV_PASSWORD")?));
    }
    let client = Client::connect_with(vec![endpoint.clone()], options)?;
    let (recorder, is_over) = (Recorder::default(), AtomicBool::new(false));
    let (mut written, mut longest, began) = (Vec::<String>::new(), Duration::ZERO, Instant::now());
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| recorder.run_paced(&client, &["a", "b", "c", "d", "e"], PACE, &is_over));
        }
        scope.spawn(|| is_over.store(io::read_to_string(io::stdin()).is_ok(), Relaxed));
        let mut last = Instant::now();
        for key in (0_u64..)
            .take_while(|_| !is_over.load(Relaxed))
            .map(|number| format!("written/{number}"))
        {
            wait::until("a write to be acknowledged", || {
                client.put(key.clone(), "value").inspect_err(|error| eprintln!("{error}")).ok()
            });
            written.push(key);
            let pause: Duration = std::mem::replace(&mut last, Instant::now()).elapsed();
            if pause > PAUSE_LOGGED {
                eprintln!("a pause of {pause:.1?} after {:.0?}", began.elapsed());
            }
            longest = longest.max(pause);
            thread::sleep(PACE);
        }
    });
    let failed_count: u64 = recorder.failed_count();
    kv_check::write_to(&recorder.into_history(), io::BufWriter::new(fs::File::create(history)?))?;
    for key in &written {
        client.get(key.clone())?.ok_or_else(|| format!("{key} is lost"))?;
    }
    println!(
        "{} keys, none lost; longest pause {longest:.2?}; {failed_count} recorded calls failed",
        written.len()
    );
    if written.is_empty() { Err("nothing was written".into()) } else { Ok(()) }
}
