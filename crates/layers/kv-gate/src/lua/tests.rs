//! Generated scripts against the sandbox. None may end the process, panic, or go on after the signal to stop.
//!
//! `KV_FUZZ_SECONDS` sets the length of the run, and `KV_FUZZ_SEED` its first seed.

use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use kv_types::rng::Rng;

use super::*;

/// The time after which a script is told to stop, and that after which it must have.
const STOP_AFTER: Duration = Duration::from_millis(200);
const END_AFTER: Duration = Duration::from_secs(60);

/// The functions that a script can reach, but for most of `math`.
const LIBRARIES: [(&str, &str); 9] = [
    (
        "",
        "assert error getmetatable ipairs next pairs rawequal rawget rawset select setmetatable tonumber tostring type \
         unpack gcinfo pcall xpcall loadstring load collectgarbage",
    ),
    ("string.", "byte char find format gmatch gsub len lower match rep reverse sub upper"),
    ("table.", "concat foreach foreachi getn insert maxn remove setn sort"),
    ("math.", "abs ceil floor fmod frexp ldexp log max min modf pow random randomseed sqrt"),
    ("bit.", "tobit bnot bswap band bor bxor lshift rshift arshift rol ror tohex"),
    (
        "c",
        "json.new json.encode_sparse_array json.encode_max_depth json.encode_number_precision json.encode json.decode \
         msgpack.pack msgpack.unpack msgpack.unpack_one msgpack.unpack_limit",
    ),
    ("struct.", "pack unpack size"),
    ("coroutine.", "create resume yield wrap status running"),
    ("redis.", "call pcall sha1hex log status_reply error_reply setresp register_function"),
];

const NUMBERS: &str = "0 1 -1 2 3 0.5 31 32 255 7997 7999 8000 65536 1e6 2^22 2^31-1 2^31 -2^31 -2^31+1 2^32 2^53 2^63 \
                       -2^63 1e308 1/0 -1/0 0/0 nil true false";
const TEXTS: &str = r"
    '' 'a' '1' '%' '%s%d' '%99.99f' '%q' '%c' '%b()' '(a*)*b' '(.-)%1' '[^' '()' '\0' 'a\0b' '\27Lua' '#'
    '>I8c0' 'c99999999999' 'i17' 'sx' '\221\255\255\255\255' '\219\255\255\255\255' '\129\192\1' '1e999'
    '[1,{}]' 'return(...)' ('a'):rep(1e5) ('\145'):rep(1e4) ('['):rep(1e5) ('('):rep(1e4) ('\160'):rep(9e3)
                      ('c1'):rep(7999) ('x=1;'):rep(1e4) ('a\0'):rep(1e3)";
const OTHERS: &str = "{} {1,2,3} {[2^31]=1} {err={}} {map={[{}]=1}} loop wide sparse tricky deep _G redis cjson.null \
                      unpack(wide) again grow calls rawequal";
const PRELUDE: &str = "
    local loop, wide, sparse, deep = {}, {}, {}, {}
    loop[1], loop.a = loop, loop
    for at = 1, 7990 do wide[at] = 'w' .. at % 9 end
    for at = 30, 0, -1 do sparse[2 ^ at] = at end
    for at = 1, 300 do deep = { deep } end
    local function again(...) return 1 + again(...) end
    local function grow(...) if select('#', ...) > 9000 then return ... end return grow('a', 'b', 'c', ...) end
    local function calls(one) return redis.call('GET', 'k') == one end
    local tricky = setmetatable({}, { __index = function(it, at) return it[at] end, __newindex = calls, __lt = calls,
        __concat = again, __call = calls, __tostring = grow })
";

struct Writer(Rng);

impl Writer {
    fn word(&mut self, words: &'static str) -> &'static str {
        let all: Vec<&str> = words.split_whitespace().collect();
        all[self.0.below(all.len() as u64) as usize]
    }

    fn function(&mut self) -> String {
        // The first three are of C, and get twice the share.
        let (prefix, names) = LIBRARIES[self.0.below(12) as usize % 9];
        format!("{prefix}{}", self.word(names))
    }

    fn call(&mut self, depth: u64) -> String {
        let args: Vec<String> = (0..self.0.below(5)).map(|_| self.value(depth + 1)).collect();
        format!("{}({})", self.function(), args.join(", "))
    }

    fn value(&mut self, depth: u64) -> String {
        match self.0.below(if depth < 3 { 16 } else { 12 }) {
            0..4 => self.word(NUMBERS).into(),
            4..8 => self.word(TEXTS).into(),
            8..11 => self.word(OTHERS).into(),
            11 => self.function(),
            12 => format!("{{ {}, {} }}", self.value(depth + 1), self.value(depth + 1)),
            13 => format!("function(...) return {} end", self.call(depth)),
            _ => self.call(depth),
        }
    }

    fn script(&mut self) -> String {
        let calls: String =
            (0..20).map(|_| format!("pcall(function() return {} end)\n", self.call(0))).collect();
        format!("{PRELUDE}{calls}return {}", self.value(0))
    }
}

/// Runs a script whose commands are answered with their last word. None if it has met a limit.
fn run(interpreter: &Interpreter, source: &str) -> Option<Reply> {
    let start = |is_slow: bool| {
        let entry = Entry::Call { function: None, keys: Vec::new(), args: Vec::new() };
        interpreter.start(&Program::new(source.to_owned().into()), entry, 1, is_slow)
    };
    let mut script: Script = start(false);
    loop {
        let step: Option<Step> =
            if script.may_be_brief() { script.run_briefly() } else { Some(script.run(END_AFTER)) };
        let Some(step) = step else {
            script = start(true);
            continue;
        };
        match step {
            Step::Call(called) => {
                script.answer(called.clone(), Reply::Bulk(called.words.last()?.clone()))
            }
            Step::Done(reply) => return Some(reply),
            Step::Aborted(_) => return None,
        }
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the clock only ends a long run; a seed is a script")]
fn no_generated_script_ends_the_process_or_outlasts_its_stop() {
    let setting = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let (began, first) = (Instant::now(), setting("KV_FUZZ_SEED").unwrap_or(0));
    let goes_on = |seed: &u64| {
        setting("KV_FUZZ_SECONDS").map_or(*seed < first + 100, |it| began.elapsed().as_secs() < it)
    };
    let (mut kept, mut counts): (Option<Interpreter>, [u64; 2]) = (None, [0; 2]);
    for seed in (first..).take_while(goes_on) {
        // After a crash, this is the last word.
        println!("seed {seed}");
        let (source, (sender, ended)) =
            (Writer(Rng::fork(seed, "script")).script(), mpsc::channel::<bool>());
        let interpreter: Interpreter =
            kept.take().unwrap_or_else(|| Interpreter::new(Duration::default).unwrap());
        let (own, text) = (interpreter.clone(), source.clone());
        thread::spawn(move || sender.send(run(&own, &text).is_some()));
        let is_done: bool = ended.recv_timeout(STOP_AFTER).unwrap_or_else(|_| {
            interpreter.stop();
            ended.recv_timeout(END_AFTER).unwrap_or_else(|error| panic!("{error}: {source}"));
            false
        });
        kept = is_done.then_some(interpreter);
        counts[usize::from(is_done)] += 1;
    }
    println!("{} scripts have met a limit, and {} have ended", counts[0], counts[1]);
    assert!(counts[1] > 0, "no script runs to its end");
}

#[test]
fn commands_can_be_called_where_lua_cannot_yield() {
    let interpreter = Interpreter::new(Duration::default).unwrap();
    for source in [
        "local t = {3, 1, 2}; table.sort(t, function(a, b) return redis.call('ECHO', a) < redis.call('ECHO', b) end); \
         return table.concat(t)",
        "local t = setmetatable({}, {__index = function(_, at) return select(2, pcall(redis.call, 'ECHO', at)) end}); \
         return t[1] .. redis.call('ECHO', 2) .. t[3]",
        "local all = ''; for it in function() return #all < 3 and redis.call('ECHO', #all + 1) or nil end do \
         all = all .. it end; return all",
        // These leave the gate's thread behind their first command.
        "local one = redis.call('ECHO', 1); pcall(function() for _ = 1, 1e6 do end end); return one .. '23'",
        "local one = redis.call('ECHO', 1); return one .. select(2, pcall(string.rep, '23', 2e6)):sub(-2)",
    ] {
        assert_eq!(run(&interpreter, source), Some(Reply::text("123")), "{source}");
    }
}
