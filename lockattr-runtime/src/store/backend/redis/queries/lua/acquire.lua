-- Takes all keys or none. ARGV: retention, channel; then for each key its owner, ttl, holder and rules. The
-- rules are lock delay, number of tokens, least token, window and its offset, which may be missing; or empty, for
-- the defaults.
-- Answers: the token alone, if one key is granted for its whole ttl · 1, shortest time left, tokens: granted, and if
-- leases had run out, the last holder of each key, or nothing · 0, index, time left, holder: taken, and if only a
-- minimum hold or a used window is in the way, 0, the record as in look.lua, and the time · -1, index: spent · -2, index: not a lock · -3, index: no tokens left.
local grants, answer, refusal, before = {}, {1, -1}, nil, {}

local function refusal_with_record(i, left)
  local record = call('HMGET', KEYS[i], 'lockattr', 'owner', 'previous', 'expires', 'ttl', 'granted', 'window', 'holder')
  return {0, i, left, '', 0, record, at}
end

for i = 1, #KEYS do
  local key, a = KEYS[i], 4 * i - 1
  local owner, ttl, rules = ARGV[a], tonumber(ARGV[a + 1]), ARGV[a + 3]
  local delay, block, least, once, offset = 0, 1, 0, 0, 0
  if rules ~= '' then
    delay, block, least, once, offset = rules:match('(%d+) (%d+) (%d+) (%d+) ?(%d*)')
    once, offset = tonumber(once), tonumber(offset) or 0
  end
  local r = read or call('HMGET', key, 'lockattr', 'owner', 'previous', 'expires', 'window')
  if not r[1] and #call('HGETALL', key) > 0 then return {-2, i} end
  local token, expires, left, holder = tonumber(r[1] or 0), tonumber(r[4] or 0), 0, nil
  if expires > 0 and expires + delay > now then
    local more = call('HMGET', key, 'ttl', 'holder', 'told')
    holder, told = more[2], more[3]
    if expires > now + more[1] then
      -- The clock went back. No lease lasts longer than one ttl from now.
      expires = now + more[1]
      call('HSET', key, 'expires', format('%.0f', expires))
    end
    left = expires - now
  end

  if r[2] == owner and holder and left > 0 then
    -- Written once more: perhaps no replica has the grant, and WAIT asks about what its own connection has written.
    keep(key, left, r[5])
    call('HSET', key, 'owner', owner)
    answer[i + 2] = token - block + 1
    ttl = left
  elseif r[2] == owner or r[3] == owner then
    refusal = {-1, i}
    break
  else
    -- After a shared lock perhaps only minimum holds are left of those who had it (`has_only_min_holds` in rules/group).
    local kept = holder and holder:find('\nlockattr group ' .. r[2], 1, true) and not holder:find('\n%x+ ')
    if holder and not kept then left = left + delay end
    if left > 0 then
      refusal = holder and not kept and {0, i, left, holder} or refusal_with_record(i, left)
      break
    end
    local window
    if once > 0 then
      local last = call('HMGET', key, 'granted', 'holder')
      local ahead = last[1] and last[1] - now or 0
      -- A clock that was set back must not open a used window again (rules/ops/window.rs).
      if ahead < 0 or ahead >= math.min(once, 3600000000) then ahead = 0 end
      local time = now + ahead
      local rest = once - (time - offset) % once + ahead
      -- Both owners are provisional (UUID version 8), and the lease has expired: see rules/ops.
      local rerun = expires > 0 and last[2] and r[2] and r[2]:sub(13, 13) == '8' and owner:sub(13, 13) == '8'
      if last[1] and not rerun and math.floor((last[1] - offset) / once) == math.floor((time - offset) / once) then
        refusal = refusal_with_record(i, rest)
        break
      end
      window = now + rest
    end
    if expires > 0 then
      -- Its last holder has not given it back.
      before[i] = call('HMGET', key, 'holder')[1] or nil
    end
    local first, written = now, at
    if token >= now or rules ~= '' then
      first = math.max(token + 1, now, tonumber(least))
      local last = first + block - 1
      if last > 9007199254740991 then return {-3, i} end
      written = format('%.0f', last)
    end
    answer[i + 2] = first
    grants[i] = {written, r[2] or '', window, r[5]}
  end
  if answer[2] < 0 or ttl < answer[2] then answer[2] = ttl end
end

if refusal and #KEYS > 1 then
  -- An earlier attempt of the same owner, whose answer was lost, may hold some of the keys.
  for i, key in ipairs(KEYS) do
    local r = call('HMGET', key, 'owner', 'expires', 'holder', 'window')
    if r[1] == ARGV[4 * i - 1] and tonumber(r[2]) > 0 and r[3] then free(key, r[4]) end
  end
end
if refusal then return refusal end

-- The first command needs memory: if memory is full, Redis refuses the script before it has changed anything.
for i = 1, #KEYS do
  local grant = grants[i]
  if grant then
    local key, a = KEYS[i], 4 * i - 1
    call('HSET', key, 'lockattr', grant[1], 'owner', ARGV[a], 'previous', grant[2],
      'expires', format('%.0f', now + ARGV[a + 1]), 'ttl', ARGV[a + 1], 'granted', at, 'holder', ARGV[a + 2],
      unpack(grant[3] and {'window', format('%.0f', grant[3])} or {}))
    keep(key, ARGV[a + 1], grant[3] or grant[4])
  end
end
if #KEYS == 1 and grants[1] and not before[1] then return answer[3] end
if next(before) then
  for i = 1, #KEYS do answer[#KEYS + 2 + i] = before[i] or '' end
end
return answer
