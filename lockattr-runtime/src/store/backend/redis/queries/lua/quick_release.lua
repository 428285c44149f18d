-- The usual case of release.lua: one key, which its owner holds, and nobody waits for. It stays free since the end of
-- the lease, which saves asking for the time. If memory is full, the other case goes on.
local read
if #KEYS == 1 then
  local key = KEYS[1]
  read = redis.call('HMGET', key, 'owner', 'expires', 'holder', 'window', 'queue')
  if read[1] == ARGV[4] and ARGV[3] == '0' and read[3] and not read[4] and read[2]:byte() ~= 45
    and (read[5] or '') == '' and not ARGV[6]
    and type(redis.pcall('HSET', key, 'expires', '-' .. read[2])) == 'number' then
    -- As in free.lua.
    local expiring
    if ARGV[5] == '1' then
      expiring = redis.pcall('PEXPIRE', key, '6600000')
    elseif ARGV[1]:byte() == 45 or read[5] then
      -- Processes of the first version take the key ttl from a key for which somebody waits.
      expiring = redis.pcall('PEXPIRE', key, math.abs(ARGV[1]) + 3000000)
    end
    return type(expiring) == 'table' and '3' or '1'
  end
end
