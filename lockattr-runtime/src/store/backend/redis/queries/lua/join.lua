end
-- Acquires a key, or gives the owner a place in its queue if the key is taken. ARGV, after those of acquire.lua: the
-- channel on which the waiter hears of its turn, the number of its watch with the time of its request, and how long
-- to keep its place (0: the owner gives the place up). Answers the same as acquire.lua, with a 1 at the end if the
-- owner has a place.
--
-- The queue is one text. A place is its owner, the time until which it is kept, the length of the rest, and the rest:
-- channel, watch, time of asking, ttl, rules and holder. '!' and a time in front of all places say until when a
-- waiter without a place is there (open.lua). `told` is the watch of a holder that shares its lease: it hears of new
-- waiters. The last rule is for how long the place is kept, or 0 from a release before 0.1.4.
local answer
if (read[6] or ''):byte() == 33 and read[4]:byte() == 45 and ARGV[9] ~= '0' then
  -- A sharer needs two round trips, so it would lose every race against waiting writers without a head start.
  local r = call('HMGET', KEYS[1], 'head_start', 'holder')
  local token, span = (r[1] or ''):match('^(%d+) (%d+)')
  local idle = now + read[4]
  if token == read[1] and idle >= 0 and idle < tonumber(span) and r[2] and not r[2]:find('\nlockattr group ', 1, true) then
    answer = {0, 1, span - idle, r[2]}
  end
end
answer = answer or acquire()
local key, owner, channel, rules = KEYS[1], ARGV[3], ARGV[7], ARGV[6]
local taken = type(answer) == 'table' and answer[1] == 0
local queue = read[6] or ''
local before, after = cut(queue, owner)

if not taken then
  if before then
    queue = before .. after
    put(key, 'queue', queue)
  end
  local granted = type(answer) == 'number' or answer[1] == 1
  if granted and rules ~= '' and tonumber(rules:match('^%d+ (%d+)')) > 1 then
    call('HSET', key, 'told', keeper(channel) .. ' ' .. ARGV[8]:match('^%d+'))
    if queue ~= '' then redis.pcall('PUBLISH', channel, 'w ' .. ARGV[8]:match('^%d+') .. ' ' .. key) end
  end
  return answer
end

local stays = tonumber(ARGV[9])
if stays ~= 0 and not before and #queue > 4096 then
  -- Waiters that have crashed leave their places behind, and the key may not be given back for months.
  local kept = {queue:match('^!%d+ ')}
  local from = #(kept[1] or '') + 1
  while from <= #queue do
    local till, size, rest = queue:match('^%x+ (%d+) (%d+) ()', from)
    if tonumber(till) > now then kept[#kept + 1] = queue:sub(from, rest + size - 1) end
    from = rest + size
  end
  queue = table.concat(kept)
end
if stays == 0 or not before and #queue > 65536 then
  if before then
    put(key, 'queue', before .. after)
  end
  return answer
end
rules = (rules:match('^%d+ %d+ %d+ ') or '0 1 0 ') .. ARGV[9]
local rest = table.concat({channel, ARGV[8], ARGV[4], rules, ARGV[5]}, ' ')
local place = owner .. ' ' .. format('%.0f', now + stays) .. ' ' .. #rest .. ' ' .. rest
put(key, 'queue', (before or queue) .. place .. (after or ''))
if told and (before or queue == '') and told ~= keeper(channel) .. ' ' .. ARGV[8]:match('^%d+') then
  local holder, watch = told:match('^(%S+) (%d+)')
  redis.pcall('PUBLISH', holder, 'w ' .. watch .. ' ' .. key)
end
answer[5] = 1
return answer
