-- All that a script can see, and the function that runs one.
--
-- Scripts share an interpreter one after the other, so every table that outlives a script is read-only.
local host = ...
local create, resume, status, yield = coroutine.create, coroutine.resume, coroutine.status, coroutine.yield

local PROGRAMS_MAX = 256

-- The state of the present script.
local is_resp3, random_state, registered

local frozen = {}
local function refuse()
    error('Attempt to modify a readonly table', 2)
end
local function freeze(content)
    local proxy = setmetatable({}, { __index = content, __newindex = refuse, __metatable = false })
    frozen[proxy] = true
    return proxy
end
local function guarded(change)
    return function(target, ...)
        if frozen[target] then refuse() end
        return change(target, ...)
    end
end

-- Lua 5.1 cannot yield across its own pcall, so a protected call is a coroutine that passes commands on.
local function follow(thread, is_ok, ...)
    if not is_ok then
        host.check()
        local problem = ...
        if problem == 'not enough memory' then error(problem, 0) end
        if type(problem) == 'userdata' then
            problem = tostring(problem):match('[^\n]*'):gsub('^runtime error: ', '')
        end
        return false, problem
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
    return false, handler(...)
end
local function text_of(problem)
    return type(problem) == 'table' and type(rawget(problem, 'err')) == 'string' and problem.err or problem
end

local function command(...)
    local words, count = { ... }, select('#', ...)
    if count == 0 then return { err = 'ERR Please specify at least one argument for this redis lib call' } end
    for at = 1, count do
        if type(words[at]) == 'number' then
            words[at] = string.format('%.17g', words[at])
        elseif type(words[at]) ~= 'string' then
            return { err = 'ERR Lua redis lib command arguments must be strings or integers' }
        end
    end
    if registered then return { err = 'ERR a library cannot call commands while it is loaded' } end
    return yield('call', is_resp3, words)
end

local function yes() return true end
local redis = {
    pcall = command,
    sha1hex = host.sha1hex,
    log = function() end,
    set_repl = function() end,
    replicate_commands = yes,
    acl_check_cmd = yes,
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
    REDIS_VERSION = '7.0.0', REDIS_VERSION_NUM = 0x070000,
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
    if not registered then error({ err = 'ERR redis.register_function can only be called on FUNCTION LOAD command' }) end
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

-- The generator of C is shared by the whole process, so a script has one of its own (Park and Miller).
function math.randomseed(seed) random_state = math.floor(seed) % 2147483646 + 1 end
function math.random(low, high)
    random_state = random_state * 48271 % 2147483647
    local fraction = (random_state - 1) / 2147483646
    if not low then return fraction end
    if not high then low, high = 1, low end
    if low > high then error("bad argument to 'random' (interval is empty)", 2) end
    return math.floor(fraction * (high - low + 1)) + low
end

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

string.dump, string.gfind = nil, nil
getmetatable('').__metatable = false
table.insert = guarded(table.insert)

local visible = {
    assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next, pairs = pairs,
    rawequal = rawequal, rawget = rawget, select = select, setmetatable = setmetatable, tonumber = tonumber,
    tostring = tostring, type = type, unpack = unpack, gcinfo = gcinfo, _VERSION = _VERSION,
    rawset = guarded(rawset),
    pcall = function(...) return handled(text_of, protect(...)) end,
    xpcall = function(work, handler) return handled(handler, protect(work)) end,
    redis = freeze(redis), math = freeze(math), string = freeze(string), table = freeze(table),
    bit = freeze(host.bit), cjson = freeze(host.cjson), cmsgpack = freeze(host.cmsgpack), struct = freeze(host.struct),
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
    local chunk, problem = loadstring(source, name)
    return chunk and setfenv(chunk, globals), problem
end

local programs, program_count = {}, 0
local function compiled(job)
    if not programs[job.digest] then
        local source = job.source:sub(1, 2) == '#!' and '--' .. job.source or job.source
        local chunk, problem = visible.loadstring(source, '@user_script')
        if not chunk then error({ err = 'ERR Error compiling script (new function): ' .. problem, is_whole = true }) end
        if program_count == PROGRAMS_MAX then programs, program_count = {}, 0 end
        programs[job.digest], program_count = { chunk = chunk }, program_count + 1
    end
    return programs[job.digest]
end

local function library(program)
    if not program.library then
        registered = { names = {}, callbacks = {} }
        program.chunk()
        program.library, registered = registered, nil
    end
    return program.library
end

local function run(job)
    local program = compiled(job)
    if job.registers then
        return library(program).names
    elseif job.name then
        return (library(program).callbacks[job.name] or error({ err = 'ERR Function not found' }))(job.keys, job.args)
    elseif job.keys then
        visible.KEYS, visible.ARGV = job.keys, job.args
        return program.chunk()
    end
end

return function(job)
    is_resp3, registered, visible.KEYS, visible.ARGV = false, nil, nil, nil
    math.randomseed(job.seed)
    local is_ok, result = protect(run, job)
    if not is_ok then
        local text = text_of(result)
        if text == result then text = 'ERR ' .. (type(text) == 'string' and text or 'the script has failed') end
        local is_whole = type(result) == 'table' and rawget(result, 'is_whole')
        result = { err = is_whole and text or text .. ' script: ' .. (job.name or job.digest) }
    end
    return 'done', is_resp3, result
end
