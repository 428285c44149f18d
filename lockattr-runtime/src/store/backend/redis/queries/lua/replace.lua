-- Replaces a record if it is still as it was read. ARGV: retention, channel; then token, owner and expiry as they
-- were read (empty without a record), and the holder (empty: any); then the new token, owner, previous owner, expiry
-- (empty: free), ttl, time of the grant and holder; 1 to notify waiters that may have left no trace in the record;
-- and 1 if the key is transient (free.lua).
-- Answers 1 or 3 (free.lua), 0 if the record has changed, or -2 if it is not a lock.
local key = KEYS[1]
local r = call('HMGET', key, 'lockattr', 'owner', 'expires', 'holder', 'window', 'queue', 'previous', 'ttl', 'granted')
if not r[1] and #call('HGETALL', key) > 0 then return -2 end
for i = 1, 3 do
  if (r[i] or '') ~= ARGV[i + 2] then return 0 end
end
if ARGV[6] ~= '' and r[4] ~= ARGV[6] then return 0 end

if ARGV[10] == '' then
  return free(key, r[5], (r[6] or '') == '' and ARGV[14] ~= '1', ARGV[15], 'lockattr', ARGV[7], 'owner', ARGV[8],
    'previous', ARGV[9], 'ttl', ARGV[11], 'granted', ARGV[12], 'holder', ARGV[13])
end

-- Only a grant begins with a command that takes memory: when memory is full, Redis refuses grants and nothing else.
local has_holder = ARGV[13] ~= ''
local grants = has_holder and ARGV[3] ~= ARGV[7]
-- If the write fails, the key ttl must still cover the old record, such as a longer pause.
if not grants then keep(key, math.max(tonumber(ARGV[11]), (r[3] or 0) - now), r[5]) end
call('HSET', key, 'lockattr', ARGV[7], 'owner', ARGV[8], 'previous', ARGV[9], 'expires', ARGV[10], 'ttl', ARGV[11],
  'granted', ARGV[12], unpack(has_holder and {'holder', ARGV[13]} or {}))
if grants then keep(key, ARGV[11], r[5]) end
if not has_holder and r[4] and redis.pcall('HDEL', key, 'holder') ~= 1 then
  -- With its holder, a pause would read as a run that lasts for months. So undo it, and raise the error.
  call('HSET', key, 'lockattr', r[1], 'owner', r[2], 'previous', r[7], 'expires', r[3], 'ttl', r[8], 'granted', r[9])
  call('HDEL', key, '')
  return 0
end
if ARGV[14] == '1' then redis.pcall('PUBLISH', ARGV[2], key) end
return 1
