-- The start of every generated program: the functions and variables that grammar.txt uses.
local trace, passed, failed, fuel = {}, 0, 0, 30
-- Describes a value without depending on addresses, on the order of keys, or on the sign of NaN.
local function show(value, depth)
  local kind = type(value)
  if kind == 'number' then return value ~= value and 'nan' or string.format('%.17g', value) end
  if kind == 'string' then return #value > 300 and redis.sha1hex(value) or value end
  if kind == 'boolean' then return tostring(value) end
  if kind ~= 'table' or depth == 0 then return kind end
  local parts = {}
  for k, v in next, value do
    -- Redis adds this field to errors for its own use.
    if k ~= 'ignore_error_stats_update' then parts[#parts + 1] = show(k, depth - 1) .. '=' .. show(v, depth - 1) end
  end
  table.sort(parts)
  return '{' .. table.concat(parts, ',') .. '}'
end
local function out(...)
  local values, count = {...}, select('#', ...)
  -- The `pcall` of Redis returns an extra nil after an error that is a table.
  if values[count] == nil and type(values[count - 1]) == 'table' then count = count - 1 end
  for i = 1, count do values[i] = show(values[i], 2) end
  trace[#trace + 1] = table.concat(values, ' ')
end
-- Records the order of the keys, and what `tostring` returns for them.
local function walk(t)
  local parts = {}
  for k, v in pairs(t) do parts[#parts + 1] = tostring(k) .. '=' .. tostring(v) end
  out(table.concat(parts, ','))
end
local function try(step)
  local ok, problem = pcall(step)
  if ok then passed = passed + 1 else failed = failed + 1 out(problem) end
end
-- Ends the recursion of functions that call each other.
local function spend() fuel = fuel - 1 return fuel > 0 end
local function finite(x) return x - x == 0 and x or 7 end
-- Hides the last digits, in which C libraries differ.
local function rounded(x) return tonumber(string.format('%.8g', finite(x))) end
local function clip(s) return string.sub(s, 1, 200) end
local function sorted(list) table.sort(list) return list end
local n1, n2, n3, s1, s2, s3 = 1, 2.5, -40, 'key=value', 'The quick (brown) fox, 42', ARGV[1]
local numbers, strings, map, mixed, weak = {3, 1, 2}, {'b', 'a', 'c'}, {a = 1, b = 'two'}, {}, setmetatable({}, {__mode = 'k'})
local f1, f2 = function(...) return ... end, function(a) return a, n1 end
local objects = {{}, {}, {}, f1, f2, coroutine.create(f1), math.floor, cjson.null}
local proxy = setmetatable({}, {__index = map})
local co = coroutine.create(function(...) while true do coroutine.yield(n1, ...) end end)
