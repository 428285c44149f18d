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
INSERT INTO public.lockattr_lock VALUES ('free', NULL, '5436e11a-f56c-4634-8357-f535f712eba4', 1799167757765796, 600000000, NULL, '2027-01-05 16:49:17.765976+00', NULL, '2027-01-05 16:49:17.767056+00', 'writer', 12744, 'free');
INSERT INTO public.lockattr_lock VALUES ('kept', NULL, 'd8c6c408-72d2-488d-b457-febdd8db7eb8', 1799167757767865, 599999036, '2126-12-12 16:59:17.767868+00', '2027-01-05 16:49:17.767868+00', NULL, '2126-12-12 16:59:17.767868+00', 'writer', 12744, 'kept');
INSERT INTO public.lockattr_lock VALUES ('window', NULL, 'e0a04cb1-7207-46f6-a757-f325578fa134', 1799167757769665, 600000000, NULL, '2027-01-05 16:49:17.769665+00', '2127-11-24 00:00:00+00', '2027-01-05 16:49:17.770743+00', 'writer', 12744, 'window');
INSERT INTO public.lockattr_lock VALUES ('held', '57c11da2-9100-4b01-a857-fb27cfb92fbe', NULL, 1799167757771462, 600000000, '2126-12-12 16:59:17.771465+00', '2027-01-05 16:49:17.771465+00', NULL, '2126-12-12 16:59:17.771465+00', 'writer', 12744, 'held');
INSERT INTO public.lockattr_lock VALUES ('Escaped/ é%=*.:''', '14a286c5-fa12-40cf-bf57-f07ba4cce4d1', NULL, 1799167757772409, 600000000, '2126-12-12 16:59:17.772411+00', '2027-01-05 16:49:17.772412+00', NULL, '2126-12-12 16:59:17.772412+00', 'writer', 12744, 'Escaped/ é%=*.:''');
INSERT INTO public.lockattr_lock VALUES ('longlonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglong~nfilo5rywkxv65kco3yqcl5wkfj7nns23jdhvctfqn72exbc5gca', '4b48d8d1-e91d-4cdc-8f57-f924d070fa31', NULL, 1799167757773328, 600000000, '2126-12-12 16:59:17.773331+00', '2027-01-05 16:49:17.773331+00', NULL, '2126-12-12 16:59:17.773331+00', 'writer', 12744, 'longlonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglon');
INSERT INTO public.lockattr_lock VALUES ('readers', 'c881ca3b-4b10-bdff-51a8-0ad7c225911e', NULL, 1799167757776576, 600000000, '2126-12-12 16:59:17.776576+00', '2027-01-05 16:49:17.776576+00', NULL, '2126-12-12 16:59:17.776576+00', 'writer', 12744, 'lockattr group c881ca3b4b10bdff51a80ad7c225911e 0 0
377e35c4b4ef4200ae57f5283dda6ee1 1799167757774099 4952768357774099000 600000000000 1799167757774099000 12744 writer	readers
8dd5e3354ccf45aba957fb8d1ca00cf4 1799167757776576 4952768357776576000 600000000000 1799167757776576000 12744 writer	readers');
INSERT INTO public.lockattr_lock VALUES ('permits', 'a69aeb35-da24-ba28-46a8-066fcf87768d', NULL, 1799167757778898, 600000000, '2126-12-12 16:59:17.778898+00', '2027-01-05 16:49:17.778898+00', NULL, '2126-12-12 16:59:17.778898+00', 'writer', 12744, 'lockattr group a69aeb35da24ba2846a8066fcf87768d 2 0
596514ca25db45d7b957f99030788972 1799167757775360 4952768357775360000 600000000000 1799167757775360000 12744 writer	permits
eb27be335c00445f9657f4241162270b 1799167757778898 4952768357778898000 600000000000 1799167757778898000 12744 writer	permits');
INSERT INTO public.lockattr_lock VALUES ('ticket', '1fcaf0b4-cc32-4700-a057-fb7e0d602aca', NULL, 1799167757780750, 600000000, '2126-12-12 16:59:17.781464+00', '2027-01-05 16:49:17.780752+00', NULL, '2126-12-12 16:59:17.781464+00', 'writer', 12744, 'ticket');
INSERT INTO public.lockattr_lock VALUES ('reader-ticket', '40169e0d-71db-b189-4da8-00914d36912d', NULL, 1799167757782303, 600000000, '2126-12-12 16:59:17.783493+00', '2027-01-05 16:49:17.782303+00', NULL, '2126-12-12 16:59:17.783493+00', 'writer', 12744, 'lockattr group 40169e0d71dbb1894da800914d36912d 0 0
bfe961f28e244e76b257ff6eb2c96ed2 1799167757782303 4952768357783493000 600000000000 1799167757782303000 12744 writer	reader-ticket');
INSERT INTO public.lockattr_lock VALUES ('permit-ticket', '2998a156-1454-ba83-49a8-01a891675a24', NULL, 1799167757785236, 600000000, '2126-12-12 16:59:17.786559+00', '2027-01-05 16:49:17.785236+00', NULL, '2126-12-12 16:59:17.786559+00', 'writer', 12744, 'lockattr group 2998a1561454ba8349a801a891675a24 2 0
d6675ea9ebab457cb657fe576e98a5db 1799167757785236 4952768357786559000 600000000000 1799167757785236000 12744 writer	permit-ticket');
INSERT INTO public.lockattr_lock VALUES ('rerun-succeeded', NULL, '3c61f3c4-ef8b-8bb2-a557-fa1b0734b150', 1799167757788323, 600000000, NULL, '2027-01-05 16:49:17.788323+00', '2127-11-24 00:00:00+00', '2027-01-05 16:49:17.789368+00', 'writer', 12744, 'rerun-succeeded');
INSERT INTO public.lockattr_lock VALUES ('rerun-failed', NULL, '4c0f4577-9d8b-8839-b357-f5c86828d27c', 1799167757790073, 600000000, NULL, '2026-12-17 23:59:59.999+00', '2127-11-24 00:00:00+00', '2027-01-05 16:49:17.79123+00', 'writer', 12744, 'rerun-failed');
INSERT INTO public.lockattr_lock VALUES ('one-off:1', NULL, '9597c534-dd11-4eaf-b057-fd970d32ff60', 1799167757792660, 0, NULL, '2027-01-05 16:49:17.792662+00', NULL, '2027-01-05 16:49:17.793345+00', 'writer', 12744, 'one-off:{id}');
ALTER TABLE ONLY public.lockattr_lock
    ADD CONSTRAINT lockattr_lock_pkey PRIMARY KEY (lock_key);
