-- The usual case of acquire.lua, on texts, because Lua is slow to read and write large numbers: one key, which nobody
-- holds or waits for or which is new, and a request without rules. It comes before all functions, since each costs time to define.
-- `told` is for join.lua.
local read, told
if #KEYS == 1 then
  local key, retention, owner, ttl = KEYS[1], ARGV[1], ARGV[3], ARGV[4]
  read = call('HMGET', key, 'lockattr', 'owner', 'previous', 'expires', 'window', 'queue')
  local token, before = read[1], read[2]
  if ARGV[6] == '' and (token and token < at and #token == #at and read[4]:byte() == 45 and not read[5]
    and (read[6] or '') == '' and before ~= owner and read[3] ~= owner or not token and #call('HGETALL', key) == 0) then
    -- `%d` is quicker than the `%.0f` of the other scripts, and too short on a server of 32 bits.
    local expires = format('%d', now + ttl)
    if #expires == #at then
      call('HSET', key, 'lockattr', at, 'owner', owner, 'previous', before or '',
        'expires', expires, 'ttl', ttl, 'granted', at, 'holder', ARGV[5])
      -- As in keep.lua.
      if retention:byte() == 45
        or redis.pcall('PEXPIRE', key, format('%d', math.ceil(retention + ttl / 1000 + 3000000))) ~= 1 then
        call('PERSIST', key)
      end
      return at
    end
  end
end
