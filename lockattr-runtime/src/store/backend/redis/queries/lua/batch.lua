-- Requests about one key each. ARGV: retention, channel, the channel for turns; then groups of similar requests, each as
-- its verb, its size, two parameters and the arguments of its requests:
--   'acquire', size, ttl, rules; for each its owner, its holder unless that repeats the previous one, and the last two
--     arguments of join.lua as one, or nothing
--   'release', size, minimum hold, nothing; for each its owner
-- Responds with the token of the usual grant, and then the position and response of each request that was not the usual
-- grant or release. That response is nil if the request failed, and has to be sent alone.
local type, try, byte, sub, KEYS, ARGV = type, redis.pcall, string.byte, string.sub, KEYS, ARGV
local retention, channel, era, digits = ARGV[1], ARGV[2], sub(at, 1, 7), #at
local evicts, responses, none, first, a, holder = byte(retention) == 45, {now}, {}, 1, 4, nil

local function in_full(script, i, ...)
  local done, response = pcall(script, {KEYS[i]}, {retention, channel, ...})
  responses[#responses + 1] = i
  responses[#responses + 1] = done and response
end

while ARGV[a] do
  local verb, last, span, rules = ARGV[a], first + ARGV[a + 1] - 1, ARGV[a + 2], ARGV[a + 3]
  a = a + 4
  if verb == 'acquire' then
    -- As in quick_acquire.lua. Each field that is read costs as much as a short command.
    local expires = format('%d', now + span)
    local is_usual, key_ttl = rules == '' and #expires == digits, nil
    for i = first, last do
      local key, owner = KEYS[i], ARGV[a]
      if ARGV[a + 1] ~= '' then holder = ARGV[a + 1] end
      local r = is_usual and try('HMGET', key, 'lockattr', 'owner', 'previous', 'expires', 'queue', 'granted') or none
      local token, before, queue = r[1], r[2], r[5]
      if (token and token < at and #token == digits and byte(r[4]) == 45 and (not queue or queue == '')
          and before ~= owner and r[3] ~= owner or token == false and #call('HGETALL', key) == 0)
        and type(try('HSET', key, 'lockattr', at, 'owner', owner, 'previous', before or '', 'expires', expires,
          'ttl', span, 'granted', at, 'holder', holder)) == 'number' then
        if evicts then
          call('PERSIST', key)
        elseif not token then
          key_ttl = key_ttl or format('%.0f', math.ceil(retention + span / 1000 + 3000000))
          call('PEXPIRE', key, key_ttl)
        elseif #span > 9 or sub(r[6], 1, 7) ~= era then
          keep(key, span, call('HMGET', key, 'window')[1])
        end
      elseif ARGV[a + 2] == '' then
        in_full(scripts.acquire, i, owner, span, holder, rules)
      else
        in_full(scripts.join, i, owner, span, holder, rules, ARGV[3], ARGV[a + 2]:match('^(.*) (%d+)$'))
      end
      a = a + 3
    end
  else
    -- As in quick_release.lua. Nothing here may raise an error: a repeated release would find the lease gone.
    for i = first, last do
      local key, owner = KEYS[i], ARGV[a]
      local r = span == '0' and try('HMGET', key, 'owner', 'expires', 'holder', 'queue') or none
      local queue = r[4]
      if not (r[1] == owner and r[3] and byte(r[2]) ~= 45
        and (not (evicts or queue) or (queue or '') == '' and try('HMGET', key, 'window')[1] == false
          and try('PEXPIRE', key, math.abs(retention) + 3000000) == 1)
        and try('HSET', key, 'expires', '-' .. r[2]) == 0) then
        in_full(scripts.release, i, span, owner)
      end
      a = a + 1
    end
  end
  first = last + 1
end
return responses
