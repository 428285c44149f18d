-- Requests about one key each. ARGV: retention; one text; then groups of similar requests:
--   acquisitions: their number, ttl, rules, and their holder; or an empty holder, followed by that of each request
--   releases: their number with a minus, their minimum hold, and '1' if their keys are transient (free.lua)
-- The text has the 32 digits of each owner. Then follow, each ended by a comma: the channels for releases and for queue
-- grants, and for each request the last two arguments of join.lua, or nothing.
-- Responds with the token of the usual grant. If some requests were not the usual grant or release, it responds with a
-- list of that token and the position and response of each. That response is nil if the request has to be sent alone.
local try, sub, KEYS, ARGV = redis.pcall, string.sub, KEYS, ARGV
local retention, text, freed = ARGV[1], ARGV[2], '-' .. at
local evicts, first, a, new_in_a_row, responses, details = sub(retention, 1, 1) == '-', 1, 3, 0

while ARGV[a] do
  local size, span, rules, common_holder = ARGV[a] + 0, ARGV[a + 1]
  local expires, is_usual, key_ttl, transient
  if size > 0 then
    rules, common_holder, a = ARGV[a + 2], ARGV[a + 3], a + 4
    expires, key_ttl = format('%d', now + span), format('%d', math.ceil(retention + span / 1000 + 3000000))
    is_usual = rules == '' and #expires == #at
  else
    size, is_usual, transient, a = -size, span == '0', ARGV[a + 2], a + 3
    key_ttl = transient == '1' and '6600000'
  end
  for i = first, first + size - 1 do
    local key, owner, holder, is_done = KEYS[i], sub(text, 32 * i - 31, 32 * i), common_holder
    if holder == '' then holder, a = ARGV[a], a + 1 end
    if is_usual and holder then
      -- As in quick_acquire.lua. After two new keys the next is probably new too, and then one read is enough.
      local is_new, is_free, before = new_in_a_row > 1 and next(try('HGETALL', key)) == nil
      if not is_new then
        local r = try('HMGET', key, 'lockattr', 'owner', 'previous', 'expires', 'queue', 'window')
        local token = r[1]
        if token then
          before = r[2]
          is_free = sub(r[4], 1, 1) == '-' and not r[6] and token < at and #token == #at and (r[5] or '') == ''
            and before ~= owner and r[3] ~= owner
        else
          is_new = token == false and #call('HGETALL', key) == 0
        end
      end
      new_in_a_row = is_new and new_in_a_row + 1 or 0
      local added = (is_new or is_free) and try('HSET', key, 'lockattr', at, 'owner', owner, 'previous', before or '',
        'expires', expires, 'ttl', span, 'granted', at, 'holder', holder)
      is_done = added == 0 or added == 7 or type(added) == 'number'
      -- As in keep.lua.
      if is_done and (evicts or try('PEXPIRE', key, key_ttl) ~= 1) then call('PERSIST', key) end
    elseif is_usual then
      -- As in quick_release.lua. Nothing here may raise an error: a repeated release would find the lease gone.
      local r = try('HMGET', key, 'owner', 'expires', 'holder', 'queue', 'window')
      local queue = r[4]
      is_done = r[1] == owner and r[3] and sub(r[2], 1, 1) ~= '-' and (queue or '') == '' and not r[5]
        and try('HSET', key, 'expires', freed) == 0
      if is_done and (key_ttl or evicts or queue) then try('PEXPIRE', key, key_ttl or math.abs(retention) + 3000000) end
    end
    if not is_done then
      if not responses then
        responses, details = {now}, {}
        for detail in sub(text, 32 * #KEYS + 1):gmatch('([^,]*),') do details[#details + 1] = detail end
      end
      local watch, stays = details[i + 2]:match('^(%d+ %d+) (%d+)')
      local arguments = holder and {retention, details[1], owner, span, holder, rules, details[2], watch, stays}
        or {retention, details[1], span, owner, transient}
      local name = watch and 'join' or holder and 'acquire' or 'release'
      local has_run, response = pcall(script, name, call, format, at, now, {key}, arguments)
      responses[#responses + 1] = i
      responses[#responses + 1] = has_run and (tonumber(response) or response)
    end
  end
  first = first + size
end
return responses or at
