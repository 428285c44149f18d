-- Answers each record, nil for a key that has none or something else, and last the server's time.
local answers = {}
for i, key in ipairs(KEYS) do
  local r = redis.pcall('HMGET', key, 'lockattr', 'owner', 'previous', 'expires', 'ttl', 'granted', 'window', 'holder')
  -- Any other error must not look like a free key. Repeating the command usually raises it, with its name.
  if r.err and not r.err:find('WRONGTYPE', 1, true) then call('HMGET', key, 'lockattr') error(r.err) end
  answers[i] = r[1] and r or false
end
answers[#KEYS + 1] = at
return answers
