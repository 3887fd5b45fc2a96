-- All that a script can see, and the function that runs one.
--
-- Scripts share an interpreter one after the other, so every table that outlives a script is read-only.
local host = ...
local create, resume, status, yield = coroutine.create, coroutine.resume, coroutine.status, coroutine.yield

local PROGRAMS_MAX = 256
-- The most results of a function of C, and more elements than a table has room for.
local RESULTS_MAX, LENGTH_MAX = 7997, 2 ^ 22

-- The state of the present script.
local is_resp3, registered
-- The number of its commands. In a replay, the first `recorded_count` of them are answered by `replay`.
local command_count, recorded_count, replay
-- A command that has not been answered. If the script goes on all the same, it could not yield, and must end.
local pending

local frozen = {}
local function refuse()
    error('Attempt to modify a readonly table', 2)
end
local function freeze(content)
    local proxy = setmetatable({}, { __index = content, __newindex = refuse, __metatable = false })
    frozen[proxy] = content
    return proxy
end
local function guarded(change)
    return function(target, ...)
        if frozen[target] then refuse() end
        return change(target, ...)
    end
end

-- A script may read such a table in every way, and never gets hold of its content.
local function next_of(target, name) return next(frozen[target] or target, name) end
local function pairs_of(target)
    if frozen[target] then return next_of, target, nil end
    return pairs(target)
end

-- The failure of a coroutine. The host raises it again unless it is the script's own.
local function caught(problem)
    host.check(problem)
    if type(problem) == 'userdata' then problem = tostring(problem):match('[^\n]*'):gsub('^runtime error: ', '') end
    return false, problem
end

-- Lua 5.1 cannot yield across its own pcall, so a protected call is a coroutine that passes commands on.
local function follow(thread, is_ok, ...)
    if not is_ok then
        return caught((...))
    elseif status(thread) == 'suspended' then
        return follow(thread, resume(thread, yield(...)))
    end
    return true, ...
end
local function protect(work, ...)
    local thread = create(function(...) return work(...) end)
    return follow(thread, resume(thread, ...))
end
local function handled(handler, is_ok, ...)
    if is_ok then return true, ... end
    if pending then error('the script begins again', 0) end
    return false, handler(...)
end
local function text_of(problem)
    return type(problem) == 'table' and type(rawget(problem, 'err')) == 'string' and problem.err or problem
end

-- The coroutines of a script pass its commands on too. `running` is the innermost one.
local threads, running = { create = create, status = status }, nil
local function resumed(thread, outer, is_ok, ...)
    if is_ok and pending and status(thread) == 'suspended' then
        return resumed(thread, outer, resume(thread, yield(...)))
    end
    running = outer
    if pending then error('the script begins again', 0) end
    if is_ok then return true, ... end
    return caught((...))
end
function threads.resume(thread, ...)
    if type(thread) ~= 'thread' then error("bad argument #1 to 'resume' (coroutine expected)", 2) end
    local outer = running
    running = thread
    return resumed(thread, outer, resume(thread, ...))
end
function threads.yield(...)
    if not running or pending then error('attempt to yield from outside a coroutine', 2) end
    return yield(...)
end
function threads.running() return running end
local function unwrapped(is_ok, ...)
    if is_ok then return ... end
    error((...), 0)
end
function threads.wrap(work)
    local thread = create(work)
    return function(...) return unwrapped(threads.resume(thread, ...)) end
end

local function command(...)
    local words, count = { ... }, select('#', ...)
    if count == 0 then return { err = 'ERR Please specify at least one argument for this redis lib call' } end
    for at = 1, count do
        if type(words[at]) == 'number' then
            words[at] = host.number_text(words[at])
        elseif type(words[at]) ~= 'string' then
            return { err = 'ERR Lua redis lib command arguments must be strings or integers' }
        end
    end
    if registered then return { err = 'ERR a library cannot call commands while it is loaded' } end
    command_count = command_count + 1
    if command_count <= recorded_count then return replay(command_count - 1, is_resp3, words) end
    pending = words
    local reply = yield('call', is_resp3, words)
    pending = nil
    return reply
end

local function yes() return true end
local redis = {
    pcall = command,
    sha1hex = function(text) return host.sha1hex(text or error('wrong number of arguments', 2)) end,
    log = function() end,
    set_repl = function() end,
    replicate_commands = yes,
    acl_check_cmd = yes,
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
    REDIS_VERSION = '7.4.0', REDIS_VERSION_NUM = 0x070400,
}
function redis.call(...)
    local reply = command(...)
    if type(reply) == 'table' and reply.err then error(reply) end
    return reply
end
function redis.status_reply(text) return { ok = text } end
function redis.error_reply(text)
    text = text:gsub('^%-', '')
    return { err = text:find(' ') and text or 'ERR ' .. text }
end
function redis.setresp(version)
    if version ~= 2 and version ~= 3 then error({ err = 'ERR RESP version must be 2 or 3.' }) end
    is_resp3 = version == 3
end
function redis.register_function(name, callback)
    if not registered then
      error({ err = 'ERR redis.register_function can only be called on FUNCTION LOAD command' })
    end
    local rights = 'w'
    if type(name) == 'table' then
        for _, flag in ipairs(name.flags or {}) do
            if flag == 'no-writes' then rights = 'r' end
        end
        name, callback = name.function_name, name.callback
    end
    if type(name) ~= 'string' or not name:find('^[%w_]+$') or type(callback) ~= 'function' then
        error({ err = 'ERR a function needs a name of letters, digits and underscores, and a callback' })
    elseif registered.callbacks[name] then
        error({ err = 'ERR Function already exists in the library' })
    end
    registered.callbacks[name] = callback
    table.insert(registered.names, rights .. name)
end

-- The generator of C is shared by the whole process, so a script has one of its own. It is drand48 of POSIX, as in
-- Redis, with its 48 bits in two halves.
local random_high, random_low
function math.randomseed(seed)
    seed = host.bit.tobit(math.modf(seed)) % 2 ^ 32
    random_high, random_low = math.floor(seed / 2 ^ 8), seed % 2 ^ 8 * 2 ^ 16 + 0x330E
end
function math.random(low, high)
    local product = random_low * 0xECE66D + 11
    random_high = (random_high * 0xECE66D + random_low * 0x5DE + math.floor(product / 2 ^ 24)) % 2 ^ 24
    random_low = product % 2 ^ 24
    local fraction = (random_high * 2 ^ 7 + math.floor(random_low / 2 ^ 17)) % 2147483647 / 2147483647
    if not low then return fraction end
    if not high then low, high = 1, low end
    low, high = math.modf(low), (math.modf(high))
    if low > high then error("bad argument to 'random' (interval is empty)", 2) end
    return math.floor(fraction * (high - low + 1)) + low
end

-- The functions of C compute with 32 bits that overflow, and nothing stops their loops. So they get only small numbers.
local function is_small(number)
    number = tonumber(number)
    return not number or math.abs(number) <= LENGTH_MAX
end
local function spread(list, first, last)
    if type(list) ~= 'table' then return unpack(list) end
    first, last = math.modf(first or 1), (math.modf(last or #list))
    if not (last - first < RESULTS_MAX) then error('too many results to unpack', 2) end
    if is_small(first) and is_small(last) then return unpack(list, first, last) end
    local part, count = {}, math.max(0, last - first + 1)
    for at = 1, count do part[at] = rawget(list, first + at - 1) end
    return unpack(part, 1, count)
end
for _, name in ipairs({ 'insert', 'remove', 'sort', 'foreachi' }) do
    local plain = table[name]
    table[name] = function(list, ...)
        local has_place = name == 'insert' and select('#', ...) > 1
        if type(list) == 'table' and #list > LENGTH_MAX or has_place and not is_small((...)) then
            host.abort("bad argument to '" .. name .. "' (position out of bounds)")
        end
        return plain(list, ...)
    end
end
local repeated = string.rep
function string.rep(text, count) return repeated(text, text == '' and 0 or count) end

-- Lists of any length cross to the host as tables.
local bit, cmsgpack, struct = host.bit, {}, {}
for _, name in ipairs({ 'band', 'bor', 'bxor' }) do
    local join = bit[name]
    bit[name] = function(...)
        local count = select('#', ...)
        if count == 2 then return join(...) end
        local numbers, result = { ... }, bit.tobit((...))
        for at = 2, count do result = join(result, numbers[at]) end
        return result
    end
end
function cmsgpack.pack(...) return host.cmsgpack.pack({ ... }, select('#', ...)) end
function cmsgpack.unpack(bytes)
    local values, count = host.cmsgpack.unpack(bytes, RESULTS_MAX + 1, 0)
    return spread(values, 1, count)
end
function cmsgpack.unpack_limit(bytes, limit, offset)
    local values, count, behind = host.cmsgpack.unpack(bytes, math.min(limit, RESULTS_MAX + 1), offset or 0)
    return behind, spread(values, 1, count)
end
function cmsgpack.unpack_one(bytes, offset) return cmsgpack.unpack_limit(bytes, 1, offset) end
struct.size = host.struct.size
function struct.pack(format, ...) return host.struct.pack(format, { ... }) end
function struct.unpack(...) return spread(host.struct.unpack(...)) end

-- Each instance of cjson has its settings. Those of the global one end with the script.
local JSON_SETTINGS = {
    encode_max_depth = 1000, decode_max_depth = 1000, encode_number_precision = 14, encode_keep_buffer = true,
    encode_invalid_numbers = false, decode_invalid_numbers = true,
}
local function new_json()
    local json, settings = { null = host.cjson.null, new = new_json, _NAME = 'cjson', _VERSION = '2.1.0' }, nil
    local function reset()
        settings = { sparse_converts = false, sparse_ratio = 2, sparse_safe = 10 }
        for name, usual in pairs(JSON_SETTINGS) do settings[name] = usual end
    end
    local function set(name, value, least, most)
        if value ~= nil and least then
            value = math.floor(value)
            if not (value >= least and value <= most) then error('expected integer between ' .. least .. ' and ' .. most, 3) end
        end
        if value ~= nil then settings[name] = value == 'on' or value ~= 'off' and value end
        return settings[name]
    end
    for name, usual in pairs(JSON_SETTINGS) do
        json[name] = function(value)
            return (set(name, value, type(usual) == 'number' and 1, usual == 14 and 14 or 2 ^ 31))
        end
    end
    function json.encode_sparse_array(converts, ratio, safe)
        return set('sparse_converts', converts), set('sparse_ratio', ratio, 0, 2 ^ 31), set('sparse_safe', safe, 0, 2 ^ 31)
    end
    function json.encode(value) return host.cjson.encode(value, settings, string.format) end
    function json.decode(text) return host.cjson.decode(text, settings) end
    reset()
    return json, reset
end
local cjson, reset_json = new_json()

local sub, search = string.sub, host.find
function string.find(text, pattern, from, is_plain)
    local length = string.len(text)
    from = math.floor(from or 1)
    return search(text, pattern, math.max(0, math.min(length, from < 0 and length + from or from - 1)), is_plain and true)
end
local function captures(text, first, last, ...)
    if not first then return nil end
    if select('#', ...) == 0 then return sub(text, first, last) end
    return ...
end
function string.match(text, pattern, from) return captures(text, string.find(text, pattern, from)) end
function string.gmatch(text, pattern)
    local from = 0
    local function advance(first, last, ...)
        if first then from = math.max(first, last) end
        return captures(text, first, last, ...)
    end
    if sub(pattern, 1, 1) == '^' then pattern = '%' .. pattern end
    return function() return advance(search(text, pattern, from)) end
end
local function replacement(with, whole, ...)
    if type(with) == 'function' then return with(...) end
    if type(with) == 'table' then return with[...] end
    if not string.find(with, '%', 1, true) then return with end
    local found = { [0] = whole, ... }
    return (string.gsub(with, '%%(.)', function(mark)
        return tonumber(mark) and (found[tonumber(mark)] or error('invalid capture index', 0)) or mark
    end))
end
function string.gsub(text, pattern, with, count_max)
    local parts, from, count = {}, 0, 0
    local function replace(first, last, ...)
        if not first then return false end
        local whole = sub(text, first, last)
        parts[count + 1] = sub(text, from + 1, first - 1)
            .. (replacement(with, whole, captures(text, first, last, ...)) or whole) .. sub(text, last + 1, first)
        from, count = math.max(first, last), count + 1
        return sub(pattern, 1, 1) ~= '^'
    end
    while count < (tonumber(count_max) or math.huge) and replace(search(text, pattern, from)) do end
    return table.concat(parts) .. sub(text, from + 1), count
end

string.dump, string.gfind = nil, string.gmatch
getmetatable('').__metatable = false
table.insert = guarded(table.insert)

local visible = {
    assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next_of, pairs = pairs_of,
    rawget = function(target, name) return rawget(frozen[target] or target, name) end,
    rawequal = rawequal, select = select, setmetatable = setmetatable, tonumber = tonumber,
    tostring = tostring, type = type, unpack = spread, gcinfo = gcinfo, _VERSION = _VERSION,
    rawset = guarded(rawset),
    pcall = function(...) return handled(text_of, protect(...)) end,
    xpcall = function(work, handler) return handled(handler, protect(work)) end,
    redis = freeze(redis), math = freeze(math), string = freeze(string), table = freeze(table),
    bit = freeze(bit), cjson = freeze(cjson), cmsgpack = freeze(cmsgpack), struct = freeze(struct),
    coroutine = freeze(threads), os = freeze({ clock = host.clock }),
    -- The collector serves all scripts of the interpreter, so none may stop or tune it.
    collectgarbage = function(option)
        host.check()
        return (option == nil or option == 'collect' or option == 'count' or option == 'step') and collectgarbage(option) or 0
    end,
}
local globals = freeze(setmetatable(visible, {
    __index = function(_, name)
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
}))
visible._G = globals

-- Compiled code can break out of any sandbox, so only text is loaded.
function visible.loadstring(source, name)
    if type(source) ~= 'string' or source:byte(1) == 27 then return nil, 'only text can be loaded' end
    -- The parser keeps no reference to its copy of the name, which ends at a zero byte, so the collector could free
    -- that (CVE-2025-49844). Equal strings are one object, and this one stays on the stack.
    name = tostring(name or source):match('^%Z*')
    local chunk, problem = loadstring(source, name)
    if not chunk then host.check(problem) end
    return chunk and setfenv(chunk, globals), problem
end

function visible.load(read, name)
    local parts = {}
    repeat
        local part = read()
        parts[#parts + 1] = part
    until part == nil or part == ''
    return visible.loadstring(table.concat(parts), name or '=(load)')
end

-- Compiled programs and loaded libraries, by their digests. The host removes a library to reset its variables.
local programs, program_count, libraries = {}, 0, {}
local function compiled(job)
    if not programs[job.digest] then
        local source = job.source:sub(1, 2) == '#!' and '--' .. job.source or job.source
        local chunk, problem = visible.loadstring(source, '@user_script')
        if not chunk then error({ err = 'ERR Error compiling script (new function): ' .. problem, is_whole = true }) end
        if program_count == PROGRAMS_MAX then
            for digest in pairs(libraries) do libraries[digest] = nil end
            programs, program_count = {}, 0
        end
        programs[job.digest], program_count = chunk, program_count + 1
    end
    return programs[job.digest]
end

local function library(job, chunk)
    if not libraries[job.digest] then
        registered = { names = {}, callbacks = {} }
        chunk()
        libraries[job.digest], registered = registered, nil
    end
    return libraries[job.digest]
end

local function run(job)
    local chunk = compiled(job)
    if job.registers then
        return library(job, chunk).names
    elseif job.name then
        local callback = library(job, chunk).callbacks[job.name] or error({ err = 'ERR Function not found' })
        return callback(job.keys, job.args)
    elseif job.keys then
        visible.KEYS, visible.ARGV = job.keys, job.args
        return chunk()
    end
end

local function main(job)
    is_resp3, registered, visible.KEYS, visible.ARGV = false, nil, nil, nil
    command_count, recorded_count, replay, pending, running = 0, job.recorded_count or 0, job.replay, nil, nil
    reset_json()
    math.randomseed(job.seed)
    local is_ok, result = protect(run, job)
    visible.KEYS, visible.ARGV = nil, nil
    if pending then
        -- The replay must not see what this run has left in the library's variables.
        libraries[job.digest] = nil
        return 'again', is_resp3, pending
    elseif command_count < recorded_count then
        return 'diverged'
    end
    if not is_ok then
        local text = text_of(result)
        if text == result then text = 'ERR ' .. (type(text) == 'string' and text or 'the script has failed') end
        local is_whole = type(result) == 'table' and rawget(result, 'is_whole')
        result = { err = is_whole and text or text .. ' script: ' .. (job.name or job.digest) }
    end
    return 'done', is_resp3, result
end

return main, libraries
