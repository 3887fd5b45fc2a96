//! The libraries of scripts give the values that they give in `redis-server`, and fail where they fail there.

use kv_gate::Reply;
use kv_tests::cluster::Cluster;
use kv_tests::redis::Redis;
use kv_tests::wait;

/// Returns all results of an expression as text, numbers with all their digits.
const SHOW: &str = "
    local function show(it)
        if type(it) == 'number' then return string.format('%.17g', it) end
        if type(it) ~= 'table' then return type(it) == 'userdata' and 'null' or tostring(it) end
        local parts = {}
        for name, value in pairs(it) do parts[#parts + 1] = show(name) .. '=' .. show(value) end
        table.sort(parts)
        return '{' .. table.concat(parts, ',') .. '}'
    end
    local function all(...) return show({ n = select('#', ...), ... }) end
    local function drawn(seed, ...) math.randomseed(seed); return math.random(...), math.random(...) end
    return all";

/// Expressions. Each is tried with all numbers for `N` and `M`, or all texts for `T`.
const FORMS: &str = r"
    unpack({1,2,3},N,M) | select('#',unpack({},1,7997)) | select(N,1,2) | drawn(N) | drawn(N,100) | drawn(7,-3,M%1000)
    bit.tobit(N) | bit.bnot(N) | bit.bswap(N) | bit.tohex(N,M%9) | bit.band(N,M) | bit.bor(N,M,5) | bit.bxor(N)
    bit.lshift(N,M) | bit.rshift(N,M) | bit.arshift(N,M) | bit.rol(N,M) | bit.ror(N,M) | bit.lshift(1,2,3)
    cjson.encode(N) | cjson.encode({N,T}) | cjson.encode({a={b=T}}) | cjson.decode(T)
    cjson.decode(string.format('%.17g',N))
    cmsgpack.pack(N,T) | cmsgpack.unpack(cmsgpack.pack({N,{T}},nil,true))
    select('#',cmsgpack.unpack(('\1'):rep(5000)))
    cmsgpack.unpack_one('\1\2\3',N%3) | cmsgpack.unpack_limit('\1\2\3',2,N%3)
    struct.pack('>dfs',N,N,'a') | struct.unpack('<i2I2B',struct.pack('<i2I2B',N%999,M%999,7))
    struct.unpack('Bc0','\2abc')
    string.rep(T,N%4) | string.sub(T,N,M) | string.byte(T,N%9) | string.find(T,'%d+') | string.format('%q %5.2f',T,N)
    string.gsub(T,'%w','%0%0') | tonumber(T) | table.concat({1,T},T) | table.remove({1,2,3},N%5)
    loadstring('return 1',T)()";
const NUMBERS: [&str; 12] =
    ["0", "1", "2", "5", "-1", "2.5", "33", "0.1", "1e9", "2147483647", "-2147483647", "(1/3)"];
const TEXTS: [&str; 10] = [
    "''",
    "'ab 12'",
    r"'a\0\255/'",
    "'0.9999999999999999'",
    "'2.2250738585072011e-308'",
    "'123456789012345678901234567890'",
    r#"'[1,null,{"a":"\\u00e9\\ud83d\\ude00"}]'"#,
    "'[1,'",
    "' true '",
    "'1e2'",
];

#[test]
#[ignore = "needs redis-server"]
fn libraries_of_scripts_give_the_values_of_redis() {
    let cluster = Cluster::builder(1).frontends().start();
    let redis = Redis::start(&cluster.path("redis.log"));
    let mut cases: Vec<String> = FORMS
        .split(['|', '\n'])
        .map(str::trim)
        .filter(|it| !it.is_empty())
        .map(String::from)
        .collect();
    for (mark, values) in [("N", &NUMBERS[..]), ("M", &NUMBERS), ("T", &TEXTS)] {
        let filled =
            |case: &String| values.iter().map(|it| case.replace(mark, it)).collect::<Vec<String>>();
        cases = cases
            .iter()
            .flat_map(|it| if it.contains(mark) { filled(it) } else { vec![it.clone()] })
            .collect();
    }
    // Redis before 7.2.11 ends its process with these.
    cases.retain(|it| !(it.starts_with("unpack({1,2,3}") && it.contains("2147483647")));
    let replies =
        ["{big_number='123'}", "{verbatim_string={format='txt',string='a'}}", "{double=1.5}"];
    let scripts = cases
        .iter()
        .map(|it| format!("{SHOW}({it})"))
        .chain(replies.map(|it| format!("return {it}")));
    let (mut connections, mut differences) =
        ([redis.connect(), cluster.redis(0)], Vec::<String>::new());
    for script in scripts {
        match connections.each_mut().map(|it| it.call(&["EVAL", &script, "0"])) {
            [Reply::Error(_), Reply::Error(_)] => {}
            [theirs, ours] if theirs == ours => {}
            [theirs, ours] => {
                differences.push(format!("{}: {theirs:?}, not {ours:?}", script.replace(SHOW, "")))
            }
        }
    }
    assert!(
        cases.len() > 3_000 && differences.is_empty(),
        "{} cases:\n{}",
        cases.len(),
        differences.join("\n")
    );
}

#[test]
fn script_survives_extreme_arguments_and_its_keys_do_not_expire_within_it() {
    let cluster = Cluster::builder(1).frontends().start();
    let mut connection = cluster.redis(0);
    let mut eval = |script: &str| format!("{:?}", connection.call(&["EVAL", script, "0"]));
    assert!(eval("return {unpack({1,2,3},0,2147483647)}").contains("too many results to unpack"));
    assert!(eval("table.insert({}, -2147483647, 1)").contains("out of bounds"));
    let expiring = "redis.call('SET', 'a', 'here', 'PX', 1); for _ = 1, 50 do redis.call('INCR', 'b') end; \
                    return redis.call('GET', 'a')";
    assert!(eval(expiring).contains("here"));
    wait::until("the key expires", || (connection.say("GET a") == "nil").then_some(()));
}
