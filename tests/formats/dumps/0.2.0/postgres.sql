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
INSERT INTO public.lockattr_lock VALUES ('server:SYSTEM_ID', NULL, NULL, 0, 10000000, NULL, '1970-01-01 00:00:00+00', NULL, '2126-12-16 18:09:06.178077+00', '1799431746', 1, '');
INSERT INTO public.lockattr_lock VALUES ('free', NULL, '7c2cd2d4-142e-4da4-8557-f5c8cfe1fd95', 1799431746181525, 600000000, NULL, '2027-01-08 18:09:06.181528+00', NULL, '2027-01-08 18:09:06.18264+00', 'writer', 21191, 'free');
INSERT INTO public.lockattr_lock VALUES ('kept', NULL, 'b945965f-e805-4db4-ad57-ff7b2c93a369', 1799431746183908, 599998816, '2126-12-15 18:19:06.183913+00', '2027-01-08 18:09:06.183913+00', NULL, '2126-12-15 18:19:06.183913+00', 'writer', 21191, 'kept');
INSERT INTO public.lockattr_lock VALUES ('window', NULL, '8327210e-447c-491f-9157-fdef6500ff27', 1799431746186137, 600000000, NULL, '2027-01-08 18:09:06.186137+00', '2127-11-24 00:00:00+00', '2027-01-08 18:09:06.18745+00', 'writer', 21191, 'window');
INSERT INTO public.lockattr_lock VALUES ('held', 'e2b4fcf6-5b43-4c37-8b57-f3aad1f31cab', NULL, 1799431746188311, 600000000, '2126-12-15 18:19:06.188314+00', '2027-01-08 18:09:06.188314+00', NULL, '2126-12-15 18:19:06.188314+00', 'writer', 21191, 'held');
INSERT INTO public.lockattr_lock VALUES ('Escaped/ é%=*.:''', '533c905a-645d-455e-b157-fa6e97b04aa4', NULL, 1799431746189301, 600000000, '2126-12-15 18:19:06.189303+00', '2027-01-08 18:09:06.189303+00', NULL, '2126-12-15 18:19:06.189303+00', 'writer', 21191, 'Escaped/ é%=*.:''');
INSERT INTO public.lockattr_lock VALUES ('longlonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglong~nfilo5rywkxv65kco3yqcl5wkfj7nns23jdhvctfqn72exbc5gca', '7eaafa97-3f3d-4c08-9f57-f46845087305', NULL, 1799431746190301, 600000000, '2126-12-15 18:19:06.190303+00', '2027-01-08 18:09:06.190303+00', NULL, '2126-12-15 18:19:06.190303+00', 'writer', 21191, 'longlonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglon');
INSERT INTO public.lockattr_lock VALUES ('readers', '9d426f0f-ec1c-b621-6ba8-03ddb673829d', NULL, 1799431746195952, 600000000, '2126-12-15 18:19:06.195952+00', '2027-01-08 18:09:06.195952+00', NULL, '2126-12-15 18:19:06.195952+00', 'writer', 21191, 'lockattr group 9d426f0fec1cb6216ba803ddb673829d 0 0
62bd90f013e349de9457fc22498c7d62 1799431746191530 4953032346191530000 600000000000 1799431746191530000 21191 writer	readers
56788849b73c4ca1a657fa54c34a5e39 1799431746195952 4953032346195952000 600000000000 1799431746195952000 21191 writer	readers');
INSERT INTO public.lockattr_lock VALUES ('permits', 'bfda75e0-3861-bd85-69a8-0704778bfa8c', NULL, 1799431746199487, 600000000, '2126-12-15 18:19:06.199487+00', '2027-01-08 18:09:06.199487+00', NULL, '2126-12-15 18:19:06.199487+00', 'writer', 21191, 'lockattr group bfda75e03861bd8569a80704778bfa8c 2 0
40258a1fc79e427a9657f8fb88740573 1799431746194023 4953032346194023000 600000000000 1799431746194023000 21191 writer	permits
eedb774bd44247b7a757fc72bdd0521e 1799431746199487 4953032346199487000 600000000000 1799431746199487000 21191 writer	permits');
INSERT INTO public.lockattr_lock VALUES ('marked', NULL, '527f0dcd-fc52-426d-a757-f8da409507f6', 1799431746202386, 600000000, NULL, '2027-01-08 18:09:06.202391+00', NULL, '2027-01-08 18:09:06.203376+00', 'writer', 21191, 'marked');
ALTER TABLE ONLY public.lockattr_lock
    ADD CONSTRAINT lockattr_lock_pkey PRIMARY KEY (lock_key);
