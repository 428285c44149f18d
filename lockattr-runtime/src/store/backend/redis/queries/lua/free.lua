-- Frees a key, and notifies waiters unless it is `quiet`. Further arguments are fields to write in the same command.
-- ARGV[1] is the retention in milliseconds, with a minus if the server evicts (keep.lua), ARGV[2] the channel.
-- A `transient` record is retained for an hour, unless it has ever had a window. The margin is that of keep.lua.
-- Answers 1, or 3 if the record has not been given its key ttl.
local function free(key, window, quiet, transient, ...)
  -- First, since a key that stays held or paused must not get the key ttl of a free one.
  put(key, 'expires', '-' .. at, ...)
  -- The key is free even if this fails.
  local expiring
  if window and tonumber(window) > now then
    expiring = select(2, pcall(keep, key, window - now))
  else
    expiring = redis.pcall('PEXPIRE', key, (transient == '1' and not window and 3600000 or math.abs(ARGV[1])) + 3000000)
  end
  if not quiet then redis.pcall('PUBLISH', ARGV[2], key) end
  return type(expiring) == 'table' and 3 or 1
end
