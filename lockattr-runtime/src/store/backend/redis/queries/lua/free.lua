-- Frees a key, and notifies waiters unless it is `quiet`. The first command takes no memory, so that Redis lets the
-- others run when memory is full ("Scripts in low-memory conditions" in its documentation).
-- ARGV[1] is the retention in milliseconds, with a minus if the server evicts (keep.lua), ARGV[2] the channel.
local function free(key, window, quiet)
  if window and tonumber(window) > now then
    keep(key, window - now)
  else
    call('PEXPIRE', key, math.abs(ARGV[1]) + 3000000)
  end
  call('HSET', key, 'expires', '-' .. at)
  if not quiet then redis.pcall('PUBLISH', ARGV[2], key) end
end
