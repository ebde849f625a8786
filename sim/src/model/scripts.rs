//! The Lua scripts that the workloads send. The lock scripts are copied verbatim from redis-py's
//! `Lock`.

use steadfast_core::script::sha1_hex;

/// Deletes the lock if the token is the caller's.
pub const RELEASE: &str = "
        local token = redis.call('get', KEYS[1])
        if not token or token ~= ARGV[1] then
            return 0
        end
        redis.call('del', KEYS[1])
        return 1
    ";

/// Extends or replaces the lock's TTL if the caller's token matches.
pub const EXTEND: &str = "
        local token = redis.call('get', KEYS[1])
        if not token or token ~= ARGV[1] then
            return 0
        end
        local expiration = redis.call('pttl', KEYS[1])
        if not expiration then
            expiration = 0
        end
        if expiration < 0 then
            return 0
        end

        local newttl = ARGV[2]
        if ARGV[3] == \"0\" then
            newttl = ARGV[2] + expiration
        end
        redis.call('pexpire', KEYS[1], newttl)
        return 1
    ";

/// Resets the lock's TTL if the caller's token matches.
pub const REACQUIRE: &str = "
        local token = redis.call('get', KEYS[1])
        if not token or token ~= ARGV[1] then
            return 0
        end
        redis.call('pexpire', KEYS[1], ARGV[2])
        return 1
    ";

/// An injected bug: a common but wrong version of `RELEASE` that does not check the token.
pub const RELEASE_UNCHECKED: &str = "
        redis.call('del', KEYS[1])
        return 1
    ";

/// Counts a request in a rate limiter's window. The first request sets the window's TTL.
pub const LIMIT: &str = "
        local count = redis.call('incr', KEYS[1])
        if count == 1 then
            redis.call('pexpire', KEYS[1], ARGV[1])
        end
        return count
    ";

/// Moves an amount from one account to another if the balance is sufficient.
pub const TRANSFER: &str = "
        local have = tonumber(redis.call('get', KEYS[1]) or '0')
        if have < tonumber(ARGV[1]) then
            return 0
        end
        redis.call('decrby', KEYS[1], ARGV[1])
        redis.call('incrby', KEYS[2], ARGV[1])
        return 1
    ";

/// Credits an account and then loops forever. The script must be stopped when it exceeds its
/// budget, and its write must be rolled back.
pub const RUNAWAY: &str = "
        redis.call('incrby', KEYS[1], ARGV[1])
        while true do
        end
    ";

/// Publishes a message, sets a key and then loops forever. No feed may record either of them.
pub const RUNAWAY_EVENTS: &str = "
        redis.call('publish', ARGV[1], ARGV[2])
        redis.call('set', KEYS[1], ARGV[2])
        while true do
        end
    ";

/// Runs the command in its arguments and then loops forever. No index may keep the write.
pub const RUNAWAY_CALL: &str = "
        redis.call(unpack(ARGV))
        while true do
        end
    ";

/// Flushes database 1, which feeds of keyspace events record.
pub const FLUSH_OTHER: &str = "
        redis.call('select', 1)
        redis.call('flushdb')
        return 1
    ";

/// Sets its key and an undeclared key to a value. A shard must roll it back if their slots differ.
pub const SET_UNDECLARED: &str = "
        redis.call('set', KEYS[1], ARGV[2])
        pcall(redis.call, 'set', ARGV[1], ARGV[2])
        return 1
    ";

/// Reads one key. It is sent by `EVAL_RO`, and the checkers treat it as a `GET`.
pub const GET: &str = "return redis.call('get', KEYS[1])";

/// Writes a random number. The model ignores these keys, so the simulator checks only that they are
/// equal on all replicas.
pub const RANDOM: &str = "
        redis.call('set', KEYS[1], math.random(1000000))
        return 1
    ";

/// Fills database 1 and sometimes flushes it, to test a flush while a snapshot is written. Database
/// 0 is unchanged, so the model ignores this script's writes.
pub const FLUSH: &str = "
        for number = 1, 8 do
            local key = KEYS[1] .. ':' .. number
            redis.call('set', key, ARGV[1])
            redis.call('move', key, 1)
        end
        if math.random(6) == 1 then
            redis.call('swapdb', 0, 1)
            redis.call('flushdb')
            redis.call('swapdb', 0, 1)
        end
        return 1
    ";

/// The prefix of the keys that `RANDOM` and `FLUSH` use.
pub const RANDOM_PREFIX: &[u8] = b"random:";

/// Returns the SHA-1 digest of a script, in hex.
pub fn sha(body: &[u8]) -> Vec<u8> {
    sha1_hex(body).to_vec()
}

/// Returns the script with this SHA-1 digest.
pub fn named(name: &[u8]) -> Option<&'static str> {
    [RELEASE, EXTEND, REACQUIRE, RELEASE_UNCHECKED, LIMIT, TRANSFER, RUNAWAY, RANDOM, FLUSH]
        .into_iter()
        .chain([RUNAWAY_EVENTS, RUNAWAY_CALL, FLUSH_OTHER, SET_UNDECLARED])
        .find(|body| sha(body.as_bytes()) == name)
}
