-- Earlier releases have a channel for each runtime: that of the process and a number. The process's outlives the runtime.
local function keeper(channel)
  return channel:match('^%w+:%w+:%w+') or channel
end
-- The parts of a queue before and after an owner's place (see join.lua); nothing if it has no place.
local function cut(queue, owner)
  local from = queue:find(owner, 1, true)
  if not from then return end
  local size, rest = queue:match('^%x+ %d+ (%d+) ()', from)
  return queue:sub(1, from - 1), queue:sub(rest + size)
end
