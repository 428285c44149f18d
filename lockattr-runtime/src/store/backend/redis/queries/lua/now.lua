-- The server's time in microseconds, as a number and as text, because Lua is slow to write large numbers. It comes before
-- all that needs the time.
local call, format = redis.call, string.format
local time = call('TIME')
local at = time[1] .. (#time[2] == 6 and time[2] or ('00000' .. time[2]):sub(-6))
local now = time[1] * 1000000 + time[2]
