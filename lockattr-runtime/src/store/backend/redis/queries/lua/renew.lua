-- Moves the expiry, but never back. ARGV: retention, owner, ttl, number of tokens, least token.
-- Answers the time left, or -1 if the lease is lost.
local key = KEYS[1]
local r = call('HMGET', key, 'owner', 'expires', 'ttl', 'holder', 'lockattr', 'window')
if r[1] ~= ARGV[2] or not r[4] then return -1 end
local expires, ttl = math.min(tonumber(r[2]), now + r[3]), tonumber(r[3])
if expires <= now then return -1 end

-- Takes no memory, so that Redis lets the next command run when memory is full.
keep(key, math.max(expires - now, tonumber(ARGV[3])), r[6])
-- The ttl changes only with the expiry: a ttl below the time left would cut the lease if the clock went back.
if now + ARGV[3] > expires then expires, ttl = now + ARGV[3], tonumber(ARGV[3]) end
local token = math.max(tonumber(r[5]), math.min(ARGV[5] + ARGV[4] - 1, 9007199254740991))
call('HSET', key, 'expires', string.format('%.0f', expires), 'ttl', string.format('%.0f', ttl),
  'lockattr', string.format('%.0f', token))
return expires - now
