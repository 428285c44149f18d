-- Wraps the next script, `acquire.lua`, in a function; `join.lua` closes it and goes on with its answer.
local function acquire()
