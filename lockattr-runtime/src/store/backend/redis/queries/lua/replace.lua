-- Replaces a record if it is still as it was read. ARGV: retention, channel; then token, owner and expiry as they
-- were read (empty without a record), and the holder (empty: any); then the new token, owner, previous owner, expiry
-- (empty: free), ttl, time of the grant and holder; 1 to notify waiters that may have left no trace in the record;
-- and 1 if the key is transient (free.lua).
-- Answers 1, 0 if the record has changed, or -2 if it is not a lock.
local key = KEYS[1]
local r = call('HMGET', key, 'lockattr', 'owner', 'expires', 'holder', 'window', 'queue')
if not r[1] and #call('HGETALL', key) > 0 then return -2 end
for i = 1, 3 do
  if (r[i] or '') ~= ARGV[i + 2] then return 0 end
end
if ARGV[6] ~= '' and r[4] ~= ARGV[6] then return 0 end

-- Only a grant begins with a command that takes memory: when memory is full, Redis refuses grants and nothing else.
local grants = ARGV[3] ~= ARGV[7]
if not grants then keep(key, ARGV[11], r[5]) end
call('HSET', key, 'lockattr', ARGV[7], 'owner', ARGV[8], 'previous', ARGV[9], 'expires', ARGV[10], 'ttl', ARGV[11],
  'granted', ARGV[12], 'holder', ARGV[13])
if grants then keep(key, ARGV[11], r[5]) end
if ARGV[13] == '' then call('HDEL', key, 'holder') end
if ARGV[10] == '' then
  free(key, r[5], (r[6] or '') == '' and ARGV[14] ~= '1', ARGV[15])
elseif ARGV[14] == '1' then
  redis.pcall('PUBLISH', ARGV[2], key)
end
return 1
