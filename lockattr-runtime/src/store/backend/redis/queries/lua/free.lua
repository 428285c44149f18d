-- Frees a key, and notifies waiters unless it is `quiet`. The first command takes no memory, so that Redis lets the
-- others run when memory is full ("Scripts in low-memory conditions" in its documentation).
-- ARGV[1] is the retention in milliseconds, with a minus if the server evicts (keep.lua), ARGV[2] the channel.
-- A `transient` record is retained for an hour, unless it has ever had a window. The margin is that of keep.lua.
-- Further arguments are fields to write in the same command. Answers 1, or 3 if the record will never be removed.
local function free(key, window, quiet, transient, ...)
  -- Hardened servers disable PEXPIRE. The key has to become free even if its record then stays.
  local expiring
  if window and tonumber(window) > now then
    pcall(keep, key, window - now)
  else
    expiring = redis.pcall('PEXPIRE', key, (transient == '1' and not window and 3600000 or math.abs(ARGV[1])) + 3000000)
  end
  call('HSET', key, 'expires', '-' .. at, ...)
  if not quiet then redis.pcall('PUBLISH', ARGV[2], key) end
  return type(expiring) == 'table' and 3 or 1
end
