-- Replaces `math.random` and `math.randomseed` with the generator of Redis, which is POSIX's lrand48. A seed
-- then gives the same numbers in both. Returns the function that starts a script from a number below 2^48.
local abs, floor, select, tonumber, type = math.abs, math.floor, select, tonumber, type

-- The 48 bits of the state, in halves whose products are exact in a double.
local high, low = 0, 0

-- Converts a number as C converts it to an int.
local function int(number)
  number = number < 0 and -floor(-number) or floor(number)
  if not (abs(number) < 2 ^ 63) then return 0 end
  return (number % 2 ^ 32 + 2 ^ 31) % 2 ^ 32 - 2 ^ 31
end

local function argument(place, name, value)
  local number = tonumber(value)
  if number then return int(number) end
  error("bad argument #" .. place .. " to '" .. name .. "' (number expected, got " .. type(value) .. ")")
end

local function draw()
  local sum = low * 0xECE66D + 11
  high = (high * 0xECE66D + low * 0x5DE + floor(sum / 2 ^ 24)) % 2 ^ 24
  low = sum % 2 ^ 24
  return (high * 128 + floor(low / 2 ^ 17)) % 2147483647 / 2147483647
end

function math.randomseed(seed)
  seed = argument(1, "randomseed", seed) % 2 ^ 32
  high, low = floor(seed / 256), seed % 256 * 65536 + 0x330E
end

function math.random(...)
  local fraction, count, first, second = draw(), select("#", ...), ...
  if count == 0 then return fraction end
  if count > 2 then error("wrong number of arguments") end
  local least, most = 1, argument(1, "random", first)
  if count == 2 then least, most = most, argument(2, "random", second) end
  if least > most then error("bad argument #" .. count .. " to 'random' (interval is empty)") end
  return floor(fraction * int(most - least + 1)) + least
end

return function(state) high, low = floor(state / 2 ^ 24), state % 2 ^ 24 end
