set transaction isolation level read committed;
set local lock_timeout = 2000;
select /* lockattr: read */ encode(convert_to(l.lock_key, 'UTF8'), 'hex') as lock_key,
  encode(uuid_send(l.owner), 'hex') as owner,
  encode(uuid_send(l.last_owner), 'hex') as last_owner,
  l.token,
  (extract(epoch from l.expires_at) * 1000000)::bigint as expires_us,
  l.ttl_us,
  (extract(epoch from l.granted_at) * 1000000)::bigint as granted_us,
  (extract(epoch from l.window_until) * 1000000)::bigint as window_us,
  (extract(epoch from l.idle_since) * 1000000)::bigint as idle_us,
  encode(convert_to(l.host, 'UTF8'), 'hex') as host,
  l.pid,
  encode(convert_to(l.label, 'UTF8'), 'hex') as label,
  (extract(epoch from clock_timestamp()) * 1000000)::bigint as at_us,
  l.xmin::text as version
from
  (values (0, convert_from(decode('6f726465723a37', 'hex'), 'UTF8')),
      (1, convert_from(decode('69742773', 'hex'), 'UTF8'))) a (n, asked)
left join "lockattr_lock" l
on l.lock_key = a.asked
order by a.n
