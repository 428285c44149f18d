-- Lets the server remove a record that nobody uses any more, such as that of a crashed holder: when `span` microseconds
-- and the retention are over, but not before the end of its window. With a minus before the retention the server may
-- evict what has a key ttl, so a record in use has none, and stays. So it does on a hardened server that disables
-- PEXPIRE, whose error this then answers.
local function keep(key, span, window)
  local left = math.max(tonumber(span), (window or 0) - now)
  -- The last number is a margin for releases 0.1.1 to 0.1.4. They leave the key ttl as it is if they grant a lease of under
  -- 1,000 seconds within 1,000 seconds of the last grant.
  local expiring = ARGV[1]:byte() ~= 45 and redis.pcall('PEXPIRE', key, math.ceil(ARGV[1] + left / 1000 + 3000000))
  if type(expiring) ~= 'number' then call('PERSIST', key) end
  return expiring
end
