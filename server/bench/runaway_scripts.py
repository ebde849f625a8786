#!/usr/bin/env python3
"""Measures how much CPU time the server spends on an endless Lua loop before a script budget stops it.

Every kind of loop should be stopped after a few seconds. If a loop runs much longer or much shorter, the cost of its operation is set
incorrectly. Asserts that each loop is stopped and that it leaves no new key behind, but nothing about the times."""

import common
from common import Client, Node, Processes, cpu_seconds

ENTRIES = 100_000
TIMEOUT_SECONDS = 120

FILL = """for i = 1, ARGV[1] do
    redis.call('SET', 'key:' .. i, i)
    redis.call('RPUSH', 'list', i)
    redis.call('HSET', 'hash', 'field:' .. i, i)
    redis.call('SADD', 'set', 'member:' .. i)
    redis.call('SADD', 'other', 'member:' .. i * 2)
    redis.call('ZADD', 'sorted', i, 'member:' .. i)
end
return redis.call('HSET', 'small', 'a', 1, 'b', 2, 'c', 3)"""

# The body of each loop. Code before an @ runs once, before the loop.
LOOPS = {
    "empty loop": "",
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
    "table.insert far in front": "table.insert({}, -1000, i)",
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


def main():
    parser = common.argument_parser(__doc__, "steadfast")
    parser.add_argument("filter", nargs="?", default="", help="run only the loops whose name contains this text")
    options = parser.parse_args()
    loops = {name: code for name, code in LOOPS.items() if options.filter in name}
    if not loops:
        parser.error(f"no loop name contains {options.filter!r}")
    with Processes() as processes:
        node = Node(processes, options.steadfast, ["--appendfsync", "no"]).start().wait()
        client = Client(node.port)
        client.socket.settimeout(TIMEOUT_SECONDS)
        assert client.call("EVAL", FILL, "0", str(ENTRIES)) == ":3"
        for name, code in loops.items():
            setup, _, body = code.rpartition("@")
            before = cpu_seconds(node)
            reply = client.call("EVAL", f"local n, i = 0, 0 {setup} while true do i = i + 1 {body} end", "0")
            seconds = cpu_seconds(node) - before
            assert "the script was stopped" in reply, f"{name}: {reply}"
            assert client.call("DBSIZE") == f":{ENTRIES + 6}", f"{name}: the script's writes were not rolled back"
            print(f"{name:30} {seconds:6.2f} s", flush=True)


if __name__ == "__main__":
    main()
