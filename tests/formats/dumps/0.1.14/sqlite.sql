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
INSERT INTO lockattr_lock VALUES(X'6a6f622d6661696c6564',NULL,X'838267deb6fa92b29857fb3f7994980f',1799167466080631,NULL,600000000000,54386823,'BOOT_ID',1799167466080503174,4982688000000000000,1799167466081031988,1799167466081031988,'writer',7330,'job-failed');
INSERT INTO lockattr_lock VALUES(X'6a6f622d737563636565646564',NULL,X'bb0fc36bd36f9ce4b657f08609b19fb0',1799167466074433,NULL,600000000000,48253334,'BOOT_ID',1799167466074369624,4982688000000000000,1799167466078419666,1799167466078419666,'writer',7330,'job-succeeded');
COMMIT;
