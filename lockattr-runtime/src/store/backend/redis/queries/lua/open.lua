-- A waiter that can have no place in the queue wants the key: for a while the key is free between two
-- holders, or that waiter would never get it. ARGV: retention, channel, for how long, and the head start that a starving
-- sharer needs after the current holder (join.lua), or 0. Notifies the holder if it shares its lease.
local key = KEYS[1]
local r = call('HMGET', key, 'lockattr', 'queue', 'told', 'expires')
if not r[1] then return 0 end
local queue = (r[2] or ''):gsub('^!%d+ ', '')
call('HSET', key, 'queue', '!' .. format('%.0f', now + ARGV[3]) .. ' ' .. queue)
if ARGV[4] ~= '0' then call('HSET', key, 'head_start', r[1] .. ' ' .. ARGV[4]) end
if r[3] then
  local told, watch = r[3]:match('^(%S+) (%d+)')
  redis.pcall('PUBLISH', told, 'w ' .. watch .. ' ' .. key)
end
-- Perhaps the key was given back after the waiter had asked for it. Nobody was notified, since nobody seemed to wait.
if (r[2] or '') == '' and r[4]:byte() == 45 then redis.pcall('PUBLISH', ARGV[2], key) end
return 1
