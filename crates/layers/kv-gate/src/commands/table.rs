//! All commands: name, number of words, flags, keys, function with its further arguments, and the
//! difference from Redis. Behind the table are its readers: the look-up by name, and the manual.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::LazyLock;

use kv_types::values::Algebra::{Difference, Intersection, Union};
use kv_types::values::End::{Back, Front};
use kv_types::values::{Kind, SetOp};

use super::geo::Form::{AroundMember, AroundPlace, Options};
use super::keys::{EX, EXAT, PX, PXAT};
use super::sorted_ranges::Order::{Name, Rank, Score};
use super::*;
use crate::args::shown;
use crate::error::command_error;
use crate::resp::Reply;
use crate::topics::By;

/// The longest name of a command.
const NAME_BYTES_MAX: usize = 24;

const NONE: Keys = Keys::None;
const KEY: Keys = Keys::At(1, 1, 1);
const SECOND: Keys = Keys::At(2, 2, 1);
const TWO: Keys = Keys::At(1, 2, 1);
const ALL: Keys = Keys::At(1, -1, 1);
const BUT_LAST: Keys = Keys::At(1, -2, 1);
const PAIRS: Keys = Keys::At(1, -1, 2);

macro_rules! commands {
    ($($name:literal $arity:literal [$($flag:ident)*] $keys:expr =>
        $($path:ident)::+ ($($more:expr),*) $($difference:literal)?;)*) => {
        &[$(Command {
            name: $name,
            arity: $arity,
            flags: &[$(Flag::$flag),*],
            keys: $keys,
            run: |cx, args| Box::pin($($path)::+(cx, args $(, $more)*)),
            difference: concat!($($difference)?),
        }),*]
    };
}

/// The commands by family, each with its title and its closest ACL category.
pub(super) static FAMILIES: [(&str, &str, &[Command]); 14] = [
    ("Connection", "connection", CONNECTION),
    ("Server", "admin", SERVER),
    ("Keys and expiry", "keyspace", KEYS),
    ("Strings and bits", "string", STRINGS),
    ("Hashes", "hash", HASHES),
    ("Lists", "list", LISTS),
    ("Sets", "set", SETS),
    ("Sorted sets", "sortedset", SORTED),
    ("Geospatial", "geo", PLACES),
    ("HyperLogLogs", "hyperloglog", COUNTS),
    ("Streams", "stream", STREAMS),
    ("Transactions", "transaction", TRANSACTIONS),
    ("Pub/sub", "pubsub", PUBLICATIONS),
    ("Scripts", "scripting", SCRIPTS),
];

const CONNECTION: &[Command] = commands! {
    "ping" -1 [Subscribed] NONE => connection::ping();
    "echo" 2 [] NONE => connection::echo();
    "hello" -1 [NoScript Unshared NoAuth] NONE => connection::hello();
    "auth" -2 [NoScript NoAuth] NONE => users::auth() "takes a token in place of a password";
    "acl" -2 [NoScript] NONE => users::acl()
        "only `WHOAMI`, `USERS` and `LIST`, which shows the permissions in database 0";
    "select" 2 [] NONE => databases::select()
        "database 0 is the default keyspace, the others are the keyspaces `db1` to `db15`";
    "client" -2 [NoScript Audited] NONE => connection::client()
        "covers only this node's clients; no `PAUSE`";
    "reset" 1 [NoScript Immediate Subscribed NoAuth] NONE => connection::reset();
    "quit" -1 [NoScript Immediate Subscribed NoAuth] NONE => connection::quit();
};

const SERVER: &[Command] = commands! {
    "command" -1 [] NONE => introspection::command()
        "`DOCS` is empty; ACL categories follow the families above; a subcommand has the `INFO` of its command";
    "info" -1 [] NONE => info::info() "per node, except for the key counts";
    "monitor" 1 [NoScript Audited] NONE => info::monitor()
        "shows the clients of this node; a retried script appears again";
    "latency" -2 [NoScript] NONE => info::latency() "has no samples; use `kv why-slow`";
    "lastsave" 1 [] NONE => info::lastsave() "the current time, because every write is durable";
    "swapdb" 3 [Write Audited] NONE => contents::swapdb() "copies the keys in one transaction; limited to 10,000 keys";
    "config" -2 [NoScript Audited] NONE => server::config()
        "settings of encodings, of `save` and of script time are accepted and ignored; the \
         others are fixed, except notifications and the slow log";
    "time" 1 [] NONE => server::time();
    "role" 1 [NoScript] NONE => server::role();
    "sentinel" -2 [NoScript] NONE => sentinel::sentinel()
        "discovery only, with `--redis-sentinel`; each node names itself, and lists no replicas or other Sentinels";
    "wait" 3 [NoScript Blocking] NONE => server::wait()
        "counts the followers of the shard with the fewest replicas";
    "waitaof" 4 [NoScript Blocking] NONE => server::waitaof() "as `WAIT`; the local count is always 1";
    "slowlog" -2 [Audited] NONE => server::slowlog()
        "per node; times include round trips to other nodes";
    "dbsize" 1 [Read] NONE => databases::dbsize() "reads all keys in `MULTI` and scripts";
    "flushdb" -1 [Write Audited] NONE => databases::flushdb()
        "not atomic: deletes the keys in batches";
    "flushall" -1 [Write Audited] NONE => databases::flushall() "as `FLUSHDB`";
    "debug" -2 [NoScript] NONE =>
        server::refuse("DEBUG command not allowed: it depends on Redis internals")
        "rejected";
    "cluster" -2 [] NONE => server::refuse("This instance has cluster support disabled")
        "rejected: every node serves every key";
};

const KEYS: &[Command] = commands! {
    "del" -2 [Write] ALL => keys::delete();
    "unlink" -2 [Write] ALL => keys::delete();
    "exists" -2 [Read] ALL => keys::exists();
    "touch" -2 [Read] ALL => keys::exists();
    "type" 2 [Read] KEY => keys::kind();
    "keys" 2 [Read] NONE => scans::keys();
    "scan" -2 [Read] NONE => scans::scan() "a cursor is valid only on the node that returned it";
    "randomkey" 1 [Read] NONE => scans::randomkey() "picks among the first 10,000 keys of each shard";
    "rename" 3 [Write] TWO => contents::rename(false)
        "copies the value, which must fit into a transaction";
    "renamenx" 3 [Write] TWO => contents::rename(true) "as `RENAME`";
    "copy" -3 [Write] TWO => contents::copy() "as `RENAME`";
    "move" 3 [Write] KEY => contents::move_key() "as `RENAME`";
    "dump" 2 [Read] KEY => contents::dump() "as `RENAME`; the bytes differ, and Redis reads them from 7.0 on";
    "restore" -4 [Write] KEY => contents::restore() "as `RENAME`; `IDLETIME` and `FREQ` have no effect";
    "expire" -3 [Write] KEY => keys::expire(EX);
    "pexpire" -3 [Write] KEY => keys::expire(PX);
    "expireat" -3 [Write] KEY => keys::expire(EXAT);
    "pexpireat" -3 [Write] KEY => keys::expire(PXAT);
    "ttl" 2 [Read] KEY => keys::expiry(EX);
    "pttl" 2 [Read] KEY => keys::expiry(PX);
    "expiretime" 2 [Read] KEY => keys::expiry(EXAT);
    "pexpiretime" 2 [Read] KEY => keys::expiry(PXAT);
    "persist" 2 [Write] KEY => keys::persist();
    "sort" -2 [Write] Keys::Sorted => sort::sort(true);
    "sort_ro" -2 [Read] KEY => sort::sort(false);
    "object" -2 [Read] SECOND => keys::object()
        "each type has one encoding; idle time and frequency are 0";
    "memory" -2 [Read] SECOND => keys::memory() "only `STATS`, and `USAGE`, which reports the stored size";
};

const STRINGS: &[Command] = commands! {
    "get" 2 [Read] KEY => strings::get();
    "set" -3 [Write] KEY => strings::set() "has `IFEQ` and `IFNE`, but no conditions on digests";
    "delex" -2 [Write] KEY => strings::delex() "as `SET`";
    "delifeq" 3 [Write] KEY => strings::delifeq();
    "setnx" 3 [Write] KEY => strings::setnx();
    "setex" 4 [Write] KEY => strings::setex(EX);
    "psetex" 4 [Write] KEY => strings::setex(PX);
    "getset" 3 [Write] KEY => strings::getset();
    "getdel" 2 [Write] KEY => strings::getdel();
    "getex" -2 [Write] KEY => strings::getex();
    "mget" -2 [Read] ALL => strings::mget();
    "mset" -3 [Write] PAIRS => strings::mset();
    "msetnx" -3 [Write] PAIRS => strings::msetnx();
    "append" 3 [Write] KEY => strings::append();
    "strlen" 2 [Read] KEY => strings::strlen();
    "setrange" 4 [Write] KEY => strings::setrange();
    "getrange" 4 [Read] KEY => strings::getrange();
    "substr" 4 [Read] KEY => strings::getrange();
    "incr" 2 [Write] KEY => strings::add(1);
    "decr" 2 [Write] KEY => strings::add(-1);
    "incrby" 3 [Write] KEY => strings::add(1);
    "decrby" 3 [Write] KEY => strings::add(-1);
    "incrbyfloat" 3 [Write] KEY => strings::incrbyfloat() "uses 64-bit floating point";
    "lcs" -3 [Read] TWO => lcs::lcs() "the product of the lengths is at most 16 million";
    "setbit" 4 [Write] KEY => bits::setbit();
    "getbit" 3 [Read] KEY => bits::getbit();
    "bitcount" -2 [Read] KEY => bits::bitcount();
    "bitpos" -3 [Read] KEY => bits::bitpos();
    "bitop" -4 [Write] Keys::At(2, -1, 1) => bits::bitop();
    "bitfield" -2 [Write] KEY => bits::bitfield(true);
    "bitfield_ro" -2 [Read] KEY => bits::bitfield(false);
};

const HASHES: &[Command] = commands! {
    "hset" -4 [Write] KEY => hashes::hset();
    "hmset" -4 [Write] KEY => hashes::hmset();
    "hsetnx" 4 [Write] KEY => hashes::hsetnx();
    "hget" 3 [Read] KEY => hashes::field(Reply::from);
    "hexists" 3 [Read] KEY => hashes::hexists();
    "hstrlen" 3 [Read] KEY => hashes::field(|it| it.unwrap_or_default().len().into());
    "hmget" -3 [Read] KEY => hashes::hmget();
    "hdel" -3 [Write] KEY => hashes::hdel();
    "hlen" 2 [Read] KEY => hashes::hlen();
    "hgetall" 2 [Read] KEY => hashes::hgetall();
    "hkeys" 2 [Read] KEY => hashes::column(|it| it.0);
    "hvals" 2 [Read] KEY => hashes::column(|it| it.1);
    "hincrby" 4 [Write] KEY => hashes::hincrby();
    "hincrbyfloat" 4 [Write] KEY => hashes::hincrbyfloat() "as `INCRBYFLOAT`";
    "hrandfield" -2 [Read] KEY => hashes::hrandfield() "reads the whole hash in `MULTI` and scripts";
    "hexpire" -6 [Write] KEY => field_expiry::hexpire(EX);
    "hpexpire" -6 [Write] KEY => field_expiry::hexpire(PX);
    "hexpireat" -6 [Write] KEY => field_expiry::hexpire(EXAT);
    "hpexpireat" -6 [Write] KEY => field_expiry::hexpire(PXAT);
    "httl" -5 [Read] KEY => field_expiry::httl(EX);
    "hpttl" -5 [Read] KEY => field_expiry::httl(PX);
    "hexpiretime" -5 [Read] KEY => field_expiry::httl(EXAT);
    "hpexpiretime" -5 [Read] KEY => field_expiry::httl(PXAT);
    "hpersist" -5 [Write] KEY => field_expiry::hpersist();
    "hgetex" -5 [Write] KEY => field_expiry::hgetex();
    "hsetex" -6 [Write] KEY => field_expiry::hsetex();
    "hgetdel" -5 [Write] KEY => field_expiry::hgetdel();
    "hscan" -3 [Read] KEY => scans::hscan() "as `SCAN`";
};

const LISTS: &[Command] = commands! {
    "lpush" -3 [Write] KEY => lists::push(Front);
    "rpush" -3 [Write] KEY => lists::push(Back);
    "lpushx" -3 [Write] KEY => lists::pushx(Front);
    "rpushx" -3 [Write] KEY => lists::pushx(Back);
    "lpop" -2 [Write] KEY => lists::pop(Front);
    "rpop" -2 [Write] KEY => lists::pop(Back);
    "llen" 2 [Read] KEY => lists::llen();
    "lrange" 4 [Read] KEY => lists::lrange();
    "lindex" 3 [Read] KEY => lists::lindex();
    "lset" 4 [Write] KEY => lists::lset();
    "ltrim" 4 [Write] KEY => lists::ltrim();
    "linsert" 5 [Write] KEY => lists::linsert();
    "lrem" 4 [Write] KEY => lists::lrem();
    "lpos" -3 [Read] KEY => lists::lpos();
    "lmove" 5 [Write] TWO => lists::lmove(None);
    "rpoplpush" 3 [Write] TWO => lists::lmove(Some([Back, Front]));
    "lmpop" -4 [Write] Keys::Counted(1) => lists::mpop(Kind::List, false);
    "blpop" -3 [Write Blocking] BUT_LAST => lists::bpop(Kind::List, Front);
    "brpop" -3 [Write Blocking] BUT_LAST => lists::bpop(Kind::List, Back);
    "blmove" 6 [Write Blocking] TWO => lists::lmove(None);
    "brpoplpush" 4 [Write Blocking] TWO => lists::lmove(Some([Back, Front]));
    "blmpop" -5 [Write Blocking] Keys::Counted(2) => lists::mpop(Kind::List, true);
};

const SETS: &[Command] = commands! {
    "sadd" -3 [Write] KEY => sets::members_op(SetOp::Add);
    "srem" -3 [Write] KEY => sets::members_op(SetOp::Remove);
    "smismember" -3 [Read] KEY => sets::members_op(SetOp::Contains);
    "sismember" 3 [Read] KEY => sets::sismember();
    "scard" 2 [Read] KEY => sets::scard();
    "smembers" 2 [Read] KEY => sets::smembers();
    "spop" -2 [Write] KEY => sets::spop();
    "srandmember" -2 [Read] KEY => sets::srandmember();
    "smove" 4 [Write] TWO => sets::smove();
    "sunion" -2 [Read] ALL => sets::combine(Union);
    "sinter" -2 [Read] ALL => sets::combine(Intersection);
    "sdiff" -2 [Read] ALL => sets::combine(Difference);
    "sunionstore" -3 [Write] ALL => sets::store(Union);
    "sinterstore" -3 [Write] ALL => sets::store(Intersection);
    "sdiffstore" -3 [Write] ALL => sets::store(Difference);
    "sintercard" -3 [Read] Keys::Counted(1) => sets::sintercard();
    "sscan" -3 [Read] KEY => scans::sscan() "as `SCAN`";
};

const SORTED: &[Command] = commands! {
    "zadd" -4 [Write] KEY => sorted::zadd();
    "zincrby" 4 [Write] KEY => sorted::zincrby();
    "zrem" -3 [Write] KEY => sorted::zrem();
    "zscore" 3 [Read] KEY => sorted::zscore();
    "zmscore" -3 [Read] KEY => sorted::zmscore();
    "zcard" 2 [Read] KEY => sorted::zcard();
    "zrank" -3 [Read] KEY => sorted::zrank(Front);
    "zrevrank" -3 [Read] KEY => sorted::zrank(Back);
    "zrandmember" -2 [Read] KEY => sorted::zrandmember();
    "zpopmin" -2 [Write] KEY => sorted::zpop(Front);
    "zpopmax" -2 [Write] KEY => sorted::zpop(Back);
    "zmpop" -4 [Write] Keys::Counted(1) => lists::mpop(Kind::SortedSet, false);
    "bzpopmin" -3 [Write Blocking] BUT_LAST => lists::bpop(Kind::SortedSet, Front);
    "bzpopmax" -3 [Write Blocking] BUT_LAST => lists::bpop(Kind::SortedSet, Back);
    "bzmpop" -5 [Write Blocking] Keys::Counted(2) => lists::mpop(Kind::SortedSet, true);
    "zcount" 4 [Read] KEY => sorted_ranges::count(Score);
    "zlexcount" 4 [Read] KEY => sorted_ranges::count(Name);
    "zrange" -4 [Read] KEY => sorted_ranges::range(None);
    "zrevrange" -4 [Read] KEY => sorted_ranges::range(Some((Rank, Back)));
    "zrangebyscore" -4 [Read] KEY => sorted_ranges::range(Some((Score, Front)));
    "zrevrangebyscore" -4 [Read] KEY => sorted_ranges::range(Some((Score, Back)));
    "zrangebylex" -4 [Read] KEY => sorted_ranges::range(Some((Name, Front)));
    "zrevrangebylex" -4 [Read] KEY => sorted_ranges::range(Some((Name, Back)));
    "zrangestore" -5 [Write] TWO => sorted_ranges::store();
    "zremrangebyrank" 4 [Write] KEY => sorted_ranges::remove(Rank) "not atomic for very large ranges";
    "zremrangebyscore" 4 [Write] KEY => sorted_ranges::remove(Score) "as `ZREMRANGEBYRANK`";
    "zremrangebylex" 4 [Write] KEY => sorted_ranges::remove(Name) "as `ZREMRANGEBYRANK`";
    "zunion" -3 [Read] Keys::Counted(1) => sorted_algebra::combine(Union);
    "zinter" -3 [Read] Keys::Counted(1) => sorted_algebra::combine(Intersection)
        "an infinite score with the weight 0 counts as 0";
    "zdiff" -3 [Read] Keys::Counted(1) => sorted_algebra::combine(Difference);
    "zunionstore" -4 [Write] Keys::Stored => sorted_algebra::store(Union);
    "zinterstore" -4 [Write] Keys::Stored => sorted_algebra::store(Intersection) "as `ZINTER`";
    "zdiffstore" -4 [Write] Keys::Stored => sorted_algebra::store(Difference);
    "zintercard" -3 [Read] Keys::Counted(1) => sorted_algebra::zintercard();
    "zscan" -3 [Read] KEY => scans::zscan() "as `SCAN`";
};

const PLACES: &[Command] = commands! {
    "geoadd" -5 [Write] KEY => geo::geoadd();
    "geopos" -2 [Read] KEY => geo::geopos();
    "geohash" -2 [Read] KEY => geo::geohash();
    "geodist" -4 [Read] KEY => geo::geodist();
    "geosearch" -7 [Read] KEY => geo::search(Options, false) "the order of unsorted results may differ";
    "geosearchstore" -8 [Write] TWO => geo::search(Options, true);
    "georadius" -6 [Write] Keys::Sorted => geo::search(AroundPlace, true) "as `GEOSEARCH`";
    "georadius_ro" -6 [Read] KEY => geo::search(AroundPlace, false) "as `GEOSEARCH`";
    "georadiusbymember" -5 [Write] Keys::Sorted => geo::search(AroundMember, true) "as `GEOSEARCH`";
    "georadiusbymember_ro" -5 [Read] KEY => geo::search(AroundMember, false) "as `GEOSEARCH`";
};

const COUNTS: &[Command] = commands! {
    "pfadd" -2 [Write] KEY => counts::pfadd();
    "pfcount" -2 [Read] ALL => counts::pfcount() "does not cache the estimate, so it never writes";
    "pfmerge" -2 [Write] ALL => counts::pfmerge();
};

const STREAMS: &[Command] = commands! {
    "xadd" -5 [Write] KEY => streams::entries::xadd() "`~` trims exactly, because entries are not kept in blocks";
    "xtrim" -4 [Write] KEY => streams::entries::xtrim() "as `XADD`";
    "xlen" 2 [Read] KEY => streams::entries::xlen();
    "xrange" -4 [Read] KEY => streams::entries::xrange(Front);
    "xrevrange" -4 [Read] KEY => streams::entries::xrange(Back);
    "xdel" -3 [Write] KEY => streams::entries::xdel();
    "xsetid" -3 [Write] KEY => streams::entries::xsetid();
    "xread" -4 [Read Blocking] Keys::Streams => streams::reading::xread();
    "xreadgroup" -7 [Write Blocking] Keys::Streams => streams::reading::xreadgroup()
        "a read that finds nothing does not reset the idle time of its consumer";
    "xgroup" -2 [Write] SECOND => streams::groups::xgroup();
    "xack" -4 [Write] KEY => streams::pending::xack();
    "xpending" -3 [Read] KEY => streams::pending::xpending();
    "xclaim" -6 [Write] KEY => streams::pending::xclaim();
    "xautoclaim" -6 [Write] KEY => streams::pending::xautoclaim();
    "xinfo" -2 [Read] SECOND => streams::groups::xinfo()
        "omits the radix tree statistics";
};

const TRANSACTIONS: &[Command] = commands! {
    "multi" 1 [NoScript Immediate] NONE => multi::multi();
    "exec" 1 [NoScript Immediate] NONE => multi::exec();
    "discard" 1 [NoScript Immediate] NONE => multi::discard();
    "watch" -2 [NoScript Immediate] ALL => multi::watch()
        "the removal of a key or field that had expired before can count as a change";
    "unwatch" 1 [NoScript] NONE => multi::unwatch();
};

const PUBLICATIONS: &[Command] = commands! {
    "subscribe" -2 [NoScript Unshared Subscribed] NONE => pubsub::subscribe(By::Name);
    "psubscribe" -2 [NoScript Unshared Subscribed] NONE => pubsub::subscribe(By::Pattern);
    "unsubscribe" -1 [NoScript Unshared Subscribed] NONE => pubsub::unsubscribe(By::Name);
    "punsubscribe" -1 [NoScript Unshared Subscribed] NONE => pubsub::unsubscribe(By::Pattern);
    "publish" 3 [] NONE => pubsub::publish()
        "within a transaction or script, the message is sent after the commit";
    "ssubscribe" -2 [NoScript Unshared Subscribed] NONE => pubsub::subscribe(By::Name);
    "sunsubscribe" -1 [NoScript Unshared Subscribed] NONE => pubsub::unsubscribe(By::Name);
    "spublish" 3 [] NONE => pubsub::publish() "as `PUBLISH`";
    "pubsub" -2 [] NONE => pubsub::pubsub();
};

const SCRIPTS: &[Command] = commands! {
    "eval" -3 [NoScript Script] Keys::Counted(2) => scripts::eval(false, true) "has time and memory limits";
    "evalsha" -3 [NoScript Script] Keys::Counted(2) => scripts::eval(true, true)
        "`EVAL` caches a script on one node, `SCRIPT LOAD` on all";
    "eval_ro" -3 [NoScript Script Read] Keys::Counted(2) => scripts::eval(false, false);
    "evalsha_ro" -3 [NoScript Script Read] Keys::Counted(2) => scripts::eval(true, false);
    "script" -2 [NoScript Unshared Audited] NONE => scripts::script()
        "other nodes may still run a script after `FLUSH`; `KILL` finds nothing busy";
    "fcall" -3 [NoScript Script] Keys::Counted(2) => functions::fcall(true);
    "fcall_ro" -3 [NoScript Script Read] Keys::Counted(2) => functions::fcall(false);
    "function" -2 [NoScript Unshared Audited] NONE => functions::function()
        "has `LOAD`, `DELETE`, `FLUSH`, `LIST` and `STATS`";
};

/// The subcommands that `HELP` lists.
pub(super) const SUBCOMMANDS: [(&str, &str); 14] = [
    ("acl", "LIST USERS WHOAMI"),
    (
        "client",
        "CACHING GETNAME GETREDIR ID INFO KILL LIST REPLY SETINFO SETNAME TRACKING TRACKINGINFO UNBLOCK",
    ),
    ("command", "COUNT DOCS GETKEYS GETKEYSANDFLAGS INFO LIST"),
    ("config", "GET RESETSTAT SET"),
    ("function", "DELETE FLUSH KILL LIST LOAD STATS"),
    ("latency", "DOCTOR HISTOGRAM HISTORY LATEST RESET"),
    ("memory", "STATS USAGE"),
    ("object", "ENCODING FREQ IDLETIME REFCOUNT"),
    ("pubsub", "CHANNELS NUMPAT NUMSUB SHARDCHANNELS SHARDNUMSUB"),
    ("script", "EXISTS FLUSH KILL LOAD"),
    ("sentinel", "GET-MASTER-ADDR-BY-NAME MASTER MASTERS REPLICAS SENTINELS SLAVES"),
    ("slowlog", "GET LEN RESET"),
    ("xgroup", "CREATE CREATECONSUMER DELCONSUMER DESTROY SETID"),
    ("xinfo", "CONSUMERS GROUPS STREAM"),
];

pub(super) fn all() -> impl Iterator<Item = &'static Command> {
    FAMILIES.iter().flat_map(|(.., commands)| *commands)
}

pub(crate) fn find(name: &[u8]) -> Option<&'static Command> {
    static BY_NAME: LazyLock<BTreeMap<&[u8], &Command>> =
        LazyLock::new(|| all().map(|command| (command.name.as_bytes(), command)).collect());
    let mut buffer = [0_u8; NAME_BYTES_MAX];
    let small = buffer.get_mut(..name.len())?;
    small.copy_from_slice(name);
    small.make_ascii_lowercase();
    BY_NAME.get(&*small).copied()
}

/// The command of a request, if it exists and has the right number of words.
pub(crate) fn check(args: &Args) -> Result<&'static Command> {
    let Some(command) = find(&args.words[0]) else {
        let first: String =
            args.words.iter().skip(1).take(3).map(|it| format!("'{}' ", shown(it))).collect();
        let name = shown(&args.words[0]);
        return Err(command_error(format_args!(
            "unknown command '{name}', with args beginning with: {first}"
        )));
    };
    let count = args.words.len() as i64;
    if count == command.arity || (command.arity < 0 && count >= -command.arity) {
        Ok(command)
    } else {
        Err(args.wrong_count())
    }
}

/// The commands of Redis 7.0 that do not exist here, with the reasons.
const MISSING: [(&str, &str); 3] = [
    ("MIGRATE, SAVE, BGSAVE, BGREWRITEAOF", "use `kv export` and `kv backup`"),
    (
        "REPLICAOF, FAILOVER, SYNC, READONLY, READWRITE, ASKING, SHUTDOWN",
        "use `kv migrate` and `kv cluster`",
    ),
    ("MODULE, LOLWUT, PFDEBUG, PFSELFTEST", "specific to Redis internals"),
];

/// The tables of all commands for the guide, in Markdown.
pub fn manual() -> String {
    let quoted = |name: &str| format!("`{}`", name.to_ascii_uppercase());
    let mut same = String::from("| family | as in Redis |\n|---|---|\n");
    let mut rest = String::from("\n| command | difference |\n|---|---|\n");
    for (family, _, commands) in FAMILIES {
        let equal = commands.iter().filter(|command| command.difference.is_empty());
        let names: Vec<String> = equal.map(|command| quoted(command.name)).collect();
        let _ = writeln!(same, "| {family} | {} |", names.join(", "));
        for command in commands.iter().filter(|it| !it.difference.is_empty()) {
            let _ = writeln!(rest, "| {} | {} |", quoted(command.name), command.difference);
        }
    }
    rest += "\n| missing | reason |\n|---|---|\n";
    for (names, reason) in MISSING {
        let names: Vec<String> = names.split(", ").map(quoted).collect();
        let _ = writeln!(rest, "| {} | {reason} |", names.join(", "));
    }
    same + &rest
}
