-- Frees a key, and notifies waiters unless it is `quiet`. The first command takes no memory, so that Redis lets the
-- others run when memory is full ("Scripts in low-memory conditions" in its documentation).
-- ARGV[1] is the retention in milliseconds, with a minus if the server evicts (keep.lua), ARGV[2] the channel.
-- A `transient` record is retained for an hour, unless it has ever had a window. The margin is that of keep.lua.
local function free(key, window, quiet, transient)
  if window and tonumber(window) > now then
    keep(key, window - now)
  else
    call('PEXPIRE', key, (transient == '1' and not window and 3600000 or math.abs(ARGV[1])) + 3000000)
  end
  call('HSET', key, 'expires', '-' .. at)
  if not quiet then redis.pcall('PUBLISH', ARGV[2], key) end
end
