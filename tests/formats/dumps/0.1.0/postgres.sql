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
INSERT INTO public.lockattr_lock VALUES ('free', NULL, '5703bf60-3328-4d41-8965-ded2b366a2e8', 1799167440782254, 600000000, NULL, '2027-01-05 16:44:00.782514+00', NULL, '2027-01-05 16:44:00.79246+00', 'writer', 6617, 'free');
INSERT INTO public.lockattr_lock VALUES ('kept', NULL, 'aa50d827-275b-4817-9064-513e483c5669', 1799167440794666, 599998682, '2126-12-12 16:54:00.794706+00', '2027-01-05 16:44:00.794706+00', NULL, '2126-12-12 16:54:00.794706+00', 'writer', 6617, 'kept');
INSERT INTO public.lockattr_lock VALUES ('window', NULL, '0218e9a7-b753-4396-b185-2bd46cbf0546', 1799167440797448, 600000000, NULL, '2027-01-05 16:44:00.797453+00', '2127-11-24 00:00:00+00', '2027-01-05 16:44:00.798275+00', 'writer', 6617, 'window');
INSERT INTO public.lockattr_lock VALUES ('held', 'b68cdf18-8086-4deb-b27d-bbb347b3c60e', NULL, 1799167440799161, 600000000, '2126-12-12 16:54:00.799163+00', '2027-01-05 16:44:00.799164+00', NULL, '2126-12-12 16:54:00.799164+00', 'writer', 6617, 'held');
INSERT INTO public.lockattr_lock VALUES ('Escaped/ é%=*.:''', 'e1d0f0dd-8ac4-4271-abbf-770a04ce603c', NULL, 1799167440800070, 600000000, '2126-12-12 16:54:00.800072+00', '2027-01-05 16:44:00.800073+00', NULL, '2126-12-12 16:54:00.800073+00', 'writer', 6617, 'Escaped/ é%=*.:''');
INSERT INTO public.lockattr_lock VALUES ('longlonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglong~nfilo5rywkxv65kco3yqcl5wkfj7nns23jdhvctfqn72exbc5gca', 'd8a62f38-9e8b-48d4-948e-e94e3bc42ac1', NULL, 1799167440801203, 600000000, '2126-12-12 16:54:00.801205+00', '2027-01-05 16:44:00.801205+00', NULL, '2126-12-12 16:54:00.801206+00', 'writer', 6617, 'longlonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglong');
INSERT INTO public.lockattr_lock VALUES ('readers', '391df03b-78fd-b7d4-410c-d0a72f3025e8', NULL, 1799167440803300, 600000000, '2126-12-12 16:54:00.8033+00', '2027-01-05 16:44:00.8033+00', NULL, '2126-12-12 16:54:00.8033+00', 'writer', 6617, 'lockattr group 391df03b78fdb7d4410cd0a72f3025e8 0 0
c6e20fc48702482bbef32f58d0cfda17 1799167440801747 4952768040801747000 600000000000 1799167440801747000 6617 writer	readers
a4104cb028a241b89697f6c531cbfd99 1799167440803300 4952768040803300000 600000000000 1799167440803300000 6617 writer	readers');
INSERT INTO public.lockattr_lock VALUES ('permits', '641ef4b6-4337-b40e-58f4-4efccafb063c', NULL, 1799167440804430, 600000000, '2126-12-12 16:54:00.80443+00', '2027-01-05 16:44:00.80443+00', NULL, '2126-12-12 16:54:00.80443+00', 'writer', 6617, 'lockattr group 641ef4b64337b40e58f44efccafb063c 2 0
9be10b49bcc84bf1a70bb1033504f9c3 1799167440802576 4952768040802576000 600000000000 1799167440802576000 6617 writer	permits
d0d1d9cd2b06451da6aed13d6b07a263 1799167440804430 4952768040804430000 600000000000 1799167440804430000 6617 writer	permits');
ALTER TABLE ONLY public.lockattr_lock
    ADD CONSTRAINT lockattr_lock_pkey PRIMARY KEY (lock_key);
