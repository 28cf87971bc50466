-- Builds the sandbox. Returns the environment and the functions that run a script and load a library.
local libraries, null, check_time, line, build_cjson, install_random = ...

-- Lua 5.1 matches patterns recursively without a depth limit, so a long pattern could overflow the stack.
local PATTERN_MAX_BYTES = 4096
-- `unpack` computes with 32-bit integers, which a larger index could overflow.
local INDEX_MAX = 2 ^ 29
-- `table.insert` takes one step for each index from a negative position to the end, and checks no time limit.
local POSITION_MIN = -2 ^ 16
-- A longer error from loading a library is truncated.
local ERROR_MAX_BYTES = 4096
local NO_MEMORY = "not enough memory"

local abs, select, type, unpack = math.abs, select, type, unpack

local globals = { coroutine = coroutine, math = math, string = string, table = table, _VERSION = _VERSION }
for name in ([[assert collectgarbage error gcinfo getmetatable ipairs next pairs rawequal rawget select
    setmetatable tonumber tostring type]]):gmatch("%S+") do
  globals[name] = _G[name]
end
getmetatable("").__metatable = false

for name, library in pairs(libraries) do globals[name] = library end
globals.cmsgpack._NAME, globals.cmsgpack._VERSION = "cmsgpack", "lua-cmsgpack 0.4.0"
local reset_json
globals.cjson, reset_json = build_cjson(libraries.cjson.encode, libraries.cjson.decode, null)
local seed_random = install_random()

for _, name in ipairs({ "find", "gmatch", "gsub", "match" }) do
  local match = string[name]
  string[name] = function(text, pattern, third, fourth)
    if type(pattern) == "string" and #pattern > PATTERN_MAX_BYTES and not (name == "find" and fourth) then
      error("pattern too complex")
    end
    return match(text, pattern, third, fourth)
  end
end
string.gfind = string.gmatch

function globals.unpack(list, first, last)
  if not (abs(first or 1) < INDEX_MAX and abs(last or #list) < INDEX_MAX) then
    error("too many results to unpack")
  end
  -- Omit unused arguments, because each one occupies a stack slot that a result could use.
  if first == nil and last == nil then return unpack(list) end
  return unpack(list, first, last)
end

-- Lua does not verify bytecode, which begins with an escape character.
function globals.loadstring(source, name)
  if type(source) == "string" and source:byte(1) == 27 then return nil, "attempt to load a binary chunk" end
  local chunk, problem = loadstring(source, name)
  if problem == NO_MEMORY then error(problem, 0) end
  if not chunk then return nil, problem end
  return setfenv(chunk, globals._G)
end

function globals.load(reader, name)
  if type(reader) ~= "function" then
    error("bad argument #1 to 'load' (function expected, got " .. type(reader) .. ")")
  end
  local pieces = {}
  for piece in reader do
    if piece == "" then break end
    if type(piece) ~= "string" then return nil, "reader function must return a string" end
    pieces[#pieces + 1] = piece
  end
  return globals.loadstring(table.concat(pieces), name or "=(load)")
end

local redis = globals.redis
redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING = 0, 1, 2, 3
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL = 0, 1, 2, 2, 3
redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = "7.4.7", 0x070407

function redis.status_reply(text)
  if type(text) ~= "string" then return { err = "ERR wrong number or type of arguments" } end
  return { ok = text }
end

function redis.error_reply(text)
  if type(text) ~= "string" then return redis.status_reply(text) end
  text = text:gsub("^%-", "")
  return { err = text:find(" ") and text or "ERR " .. text }
end

-- The functions registered so far. It is nil unless a library is being loaded.
local registered

function redis.register_function(name, callback, more)
  if not registered then error("redis.register_function can only be called on FUNCTION LOAD command") end
  local given = type(name) == "table" and name or { function_name = name, callback = callback }
  if type(given.function_name) ~= "string" or type(given.callback) ~= "function" or more ~= nil then
    error("redis.register_function takes a name and a callback, or a table with function_name and callback")
  end
  for word in pairs(given) do
    if word ~= "function_name" and word ~= "callback" and word ~= "description" and word ~= "flags" then
      error("unknown argument given to redis.register_function")
    end
  end
  name = given.function_name:lower()
  if registered[name] then error("Function already exists in the library") end
  registered[name] = { given.function_name, given.callback, given.description, given.flags or {} }
  registered[#registered + 1] = registered[name]
end

-- These do nothing. Every write is replicated, and applications must not write to the server's log.
function redis.replicate_commands() return true end
function redis.set_repl() end
function redis.log() end
-- These serve Redis's debugger.
function redis.breakpoint() return false end
function redis.debug() end

-- Rewrites an error from this file, so that it names the line in the client's script.
local function own(problem)
  local words = type(problem) == "string" and problem:match("^sandbox:%d+: (.*)")
  local at = words and words ~= NO_MEMORY and line()
  return at and "user_script:" .. at .. ": " .. words or words or problem
end

-- Handles the results of a protected call. `check_time` raises an abort again, so a script cannot catch it.
local function caught(is_ok, ...)
  if is_ok then return true, ... end
  check_time()
  return false, own((...))
end

-- Only `pcall` replaces the error table of a command with its text.
local function caught_as_text(is_ok, ...)
  if is_ok then return true, ... end
  local _, problem = caught(false, ...)
  return false, type(problem) == "table" and type(problem.err) == "string" and problem.err or problem
end

local resume = coroutine.resume
function coroutine.resume(...) return caught(resume(...)) end
function globals.pcall(...) return caught_as_text(pcall(...)) end

function globals.xpcall(body, handler)
  -- Lua runs no hook inside the handler of a hook's error, so the handler is skipped after a timeout.
  return caught(xpcall(body, function(problem) return pcall(check_time) and handler(own(problem)) end))
end

-- Maps each read-only table to the hidden table with its content.
local is_frozen = {}
local function refuse_change() error("Attempt to modify a readonly table") end

local function frozen(content)
  local proxy = setmetatable({}, { __index = content, __newindex = refuse_change, __metatable = false })
  is_frozen[proxy] = content
  return proxy
end

local next, pairs, rawget = next, pairs, rawget
function globals.next(target, name) return next(is_frozen[target] or target, name) end
function globals.rawget(target, name) return rawget(is_frozen[target] or target, name) end

-- The second result of `pairs` must not be the hidden table.
function globals.pairs(target)
  if is_frozen[target] then return globals.next, target, nil end
  return pairs(target)
end

function globals.rawset(target, name, value)
  if is_frozen[target] then refuse_change() end
  return rawset(target, name, value)
end

-- Besides `rawset`, only this function adds to a table without using its metatable. `table.remove` and
-- `table.sort` see a frozen table as empty.
local insert, tonumber = table.insert, tonumber
function table.insert(...)
  local list, position, value = ...
  if is_frozen[list] then refuse_change() end
  if value ~= nil or select("#", ...) == 3 then
    position = tonumber(position) or 1
    if not (position > POSITION_MIN and position < INDEX_MAX) then
      error("bad argument #2 to 'insert' (position out of bounds)")
    end
  end
  insert(...)
end

-- The collector's settings belong to the interpreter, so they are reset before the next script.
local is_collector_changed
local PAUSE_DEFAULT, STEP_MULTIPLIER_DEFAULT = 200, 200

function globals.collectgarbage(...)
  is_collector_changed = is_collector_changed or ... ~= "count"
  return (collectgarbage(...))
end

local function reset_collector()
  collectgarbage("setpause", PAUSE_DEFAULT)
  collectgarbage("setstepmul", STEP_MULTIPLIER_DEFAULT)
  collectgarbage("restart")
  is_collector_changed = false
end

for name, value in pairs(globals) do
  if type(value) == "table" then globals[name] = frozen(value) end
end
-- Valkey's name for the same table. `publishing.rs` must know every such name.
globals.server = globals.redis
globals._G = frozen(globals)
setmetatable(globals, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'")
  end,
})

local failed_at
local function locate(problem)
  failed_at = line()
  return own(problem)
end

local function register(library)
  registered = {}
  local all, is_ok, problem = registered, caught_as_text(pcall(library))
  registered = nil
  return is_ok and all or nil, tostring(problem):sub(1, ERROR_MAX_BYTES)
end

local function run(script, digest, keys, arguments, is_function, seed)
  seed_random(seed)
  reset_json()
  if is_collector_changed then reset_collector() end
  globals.KEYS, globals.ARGV, failed_at = keys, arguments, nil
  local is_ok, result = xpcall(is_function and function() return script(keys, arguments) end or script, locate)
  globals.KEYS, globals.ARGV = nil, nil
  if is_ok then return result end
  if result == NO_MEMORY then error(result, 0) end
  local words = type(result) == "table" and rawget(result, "err")
  if type(words) ~= "string" then
    words = "ERR " .. (type(result) == "table" and "unknown error" or tostring(result))
  end
  return { err = words .. " script: " .. digest .. ", on @user_script" .. (failed_at and ":" .. failed_at or "") .. "." }
end

return globals._G, run, register
