"""The Lua code that script_costs.py measures: each operator and library function, on usual input and on its worst input.

An entry is the body of an endless loop whose counter is `i`. Code before an @ runs once, before the loop."""

FILL = """for i = 1, ARGV[1] do
    redis.call('SET', 'key:' .. i, i)
    redis.call('RPUSH', 'list', i)
    redis.call('HSET', 'hash', 'field:' .. i, i)
    redis.call('SADD', 'set', 'member:' .. i)
    redis.call('SADD', 'other', 'member:' .. i * 2)
    redis.call('ZADD', 'sorted', i, 'member:' .. i)
end
return redis.call('HSET', 'small', 'a', 1, 'b', 2, 'c', 3)"""

# Functions that the entries use.
PRELUDE = """local n, i, rep = 0, 0, string.rep
local function list(count, make) local t = {} for j = 1, count do t[j] = make and make(j) or j end return t end
local function set(keys) local t = {} for j = 1, #keys do t[keys[j]] = j end return t end
local function emptied(count) local t = {} for j = 1, count do t[j + 0.5] = j end for k in pairs(t) do t[k] = nil end return t end
local function below(depth, work) if depth == 0 then work() else below(depth - 1, work) end return 1 end
local function forever(work) return function() while true do work() end end end
local function code(text) return assert(loadstring(text)) end
local function joined(count, form, separator) return table.concat(list(count, function(j) return form:format(j, j) end), separator) end
-- Stock Lua 5.1 hashes a number by adding its two halves.
local function colliding(j) return (struct.unpack('<d', struct.pack('<I4I4', j, 0x40000000 - j))) end
local function similar(j) return rep('x', 200) .. (100000 + j) .. rep('x', 3900) end
"""

USUAL = {
    "arithmetic": "n = n + i % 7 * 3",
    "function calls": "local function f(a) return a end @ f(n)",
    "closures": "local f = function() return n end",
    "small tables": "local t = {n}",
    "tables of ten": "local t = {1, 2, 3, 4, 5, 6, 7, 8, 9, 10}",
    "tables with named fields": "local t = {a = n, b = 2, c = 3}",
    "table writes": "local t = {} @ t[i % 100000] = i",
    "random table reads": "local t = {} for i = 1, 1e6 do t[i] = i end @ n = t[i * 7919 % 1000000 + 1]",
    "table.insert": "local t = {} @ table.insert(t, i) if #t > 1000 then t = {} end",
    "table.insert in front": "local t = {} for i = 1, 1e4 do t[i] = i end @ table.insert(t, 1, i) table.remove(t, 1)",
    "table.insert far in front": "pcall(table.insert, {}, -100000, i)",
    "table.foreachi": "local t = {} for i = 1, 1e4 do t[i] = i end @ table.foreachi(t, math.abs)",
    "unpack": "local t = {} for i = 1, 7000 do t[i] = i end @ n = select('#', unpack(t))",
    "table.sort": "local t = {} for i = 1, 1e4 do t[i] = i end @ for j = 1, 1e4 do t[j] = j * 7919 % 10007 end table.sort(t)",
    "table.sort of strings": (
        "local s = {} for j = 1, 1e4 do s[j] = 'text:' .. j * 7919 % 10007 end @ local t = {unpack(s, 1, 7000)} table.sort(t)"
    ),
    "table.sort by a function": (
        "local t = {} for j = 1, 1e3 do t[j] = j * 7919 % 10007 end table.sort(t, function(a, b) return a > b end)"
    ),
    "table.concat": "local t = {} for i = 1, 1e4 do t[i] = 'text' end @ table.concat(t, ',')",
    "pairs": "local t = {} for i = 1, 1000 do t['k' .. i] = i end @ for k, v in pairs(t) do n = v end",
    "ipairs": "local t = {} for i = 1, 1000 do t[i] = i end @ for k, v in ipairs(t) do n = v end",
    "short strings": "local s = 'text:' .. i",
    "long strings": "local s = string.rep('x', 100000) @ local longer = s .. i",
    "a growing string": "local s = '' @ s = s .. 'x' if #s > 10000 then s = '' end",
    "tostring": "tostring(i)",
    "tonumber": "tonumber('12345')",
    "string.format": "string.format('%d:%s', i, 'text')",
    "string.rep": "string.rep('x', 1000)",
    "string.sub": "local s = string.rep('x', 10000) @ s:sub(i % 10000, -1)",
    "string.byte and char": "string.char(string.byte('x'))",
    "string.byte of many": "local s = string.rep('x', 7000) @ n = s:byte(1, 7000)",
    "string.upper of 4 kB": "local s = string.rep('x', 4000) @ s:upper()",
    "string.sub of 4 kB": "local s = string.rep('x', 4000) @ s:sub(2)",
    "string.upper": "local s = string.rep('x', 100000) @ s:upper()",
    "string.find": "local s = string.rep('x', 1000) .. 'y' @ s:find('y', 1, true)",
    "string.match": "local s = 'key=value' @ s:match('(%w+)=(%w+)')",
    "string.gsub": "local s = string.rep('x', 1000) @ s:gsub('x', 'y')",
    "string.gsub by a function": "local s = string.rep('x', 1000) @ s:gsub('x', function(x) return 'y' end)",
    "string.gmatch": "local s = string.rep('word ', 100) @ for w in s:gmatch('%a+') do n = w end",
    "a backtracking pattern": "local s = string.rep('a', 1000) @ s:find('.-.-b')",
    "a pattern with sets": "local s = string.rep('a', 1000) @ s:find('[^%s%d][%w_.-]*[%d%p]$')",
    "pcall": "pcall(error, 'x')",
    "pcall of a runtime error": "pcall(function() return n.x.y end)",
    "coroutines": "coroutine.wrap(function() coroutine.yield(1) end)()",
    "one coroutine": "local f = coroutine.wrap(function() while true do coroutine.yield(1) end end) @ f()",
    "metatables": "local t = setmetatable({}, {__index = function(_, k) return k end}) @ n = t[i]",
    "loadstring": "loadstring('return ' .. i)",
    "math.random": "math.random(100)",
    "os.clock": "os.clock()",
    "bit": "bit.band(i, 255)",
    "cjson.encode": "local t = {a = 1, b = {1, 2, 3}, c = 'text'} @ cjson.encode(t)",
    "cjson.decode": """@ cjson.decode('{"a": 1, "b": [1, 2, 3], "c": "text"}')""",
    "cjson.decode of a long list": "local s = '[' .. string.rep('1,', 10000) .. '1]' @ cjson.decode(s)",
    "cmsgpack": "local t = {a = 1, b = {1, 2, 3}, c = 'text'} @ cmsgpack.unpack(cmsgpack.pack(t))",
    "struct": "struct.unpack('>I4s', struct.pack('>I4s', i, 'text'))",
    "redis.sha1hex": "redis.sha1hex('text')",
    "redis.sha1hex of a long string": "local s = string.rep('x', 100000) @ redis.sha1hex(s)",
}

OPERATORS = {
    "< of long strings": "local a = rep('a', 1e6) local b = a .. 'b' @ n = a < b",
    "<= of strings of zero bytes": "local a = rep('\\0', 1e5) local b = a .. 'b' @ n = a <= b",
    "== of long strings": "local a = rep('a', 1e6) local b, c = a .. 'b', a .. 'c' @ n = b == c",
    ".. with an existing result": "local a = rep('a', 1e6) local b = a .. 'b' @ n = a .. 'b'",
    ".. of many numbers": "local f = code('local a = ... return a' .. rep(' .. a', 150)) @ f(1 / 3)",
    ".. of many empty strings": "local f = code('local a = ... return a' .. rep(' .. a', 150)) @ f('')",
    ".. of a huge number": "local a = 1.7e308 @ n = a .. ''",
    ".. of a denormal": "local a = 2.2e-308 / 3 @ n = a .. ''",
    "+ of a long numeral": "local a = rep('1', 1e5) @ n = a + 1",
    "+ of a padded numeral": "local a = rep(' ', 1e5) .. 1 .. rep(' ', 1e5) @ n = a + 1",
    "+ of a numeral that is hard to round": "local a = '2.4703282292062327208e-324' @ n = a + a",
    "for with a long numeral": "local a = rep('0', 1e5) @ for j = 1, a do end",
    "* of denormals": "local a, b = 1e-310, 1.0001 @ n = a * b * b * b * b * b * b * b * b * b * b * b * b",
    "/ of denormals": "local a, b = 1e-310, 1.0001 @ n = a / b / b / b / b / b / b / b / b / b / b / b / b",
    "% of denormals": "local a, b = 1e-310, 3e-320 @ n = a % b n = a % b n = a % b n = a % b",
    "% with a huge quotient": "local a, b = 1e308, 3e-8 @ n = a % b n = a % b n = a % b n = a % b",
    "^ with a huge exponent": "local a, b = 1.0000001, 1e9 + 0.5 @ n = a ^ b n = a ^ b n = a ^ b n = a ^ b",
    "^ with a denormal result": "local a, b = 0.3, 600.5 @ n = a ^ b n = a ^ b n = a ^ b n = a ^ b",
    "# of a large array with a hole": "local t = list(2^19 + 1) @ n = #t + #t + #t + #t",
    "# of a sequence in the hash part": "local t = code('return {' .. joined(3e4, '[%d] = %d', ',') .. '}')() @ n = #t + #t + #t",
    "# that falls back to counting": (
        "local t = code('return {' .. joined(2e4, '[%d] = %d', ',') .. '}')() for j = 15, 40 do t[2^j] = 1 end @ n = #t"
    ),
    "a chain of __index": "local t = {} for j = 1, 98 do t = setmetatable({}, {__index = t}) end @ n = t.x",
    "a chain of __newindex": "local t = {} for j = 1, 98 do t = setmetatable({}, {__newindex = t}) end @ t.x = 1",
    "__call with many arguments": "local t, f = list(7000), setmetatable({}, {__call = function() end}) @ f(unpack(t))",
    "__eq, __lt and __concat": (
        "local f = function() end local m = {__eq = f, __lt = f, __concat = f} local a, b = setmetatable({}, m), setmetatable({}, m)"
        " @ n = a == b n = a <= b n = a .. b"
    ),
    "many nil locals": "local f = code('local a local b ' .. rep('a = 1 do local ' .. joined(190, 'v%d', ',') .. ' end ', 20)) @ f()",
    "a call with a large frame": "local f = code('do return end local ' .. joined(190, 'v%d', ',')) @ f()",
    "a closure with many upvalues": (
        "local f = code('local ' .. joined(190, 'v%d', ',') .. ' local function g() return ' .. joined(60, 'v1%02d', '+') .. ' end') @ f()"
    ),
    "a closure behind many open upvalues": (
        "local f = code('local a, ' .. joined(180, 'v%d', ',') .. ' ' .. joined(180, 'a = function() return v%d end', ' ')"
        " .. ' while true do local g = function() return a end end') @ f()"
    ),
    "... of many values": "local function f(...) while true do local t = (function() end)(...) end end @ f(unpack(list(7000)))",
    "{...} of many values": "local function f(...) while true do local t = {...} end end @ f(unpack(list(7000)))",
    "a tail call with many values": "local function f(...) return f(...) end @ f(unpack(list(7000)))",
    "the arg table of many values": "local function f(...) end local t = list(7000) @ f(unpack(t))",
    "a return of many values through a deep stack": (
        "local t = list(7000) local function f(d) if d == 0 then return unpack(t) end return 1, f(d - 1) end @ f(500)"
    ),
    "deep recursion": "below(15000, math.random)",
    "a large constructor that fails": "local f = code('return {nil + 1' .. rep(', 1', 2e5) .. '}') @ pcall(f)",
    "a large keyed constructor that fails": "local f = code('return {a = nil + 1' .. rep(', a = 1', 1e5) .. '}') @ pcall(f)",
}

TABLES = {
    "reads of colliding numbers": "local t, k = set(list(3000, colliding)), colliding(3001) @ n = t[k]",
    "writes of colliding numbers": "local keys = list(5000, colliding) @ set(keys)",
    "multiples of a power of two": "local keys = list(4000, function(j) return j * 2^32 end) @ set(keys)",
    "multiples of the table size": "local keys = list(4000, function(j) return 2^52 + j * 4095 end) @ set(keys)",
    "objects whose numbers collide": (
        "local keys = list(1000, function() for j = 1, 1022 do local t = {} end return {} end) @ set(keys)"
    ),
    "objects at a power of two": "local keys = list(1000, function() for j = 1, 1023 do local t = {} end return {} end) @ set(keys)",
    "similar long strings": "list(5000, similar)",
    "insertion into a full hash part": "local t = set(list(2^14, function(j) return j + 0.5 end)) @ t[i + 0.5] = nil t[i + 2^14 + 0.5] = 1",
    "insertion beside a large array": "local t = list(2e5) @ t[i + 0.5] = 1 t[i + 0.5] = nil",
    "next over removed keys": "local t = emptied(1e5) @ next(t)",
    "next over a cleared array": "local t = list(2e5) for j = 1, #t do t[j] = nil end @ next(t)",
    "next after a colliding key": "local t, k = set(list(3000, colliding)), colliding(2) @ next(t, k)",
    "pairs over removed keys": "local t = emptied(1e5) @ for k in pairs(t) do end",
    "pairs of a large table": "local t = set(list(3e5, tostring)) @ for k in pairs(t) do end",
    "rawget and rawset of colliding numbers": "local t, k = set(list(3000, colliding)), colliding(2) @ rawset(t, k, rawget(t, k))",
    "cache misses in a list": (
        "local t = list(1e6, function() return {0} end) for j = 1, 1e6 do t[j][1] = t[(j * 420021 + 7) % 1e6 + 1] end local p = t[1]"
        " @ p = p[1][1][1][1][1][1][1][1][1][1][1][1][1][1][1][1]"
    ),
    "cache misses in a hash part": (
        "local t = {} for j = 0, 2^20 - 1 do t[j + 0.5] = (j * 420021 + 7) % 2^20 + 0.5 end local p = 0.5 @ p = t[t[t[t[t[t[t[t[p]]]]]]]]"
    ),
    "cache misses in the string table": "local t = list(1e6, tostring) @ n = 'k' .. i",
    "table.maxn": "local t = list(1e5) @ table.maxn(t)",
    "table.maxn over removed keys": "local t = emptied(1e5) @ table.maxn(t)",
    "table.foreach": "local t = list(1e4) @ table.foreach(t, math.randomseed)",
    "table.foreach over removed keys": "local t = emptied(1e5) @ table.foreach(t, type)",
    "table.getn": "local t = list(2^19 + 1) @ table.getn(t)",
    "table.remove in front": "local t = list(1e5) @ t[#t + 1] = table.remove(t, 1)",
    "table.concat of empty strings": "local t = list(1e5, function() return '' end) @ table.concat(t)",
    "table.concat of numbers": "local t = list(1e4, function(j) return 1e300 / j end) @ table.concat(t)",
    "table.concat with a long separator": "local t, s = list(100), rep('x', 1e4) @ table.concat(t, s)",
    "table.concat that fails at the end": "local t = list(1e4, function() return rep('x', 100) end) @ pcall(table.concat, t, '', 1, 1e5)",
    "table.sort of equal numbers": "local t = list(1e4, function() return 1 end) @ table.sort(t)",
    "table.sort of long strings": "local t = list(200, function(j) return rep('x', 1e5) .. j end) @ table.sort(t)",
    "table.sort by a library function": "local t = list(1e4) @ table.sort(t, rawequal)",
    "table.sort of an organ pipe": "local t = list(7000, function(j) return math.min(j, 7000 - j) end) @ table.sort({unpack(t)})",
    "unpack of absent keys": "local t = set(list(1e5, tostring)) @ unpack(t, 1, 7000)",
    "select with many arguments": "local function f(...) while true do select(-1, ...) end end @ f(unpack(list(7000)))",
    "assert with many arguments": "local t = list(7000) @ assert(assert(assert(assert(unpack(t)))))",
    "setmetatable and getmetatable": "local t, m = {}, {} @ getmetatable(setmetatable(t, m))",
    "type and rawequal": "rawequal(type(n), n)",
}

NUMBERS = {
    **{
        f"math.{name}": f"local f, a, b, c = math.{name}, 1e300, 1e-310, 0.7 @ f(a) f(b) f(c)"
        for name in "abs ceil floor sqrt deg rad modf frexp exp log log10 asin acos atan sinh cosh tanh".split()
    },
    **{f"math.{name} of a huge number": f"local f = math.{name} @ f(1.7e308)" for name in ("sin", "cos", "tan")},
    "math.exp with a denormal result": "local f = math.exp @ f(-720.5)",
    "math.fmod with a huge quotient": "local f = math.fmod @ f(1.7e308, 3e-320)",
    "math.pow": "local f = math.pow @ f(0.3, 600.5)",
    "math.atan2": "local f = math.atan2 @ f(1e-310, 3e-310)",
    "math.ldexp": "local f = math.ldexp @ f(1.1, -1060)",
    "math.max of many": "local t = list(7000) @ math.max(unpack(t))",
    "math.min of numerals": "local t = list(7000, function(j) return j .. 'e-320' end) @ math.min(unpack(t))",
    "math.floor of a long numeral": "local s = rep('1', 1e5) @ math.floor(s)",
    "math.randomseed": "math.randomseed(i)",
    "tostring of a fraction": "tostring(i / 7)",
    "tostring of a huge number": "tostring(1.7e308)",
    "tostring of an object": "tostring(rep)",
    "tonumber of a long numeral": "local s = '0.' .. rep('1', 1e5) @ tonumber(s)",
    "tonumber that is hard to round": "local s = '2.4703282292062327208828439643411068618' .. rep('2', 700) .. 'e-324' @ tonumber(s)",
    "tonumber with a base": "local s = rep('z', 1e5) @ tonumber(s, 36)",
    "tonumber of a long hexadecimal": "local s = '0x' .. rep('f', 1e5) @ tonumber(s)",
    "bit.bxor of many": "local t = list(7000) @ bit.bxor(unpack(t))",
    "bit.tohex": "bit.tohex(i)",
    "bit shifts": "bit.bswap(bit.rol(bit.arshift(bit.bnot(i), 3), 5))",
}

STRINGS = {
    "string.rep of nothing": "rep('', 1e6)",
    "string.rep of one byte": "rep('x', 1e6)",
    "string.reverse": "local s = rep('x', 1e5) @ s:reverse()",
    "string.lower": "local s = rep('X', 1e5) @ s:lower()",
    "string.len of a number": "string.len(1.7e308)",
    "string.char of many": "local t = list(7000, function() return 65 end) @ string.char(unpack(t))",
    "string.format of a huge number": "string.format('%99.99f', 1.7e308)",
    "string.format of a denormal": "string.format('%.99e', 2.2e-308 / 3)",
    "string.format of many numbers": "local s, t = rep('%g', 7000), list(7000, function(j) return j / 7 end) @ s:format(unpack(t))",
    "string.format with padding": "local s, t = rep('%99d', 7000), list(7000) @ s:format(unpack(t))",
    "string.format of a long format": "local s = rep('%%', 1e5) @ s:format()",
    "string.format with %q": "local s = rep('\\0\\n', 1e5) @ string.format('%q', s)",
    "string.format with a precision": "local s = rep('x', 1e6) @ string.format('%.1s', s)",
    "string.find of a near match": "local s, p = rep('a', 1e5), rep('a', 5e4) .. 'b' @ s:find(p, 1, true)",
    "string.find of a short near match": "local s = rep('a', 1e5) @ s:find('ab', 1, true)",
    "string.find of a long plain pattern": "local p = rep('a', 1e6) @ string.find('', p)",
    "a pattern of optional items": "local s, p = rep('a', 25), rep('a?', 25) .. rep('a', 25) @ s:find(p)",
    "a pattern of repeated items": "local s, p = rep('a', 100), rep('a*', 20) .. 'b' @ s:find(p)",
    "a pattern with a long set": "local s, p = rep('a', 1000), '[' .. rep('b', 1e4) .. 'a]*c' @ s:find(p)",
    "a pattern with a set of classes": "local s, p = rep('a', 1000), '[' .. rep('%d', 1e4) .. ']' @ s:find(p)",
    "a pattern with a long set and no subject": "local p = '[' .. rep('b', 1e5) .. ']' @ string.match('', p)",
    "a pattern with %b": "local s = rep('(', 1e4) @ s:find('%b()')",
    "a pattern with %f": "local s, p = rep('a', 1000), '%f[' .. rep('b', 1e4) .. ']' @ s:find(p)",
    "a pattern with a back reference": "local s = rep('a', 1e5) @ s:find('^(a*)%1b')",
    "a pattern with long captures": "local s, p = rep('a', 1e5), rep('(', 30) .. '.*' .. rep(')', 30) @ s:match(p)",
    "string.gmatch without a match": "local s = rep('a', 1e5) @ s:gmatch('b')()",
    "string.gsub of empty matches": "local s = rep('a', 1e5) @ s:gsub('', '')",
    "string.gsub with empty captures": "local s, r = rep('a', 100), rep('%0', 1e4) @ s:gsub('', r)",
    "string.gsub with position captures": "local s, r = rep('a', 100), rep('%1', 1e3) @ s:gsub('()', r)",
    "string.gsub by a table": "local s, t = rep('a', 1e4), {a = 1e300} @ s:gsub('.', t)",
    "string.gsub by a library function": "local s = rep('a', 1e4) @ s:gsub('.', type)",
    "string.gsub of a long rest": "local s = rep('a', 1e6) @ s:gsub('^b', '')",
}

ERRORS = {
    "error with a long message": "local s = rep('x', 1e6) local function f() error(s) end @ pcall(f)",
    "error with a deep level": "local function f() error('x', 14000) end @ below(15000, forever(function() pcall(f) end))",
    "assert with a long message": "local s = rep('x', 1e6) @ pcall(assert, false, s)",
    "a runtime error late in a long function": "local f = code('local a if a then ' .. rep('a = 1 ', 1e5) .. 'end a.x()') @ pcall(f)",
    "a bad argument late in a long function": "local f = code('local a if a then ' .. rep('a = 1 ', 1e5) .. 'end next()') @ pcall(f)",
    "a runtime error after many locals": "local f = code('if not KEYS then ' .. rep('do local a end ', 3e4) .. 'end local b b()') @ pcall(f)",
    "a runtime error with a long name": "local f = code('local t = {} t.' .. rep('x', 1e6) .. '()') @ pcall(f)",
    "a runtime error in a chunk with a long name": "local f = loadstring('error(1)', rep('x', 1e6)) @ pcall(f)",
    "a missing global with a long name": "local f = code('return ' .. rep('x', 1e6)) @ pcall(f)",
    "a stack overflow": "local function f() f() end @ pcall(f)",
    "a C stack overflow": "local function f() pcall(f) end @ f()",
    "an error in an error handler": "xpcall(error, error)",
    "xpcall": "local function f() end @ xpcall(error, f)",
    "pcall in a deep stack": "below(15000, forever(function() pcall(error) end))",
    "nested pcall with many values": "local t = list(7000, function(j) return j < 150 and pcall or type end) @ pcall(unpack(t))",
    "coroutine.create": "local function f() end @ coroutine.create(f)",
    "coroutine.resume with many values": (
        "local t, c = list(7000), coroutine.create(forever(coroutine.yield)) @ coroutine.resume(c, unpack(t))"
    ),
    "coroutine.resume of a dead coroutine": "local c = coroutine.create(function() end) @ coroutine.resume(c) coroutine.status(c)",
    "coroutines that fail": "local function f() error() end @ coroutine.resume(coroutine.create(f))",
    "nested coroutines": "local function f() coroutine.wrap(f)() end @ pcall(f)",
    "nested coroutines with a long error": (
        "local s = rep('x', 1e5) local function f(d) if d == 0 then error(s) end coroutine.wrap(f)(d - 1) end @ pcall(f, 150)"
    ),
}

COMPILER = {
    f"loadstring of {name}": f"local s = {text} @ loadstring(s)"
    for name, text in {
        "nothing": "''",
        "a comment": "'--' .. rep('x', 1e6)",
        "line ends": "rep('\\n', 1e6)",
        "a long string": "'return [==[' .. rep(']=', 1e5) .. ']==]'",
        "statements": "'local a ' .. rep('a=a ', 1e5)",
        "a chain of or": "'local a return ' .. rep('a or ', 2e4) .. 'a'",
        "a chain of and": "'local a if ' .. rep('a and ', 2e4) .. 'a then end'",
        "a chain of elseif": "'local a if a then ' .. rep('elseif a then ', 2e4) .. 'end'",
        "many breaks": "'local a while a do ' .. rep('if a then break end ', 2e4) .. 'end'",
        "many constants": "'return {' .. joined(5e4, '%d.5', ',') .. '}'",
        "colliding constants": "'return {' .. ('%.17g,'):rep(5000):format(unpack(list(5000, colliding))) .. '}'",
        "denormal constants": "'return {' .. rep('3e-324,', 2e4) .. '}'",
        "folded powers": "'return 1' .. rep('+.3^600', 2e4)",
        "many functions": "'local a ' .. rep('a=function()end ', 2e4)",
        "names behind many locals": (
            "rep('local ' .. joined(190, 'v%d', ',') .. ' return function() ', 60) .. rep('g=g ', 2e4) .. rep('end ', 60)"
        ),
        "a long assignment": "'local a ' .. rep('a' .. rep(',a', 150) .. '=1 ', 500)",
        "a syntax error in a long token": "'\"' .. rep('x', 1e6)",
    }.items()
} | {
    "loadstring with a long name": "local s = rep('x', 1e6) @ loadstring('', s)",
    "load from a library function": "local s = rep(' ', 1e4) @ load(s:gmatch('.'))",
}

COLLECTOR = {
    "collectgarbage of a small heap": "collectgarbage()",
    "collectgarbage of a large heap": "local t = list(3e5, function(j) return {j} end) @ collectgarbage()",
    "collectgarbage of a large array": "local t = list(1e6) @ collectgarbage()",
    "collectgarbage of removed keys": "local t = emptied(2e5) @ collectgarbage()",
    "collectgarbage of a deep stack": "below(15000, forever(collectgarbage))",
    "collectgarbage of many coroutines": "local t = list(2e4, function() return coroutine.create(function() end) end) @ collectgarbage()",
    "collectgarbage of a long __mode": (
        "local m = {__mode = rep('x', 1e6)} local t = list(1000, function() return setmetatable({}, m) end) @ collectgarbage()"
    ),
    "collectgarbage in steps": "local t = list(3e5, function(j) return {j} end) @ collectgarbage('step', 1000)",
    "collectgarbage('count')": "collectgarbage('count') gcinfo()",
    "garbage without a pause": (
        "local t = list(1e5, function(j) return {j} end) collectgarbage('setpause', 0) collectgarbage('setstepmul', 0) @ n = {}"
    ),
    "garbage in a large heap": "local t = list(1e6, function(j) return {j} end) @ t[i * 7919 % 1e6 + 1] = {i}",
    "garbage in a weak table": "local t = setmetatable({}, {__mode = 'kv'}) @ t[{}] = {}",
    "large garbage": "local s = rep('x', 2e7) @ n = s .. i",
}

LIBRARIES = {
    "cjson.encode of escapes": "local s = rep('\\1', 1e5) @ cjson.encode(s)",
    "cjson.encode of fractions": "local t = list(1e4, function(j) return 1e300 / j end) @ cjson.encode(t)",
    "cjson.encode of numeric keys": "local t = set(list(1e4, function(j) return 1e-300 / j end)) @ cjson.encode(t)",
    "cjson.encode over removed keys": "local t = emptied(1e5) @ cjson.encode(t)",
    "cjson.encode of a sparse array": "cjson.encode_sparse_array(false, 0) local t = {[1e5] = 1} @ cjson.encode(t)",
    "cjson.encode of shared tables": "local t = {} for j = 1, 16 do t = {t, t} end @ cjson.encode(t)",
    "cjson.encode of a cycle": "local t = {} t[1] = t @ pcall(cjson.encode, t)",
    "cjson.encode that fails at the end": "local t = list(1e5) t[#t] = rep @ pcall(cjson.encode, t)",
    "cjson.decode of spaces": "local s = rep(' ', 1e6) .. 1 @ cjson.decode(s)",
    "cjson.decode of escapes": "local s = '\"' .. rep('\\\\u00e9', 1e4) .. '\"' @ cjson.decode(s)",
    "cjson.decode of denormals": "local s = '[' .. rep('2.4703282292062327208e-324,', 1e4) .. '1]' @ cjson.decode(s)",
    "cjson.decode of empty objects": "local s = '[' .. rep('{},', 1e4) .. '1]' @ cjson.decode(s)",
    "cjson.decode of deep arrays": "local s = rep('[', 1e4) @ pcall(cjson.decode, s)",
    "cjson.decode that fails at once": "local s = rep('x', 1e6) @ pcall(cjson.decode, s)",
    "cjson.new": "cjson.new()",
    "cjson settings": "cjson.encode_keep_buffer(i % 2 == 0) cjson.encode_number_precision(5)",
    "cmsgpack.pack of a long string": "local s = rep('x', 1e6) @ cmsgpack.pack(s)",
    "cmsgpack.pack of many arguments": "local t = list(3000) @ cmsgpack.pack(unpack(t))",
    "cmsgpack.pack over removed keys": "local t = emptied(1e5) @ cmsgpack.pack(t)",
    "cmsgpack.pack of a cycle": "local t = {} t[1], t[2] = t, t @ cmsgpack.pack(t)",
    "cmsgpack.unpack of empty tables": "local s = cmsgpack.pack(list(1e4, function() return {} end)) @ cmsgpack.unpack(s)",
    "cmsgpack.unpack of colliding keys": "local s = cmsgpack.pack(set(list(3000, colliding))) @ cmsgpack.unpack(s)",
    "cmsgpack.unpack of a false length": "pcall(cmsgpack.unpack, '\\221\\0\\16\\0\\0')",
    "cmsgpack.unpack_one of a long string": "local s = rep('\\1', 1e6) @ cmsgpack.unpack_one(s)",
    "struct.pack of padding": "local s = rep('x', 1e5) @ struct.pack(s)",
    "struct.pack of a long string": "local s = rep('x', 1e6) @ struct.pack('s', s)",
    "struct.size of a long format": "local s = rep('!8 i4', 1e5) @ struct.size(s)",
    "struct.size of a long count": "local s = 'i' .. rep('0', 1e5) .. 1 @ struct.size(s)",
    "struct.unpack of many values": "local s = rep('b', 7000) @ struct.unpack(s, s)",
    "struct.unpack of an unfinished string": "local s = rep('x', 1e6) @ pcall(struct.unpack, 's', s)",
    "redis.error_reply": "local s = rep('x', 1e5) @ redis.error_reply(s)",
    "redis.status_reply": "local s = rep('x', 1e5) @ redis.status_reply(s)",
    "redis.log": "redis.log(redis.LOG_DEBUG, 'text')",
    "redis.log of long strings": "local s = rep('x', 1e5) @ redis.log(redis.LOG_DEBUG, s, s, s)",
    "redis.log that is written": "redis.log(redis.LOG_WARNING, 'text')",
    "redis.setresp and set_repl": "redis.setresp(2) redis.set_repl(redis.REPL_ALL) redis.replicate_commands()",
    "redis.acl_check_cmd": "local t = list(7000) @ redis.acl_check_cmd('DEL', unpack(t))",
}

COMMANDS = {
    "PING": "redis.call('PING')",
    "INFO": "redis.pcall('INFO')",
    "SELECT": "redis.call('SELECT', 0)",
    "an unknown command with a long name": "local s = rep('x', 1e6) @ redis.pcall(s)",
    "a command with many fractions": "local t = list(7000, function(j) return 1e300 / j end) @ redis.pcall('GET', unpack(t))",
    "a command with many long arguments": "local t = list(1000, similar) @ redis.call('EXISTS', unpack(t))",
    "ECHO of a long string": "local s = rep('x', 1e6) @ redis.call('ECHO', s)",
    "GET of a long key": "local s = rep('x', 1e6) @ redis.call('GET', s)",
    "LRANGE of similar long strings": (
        "redis.call('DEL', 'jobs') redis.call('RPUSH', 'jobs', unpack(list(5000, similar))) @ redis.call('LRANGE', 'jobs', 0, -1)"
    ),
    "HGETALL in RESP3": "redis.setresp(3) @ redis.call('HGETALL', 'hash')",
    "GET": "redis.call('GET', 'key:1')",
    "GET of many": "redis.call('GET', 'key:' .. i * 7919 % 100000)",
    "SET": "redis.call('SET', 'key:1', i)",
    "SET of many": "redis.call('SET', 'key:' .. i * 7919 % 100000, i)",
    "SET of a long value": "local s = string.rep('x', 100000) @ redis.call('SET', 'long', s)",
    "INCR": "redis.call('INCR', 'counter')",
    "HSET": "redis.call('HSET', 'small', 'a', i)",
    "HSET of many": "redis.call('HSET', 'hash', 'field:' .. i * 7919 % 100000, i)",
    "HGETALL": "redis.call('HGETALL', 'small')",
    "ZADD": "redis.call('ZADD', 'sorted', i, 'member:' .. i * 7919 % 100000)",
    "LPUSH and RPOP": "redis.call('LPUSH', 'list', i) redis.call('RPOP', 'list')",
    "EXPIRE": "redis.call('EXPIRE', 'key:1', 100)",
    "PUBLISH": "redis.call('PUBLISH', 'nobody', 'x')",
    "a command that fails": "redis.pcall('INCR', 'hash')",
    "an error of redis.call": "pcall(redis.call, 'INCR', 'hash')",
    "KEYS": "redis.call('KEYS', 'none*')",
    "KEYS of all": "redis.call('KEYS', '*')",
    "SCAN": "redis.call('SCAN', 0, 'COUNT', 1000)",
    "SORT": "redis.call('SORT', 'list', 'DESC', 'LIMIT', 0, 10)",
    "SORT ALPHA": "redis.call('SORT', 'set', 'ALPHA', 'LIMIT', 0, 10)",
    "SORT BY": "redis.call('SORT', 'list', 'BY', 'key:*', 'LIMIT', 0, 10)",
    "LRANGE": "redis.call('LRANGE', 'list', 0, -1)",
    "LPOS": "redis.call('LPOS', 'list', 'none')",
    "ZRANGE": "redis.call('ZRANGE', 'sorted', 0, -1, 'WITHSCORES')",
    "HGETALL of many": "redis.call('HGETALL', 'hash')",
    "SMEMBERS": "redis.call('SMEMBERS', 'set')",
    "SUNIONSTORE": "redis.call('SUNIONSTORE', 'to', 'set', 'other')",
    "ZUNIONSTORE": "redis.call('ZUNIONSTORE', 'to', 1, 'sorted')",
    "SINTERCARD": "redis.call('SINTERCARD', 2, 'set', 'other')",
    "DUMP": "redis.call('DUMP', 'hash')",
}

LOOPS = USUAL | OPERATORS | TABLES | NUMBERS | STRINGS | ERRORS | COMPILER | COLLECTOR | LIBRARIES | COMMANDS

# Whole scripts, for work that happens once: before the first instruction or after the last.
SCRIPTS = {
    "a reply of rows": "local t = {} for j = 1, 2e5 do t[j] = {j} end return t",
    "a reply of shared tables": "local t = {} for j = 1, 18 do t = {t, t} end return t",
    "a reply of one repeated string": "local s, t = string.rep('x', 1e5), {} for j = 1, 500 do t[j] = s end return t",
    "a reply of one repeated status": "local s, t = {ok = string.rep('x', 1e5)}, {} for j = 1, 500 do t[j] = s end return t",
    "a reply of doubles": "local t = {double = 1e-300 / 3} for j = 1, 17 do t = {t, t} end return t",
    "a reply of maps with removed keys": (
        "local m = {} for j = 1, 2e4 do m[j + 0.5] = 1 end for k in pairs(m) do m[k] = nil end"
        " local t = {map = m} for j = 1, 12 do t = {t, t} end return t"
    ),
    "EVAL of a chain of or": "local a return " + "a or " * 10_000 + "a",
    "EVAL of many functions": "local a " + "a = function() end " * 50_000,
}
