-- Finds the records among these keys that nobody has used for long. ARGV: retention, and 1 to remove them.
-- Responds with their keys.
local unused = {}
for _, key in ipairs(KEYS) do
  local r = redis.pcall('HMGET', key, 'lockattr', 'expires', 'ttl', 'window')
  if r[1] and tonumber(r[2]) and tonumber(r[3]) then
    -- With a minus the key is free, since then or earlier. Without, its lease ends or has ended then.
    local since = r[2]:byte() == 45 and math.min(-r[2], now) or math.min(tonumber(r[2]), now + r[3])
    if since + ARGV[1] <= now and tonumber(r[4] or 0) <= now then
      if ARGV[2] == '1' then call('PEXPIRE', key, 0) end
      unused[#unused + 1] = key
    end
  end
end
return unused
