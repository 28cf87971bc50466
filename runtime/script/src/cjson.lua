-- Builds the library `cjson` around the two functions of json.rs. Returns it, and the function that restores
-- its default settings.
local encode, decode, null = ...
local error, select, setmetatable, tonumber = error, select, setmetatable, tonumber

local INT_MAX = 2 ^ 31 - 1
local SWITCH = { on = true, off = false, [true] = true, [false] = false }

local function switch(value) return SWITCH[value] end
local function switch_or_null(value) return value == "null" and value or SWITCH[value] end

local function integer(least, most)
  return function(value)
    value = tonumber(value)
    if value and value >= least and value <= most then return value - value % 1 end
  end
end

-- For each function that changes settings, the name and the parser of each argument.
local SETTERS = {
  encode_sparse_array = {
    { "converts_sparse", switch }, { "sparse_ratio", integer(0, INT_MAX) }, { "sparse_safe", integer(0, INT_MAX) },
  },
  encode_max_depth = { { "encode_depth", integer(1, INT_MAX) } },
  decode_max_depth = { { "decode_depth", integer(1, INT_MAX) } },
  encode_number_precision = { { "digits", integer(1, 14) } },
  encode_keep_buffer = { { "keeps_buffer", switch } },
  encode_invalid_numbers = { { "encodes_invalid", switch_or_null } },
  decode_invalid_numbers = { { "decodes_invalid", switch } },
}

-- json.rs has the same defaults, and gets only the settings that a script has changed.
local DEFAULTS = {
  __index = {
    converts_sparse = false, sparse_ratio = 2, sparse_safe = 10, encode_depth = 1000, decode_depth = 1000,
    digits = 14, keeps_buffer = true, encodes_invalid = false, decodes_invalid = true,
  },
}

local function new()
  local cjson, settings = { _NAME = "cjson", _VERSION = "2.1.0", null = null }, nil
  function cjson.encode(value) return encode(value, settings) end
  function cjson.decode(text) return decode(text, settings) end
  for verb, parameters in pairs(SETTERS) do
    cjson[verb] = function(...)
      settings = settings or setmetatable({}, DEFAULTS)
      local current = {}
      for place, parameter in ipairs(parameters) do
        local name, parse, given = parameter[1], parameter[2], (select(place, ...))
        if given ~= nil then
          if parse(given) == nil then error("bad argument #" .. place .. " to '" .. verb .. "' (invalid value)") end
          settings[name] = parse(given)
        end
        current[place] = settings[name]
      end
      return unpack(current)
    end
  end
  function cjson.new() return (new()) end
  return cjson, function() settings = nil end
end

return new()
