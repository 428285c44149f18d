-- Removes the records among these keys that nobody has used for long. ARGV: retention, the most to remove.
-- Answers how many it removed.
local removed, most = 0, tonumber(ARGV[2])
for _, key in ipairs(KEYS) do
  if removed == most then break end
  local r = redis.pcall('HMGET', key, 'lockattr', 'expires', 'ttl', 'window')
  if r[1] then
    -- With a minus the key is free, since then or earlier. Without, its lease ends or has ended then.
    local since = r[2]:byte() == 45 and math.min(-r[2], now) or math.min(r[2], now + r[3])
    if since + ARGV[1] <= now and tonumber(r[4] or 0) <= now then
      call('PEXPIRE', key, 0)
      removed = removed + 1
    end
  end
end
return removed
