SELECT pg_catalog.set_config('search_path', '', false);
CREATE TABLE public.lockattr_lock (
    lock_key text NOT NULL COLLATE pg_catalog."C",
    owner uuid,
    last_owner uuid,
    token bigint NOT NULL,
    ttl_us bigint NOT NULL,
    expires_at timestamp with time zone,
    granted_at timestamp with time zone NOT NULL,
    window_until timestamp with time zone,
    idle_since timestamp with time zone NOT NULL,
    host text NOT NULL,
    pid bigint NOT NULL,
    label text NOT NULL,
    CONSTRAINT lockattr_lock_lock_key_check CHECK (((octet_length(lock_key) >= 1) AND (octet_length(lock_key) <= 512)))
)
WITH (fillfactor='50');
INSERT INTO public.lockattr_lock VALUES ('ticket', 'ffb49117-12e2-4729-8ff2-a18d9283b2a5', NULL, 1799167472638120, 600000000, '2126-12-12 16:54:32.639114+00', '2027-01-05 16:44:32.638146+00', NULL, '2126-12-12 16:54:32.639114+00', 'writer', 7477, 'ticket');
INSERT INTO public.lockattr_lock VALUES ('reader-ticket', '292dfe2e-c049-bc6c-5cd4-8f738f3f51d8', NULL, 1799167472640056, 600000000, '2126-12-12 16:54:32.64115+00', '2027-01-05 16:44:32.640056+00', NULL, '2126-12-12 16:54:32.64115+00', 'writer', 7477, 'lockattr group 292dfe2ec049bc6c5cd48f738f3f51d8 0 0
d6d201d13fb64393a32b708c70c0ae27 1799167472640056 4952768072641150000 600000000000 1799167472640056000 7477 writer	reader-ticket');
INSERT INTO public.lockattr_lock VALUES ('permit-ticket', '508e665e-1dee-b648-4575-d8e115596bfb', NULL, 1799167472642260, 600000000, '2126-12-12 16:54:32.648596+00', '2027-01-05 16:44:32.64226+00', NULL, '2126-12-12 16:54:32.648596+00', 'writer', 7477, 'lockattr group 508e665e1deeb6484575d8e115596bfb 2 0
af7199a1e21149b7ba8a271eeaa69404 1799167472642260 4952768072648596000 600000000000 1799167472642260000 7477 writer	permit-ticket');
INSERT INTO public.lockattr_lock VALUES ('rerun-succeeded', NULL, 'f87224b9-6542-885e-b63e-4e9c34900881', 1799167472650499, 600000000, NULL, '2027-01-05 16:44:32.650499+00', '2127-11-24 00:00:00+00', '2027-01-05 16:44:32.652784+00', 'writer', 7477, 'rerun-succeeded');
INSERT INTO public.lockattr_lock VALUES ('rerun-failed', NULL, '2edddb43-abd6-8224-be63-9584262b1523', 1799167472653391, 600000000, NULL, '2026-12-17 23:59:59.999+00', '2127-11-24 00:00:00+00', '2027-01-05 16:44:32.656511+00', 'writer', 7477, 'rerun-failed');
INSERT INTO public.lockattr_lock VALUES ('awaited', 'dc3e7f1c-f2ff-4c67-bb2c-16573e1ef787', NULL, 1799167472674849, 600000000, '2126-12-12 16:54:32.674877+00', '2027-01-05 16:44:32.674877+00', NULL, '2126-12-12 16:54:32.674877+00', 'writer', 7477, 'awaited');
INSERT INTO public.lockattr_lock VALUES ('waitlist:54f93ded12d9e3de6f171318d47d01d4', NULL, NULL, 0, 0, NULL, '1970-01-01 00:00:00+00', NULL, '2027-01-05 16:44:32.757018+00', '', 0, '66455521a2039:80c3950e732b68aa:6645555ada73a:1 66455521a62af:a5bb11cbd12d23ce:6645555ade9af:0 66455521ab592:a5844f2d8c77d1e6:6645555ae3c92:0 66455521ae91a:a528923dce3d7152:6645555ae701c:0');
INSERT INTO public.lockattr_lock VALUES ('passed-on', NULL, '1236c195-e1f3-40fa-9ad2-80c89ae2b85e', 1799167477280365, 600000000, NULL, '2027-01-05 16:44:37.280367+00', NULL, '2027-01-05 16:44:37.284705+00', 'writer', 7477, 'passed-on');
INSERT INTO public.lockattr_lock VALUES ('waitlist:33f6acbebbfe122c3f9a69a07dc3ab8c', NULL, NULL, 0, 0, NULL, '1970-01-01 00:00:00+00', NULL, '2027-01-05 16:44:37.279602+00', '', 0, '');
INSERT INTO public.lockattr_lock VALUES ('waitlist:33f6acbebbfe122c3f9a69a07dc3ab8c:844f2d', NULL, 'fc294050-8869-417f-a4f2-fbbc0dc1460f', 1, 600000000, NULL, '1970-01-01 00:00:00+00', '2027-01-05 16:44:40.273521+00', '1970-01-01 00:00:00+00', 'a5844f2d85a807705b3b6324aff4599100001912c8887829writer', 7477, 'passed-on');
INSERT INTO public.lockattr_lock VALUES ('waitlist:54f93ded12d9e3de6f171318d47d01d4:28923d', NULL, 'e8a4f5a5-cd57-4c05-ab77-d2f7036a3d57', 1, 600000000, NULL, '1970-01-01 00:00:00+00', '2027-01-05 16:44:39.910602+00', '1970-01-01 00:00:00+00', 'a528923dce3d715256835d48fc0eb27600001912b2e57f14writer', 7477, 'awaited');
INSERT INTO public.lockattr_lock VALUES ('waitlist:33f6acbebbfe122c3f9a69a07dc3ab8c:28923d', NULL, '1236c195-e1f3-40fa-9ad2-80c89ae2b85e', 1, 600000000, NULL, '1970-01-01 00:00:00+00', '2027-01-05 16:44:40.279642+00', '1970-01-01 00:00:00+00', 'a528923d7b11f8a456835d48fc0eb27600001912c8ece7e4writer', 7477, 'passed-on');
INSERT INTO public.lockattr_lock VALUES ('waitlist:54f93ded12d9e3de6f171318d47d01d4:bb11cb', NULL, '5bf9dd09-cc00-4be7-b0d8-c3291d2d6829', 1, 600000000, NULL, '1970-01-01 00:00:00+00', '2027-01-05 16:44:39.892386+00', '1970-01-01 00:00:00+00', 'a5bb11cbd12d23ce44e7f595c970895300001912b1d18354writer', 7477, 'awaited');
INSERT INTO public.lockattr_lock VALUES ('waitlist:33f6acbebbfe122c3f9a69a07dc3ab8c:bb11cb', NULL, '63922239-a1eb-4e65-a9ec-693a261e369c', 1, 600000000, NULL, '1970-01-01 00:00:00+00', '2027-01-05 16:44:40.260861+00', '1970-01-01 00:00:00+00', 'a5bb11cb87f578f944e7f595c970895300001912c7ad3886writer', 7477, 'passed-on');
INSERT INTO public.lockattr_lock VALUES ('waitlist:54f93ded12d9e3de6f171318d47d01d4:844f2d', NULL, '036d15bf-6fde-4f81-92e4-adc5e3a99e67', 1, 600000000, NULL, '1970-01-01 00:00:00+00', '2027-01-05 16:44:40.038066+00', '1970-01-01 00:00:00+00', 'a5844f2d8c77d1e65b3b6324aff4599100001912ba825887writer', 7477, 'awaited');
ALTER TABLE ONLY public.lockattr_lock
    ADD CONSTRAINT lockattr_lock_pkey PRIMARY KEY (lock_key);
