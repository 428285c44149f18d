-- Answers 1 if a waiter without a place is there (open.lua), or else 0, and then the holder of each place in the key's
-- queue (join.lua).
local queue = call('HMGET', KEYS[1], 'queue')[1] or ''
local open, from = queue:match('^!(%d+) ()')
local found = {open and tonumber(open) > now and 1 or 0}
from = from or 1
while from <= #queue do
  local till, size, rest = queue:match('^%x+ (%d+) (%d+) ()', from)
  from = rest + size
  if tonumber(till) > now then
    found[#found + 1] = queue:sub(rest, from - 1):match('^%S+ %d+ %d+ %d+ %d+ %d+ %d+ %d+ (.*)')
  end
end
return found
