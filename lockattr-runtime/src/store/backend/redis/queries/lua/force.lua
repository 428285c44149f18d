-- Ends the lease with this token. ARGV: retention, channel, token. Answers 1, 0 if the token is another, or 2 if the
-- key is paused.
local r = call('HMGET', KEYS[1], 'lockattr', 'expires', 'window', 'holder', 'ttl')
-- As `has_pause_mark` in rules/record_data.rs.
if r[1] and r[3] and not r[4] and tonumber(r[5]) > 90000000000 then return tonumber(r[2]) > now and 2 or 0 end
if r[1] ~= ARGV[3] or tonumber(r[2]) <= 0 then return 0 end
-- In one command, since a provisional run that is free with its own token reads as a success.
free(KEYS[1], r[3], false, nil, 'lockattr', format('%.0f', r[1] + 1))
return 1
