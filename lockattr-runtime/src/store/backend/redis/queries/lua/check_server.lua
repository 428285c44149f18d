-- Needs now.lua and hset_despite_oom.lua.
--
-- Compares the server with its marker, KEYS[1], and records when it may have lost locks. The marker is a hash:
--   run        the server's `run_id`, or empty if the writer could not read it
--   promotion  its `master_replid2` without leading zeros, which a promotion sets
--   since      when a client first found either of them changed
--   why        one of the three reasons below
-- It has no deadline, since each client applies its own grace period. The argument is:
--   port       the port at which a client on the server's host has connected, '0' for a socket, or else empty
-- It returns {since, the time since then, why, whether a replica is online, whether the server shows promotions}.
local NO_GRACE, RESTARTED, PROMOTED = 0, 1, 2
-- After this many seconds, every holder that runs has found the server.
local SETTLED_UPTIME = 600

local key, port = KEYS[1], ARGV[1]
local function info(section)
  local text = redis.pcall('INFO', section)
  return type(text) == 'string' and text or ''
end
local server = info('server')
-- A server counts each denied command, and a metered plan may bill it.
if server == '' then info = function() return '' end end
local replication = info('replication')
if replication:find('role:slave', 1, true) then return redis.error_reply('READONLY The server is a replica') end
local uptime = tonumber(server:match('uptime_in_seconds:(%d+)') or '')
-- Without an uptime, a missing marker may always mean a restart.
local is_settled = uptime and uptime > SETTLED_UPTIME
local run = server:match('run_id:(%x+)') or ''
local promotion = replication:match('master_replid2:0*([1-9a-f]%x*)') or ''

local old_run, old_promotion, since, why = unpack(call('HMGET', key, 'run', 'promotion', 'since', 'why'))
-- A user who cannot read `run_id` must leave the marker of one who can, or they would overwrite each other forever.
local is_new_run = run ~= '' and run ~= old_run
local is_promoted = since and promotion ~= '' and promotion ~= old_promotion
-- Since Redis 7, a primary that restarts from a snapshot has a `master_replid2` too, but has never been a replica.
if is_promoted and is_new_run and not is_settled then
  is_promoted = not info('stats'):find('total_net_repl_input_bytes:0\r', 1, true)
end
-- Without `master_replid2`, any other process may be a promoted replica, however long it has been up.
local shows_promotions = replication:find('master_replid2:', 1, true)
if not shows_promotions then is_promoted = since and is_new_run end
if not since or is_promoted or is_new_run then
  -- Test suites flush between their tests.
  local is_flushed = not since and info('commandstats'):find('cmdstat_flush', 1, true)
  why = is_promoted and PROMOTED or (is_settled or is_flushed) and NO_GRACE or RESTARTED
  -- Holders find a new local server at once, so its grace counts from its start. Another port means a proxy, which may
  -- have switched to this server only now. The uptime may be a second ahead.
  local is_local = not since and uptime and (port == '0' or port == server:match('tcp_port:(%d+)'))
  since = is_local and format('%.0f', now - math.max(uptime - 1, 0) * 1000000) or now_text
  hset_despite_oom(key, 'run', run, 'promotion', promotion, 'since', since, 'why', why)
end
local has_replica = replication:find('state=online', 1, true)
return {since, now - since, tonumber(why), has_replica and 1 or 0, shows_promotions and 1 or 0}
