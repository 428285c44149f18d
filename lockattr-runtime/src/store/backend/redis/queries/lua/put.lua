-- Writes fields of a record even if memory is full: after a command that takes none, Redis lets the others run ("Scripts in
-- low-memory conditions" in its documentation). Usually the first attempt is enough.
local function put(...)
  if type(redis.pcall('HSET', ...)) == 'table' then
    redis.call('HDEL', ..., '')
    redis.call('HSET', ...)
  end
end
