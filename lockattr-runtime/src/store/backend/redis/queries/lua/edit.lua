-- Applies a `group::Edit`, which explains the numbered conditions. ARGV: retention, channel, the values below, and
-- then each line to remove. Every line begins with its newline. A joiner's has its owner, its offset and the rest.
-- Answers the record's last token, or 0 if a condition fails.
local key = KEYS[1]
local owner, head, new_head, former, max_former, added, limit, joiners, tokens, least_token, granted, notifies =
  unpack(ARGV, 3, 14)
local r = call('HMGET', key, 'lockattr', 'owner', 'expires', 'holder', 'window', 'granted')

-- 1. A free record has a minus before its expiry.
if r[2] ~= owner or not r[4] or r[3]:byte() == 45 then return 0 end
-- 2.
local process, found_head, formers, members = r[4]:match('^([^\n]*\n%d*\n)(lockattr group %x+ %d+ %d+)([^\n]*)(.*)')
if found_head ~= head then return 0 end
-- 3. No two lines are equal, so the length shows whether all were there.
local removed, length = {}, #members
for i = 15, #ARGV do
  removed[ARGV[i]] = ''
  length = length - #ARGV[i]
end
if #ARGV >= 15 then members = members:gsub('\n[^\n]*', removed) end
if #members ~= length then return 0 end
-- 4.
local token = tonumber(r[1])
local joins = joiners ~= ''
local lines, is_joiner = { members, added }, {}
if joins then token = math.max(token + tokens, tonumber(least_token)) end
for joiner, offset, rest in joiners:gmatch('\n(%x+) (%d+) ([^\n]*)') do
  if formers:find(joiner, 1, true) or token >= 2 ^ 53 then return 0 end
  lines[#lines + 1] = '\n' .. joiner .. format(' %.0f ', token - offset) .. rest
  is_joiner[joiner] = true
end
local joiner_lines = 0
members = table.concat(lines)
-- 5. Nanoseconds do not fit into a Lua number, so their last three digits only round up.
local count, expires, ttl = 0, 0, 0
for member, micros, nanos, span in members:gmatch('\n(%S+) %d+ (%d+)(%d%d%d) (%d+) ') do
  count = count + 1
  if is_joiner[member] then joiner_lines = joiner_lines + 1 end
  expires = math.max(expires, micros + (nanos == '000' and 0 or 1))
  ttl = math.max(ttl, math.ceil(span / 1000))
end
-- The rest of 4: a joiner that was a member already has two lines.
if joiner_lines > #lines - 2 then return 0 end
if count == 0 or count > tonumber(limit) then return 0 end

-- As in replace.lua, only a grant begins with a command that takes memory.
if not joins then keep(key, ttl, r[5]) end
call('HSET', key, 'lockattr', format('%.0f', token), 'expires', format('%.0f', expires), 'ttl', format('%.0f', ttl),
  'granted', joins and granted or r[6], 'holder', process .. new_head .. (formers .. former):sub(-max_former) .. members)
if joins then keep(key, ttl, r[5]) end
if notifies == '1' then redis.pcall('PUBLISH', ARGV[2], key) end
return token
