-- The server's time in microseconds, as a number and as text, because Lua is slow to write large numbers. It comes before
-- all that needs the time.
local call, format = redis.call, string.format
local time = call('TIME')
-- Dragonfly returns numbers, and Redis strings.
local micros = time[2] .. ''
local at = time[1] .. (#micros == 6 and micros or ('00000' .. micros):sub(-6))
local now = time[1] * 1000000 + time[2]
