pragma application_id = 1818976628;
pragma user_version = 1;
PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TABLE lockattr_lock (
  lock_key blob primary key, owner blob, last_owner blob, token integer not null,
  expires integer, ttl integer not null, granted integer not null, boot text not null,
  granted_wall integer not null, window_end integer not null, idle_since integer not null,
  written integer not null, host text not null, pid integer not null, label text not null
) without rowid, strict;
INSERT INTO lockattr_lock VALUES(X'706175736564',NULL,X'3bad6b3b06dd4419b557f99922066fdf',1799167463837919,3153600600044551696,90600000000000,42977512,'BOOT_ID',1799167463837919333,4982688000000000000,4952768063839493367,1799167463839493367,'writer',7281,'paused');
COMMIT;
