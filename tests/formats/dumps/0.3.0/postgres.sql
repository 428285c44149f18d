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
INSERT INTO public.lockattr_lock VALUES ('free', NULL, '93a11cf9-0e28-49da-8357-8c5c12006689', 1799586400770526, 600000000, NULL, '2027-01-10 13:06:40.770563+00', NULL, '2027-01-10 13:06:40.773415+00', 'writer', 14308, 'free');
INSERT INTO public.lockattr_lock VALUES ('kept', NULL, 'dcbd3cfe-a2df-4ddc-a5b7-bde19d00d7d4', 1799586400778026, 599996713, '2126-12-17 13:16:40.778035+00', '2027-01-10 13:06:40.778035+00', NULL, '2126-12-17 13:16:40.778035+00', 'writer', 14308, 'kept');
INSERT INTO public.lockattr_lock VALUES ('window', NULL, '4bf77383-fd32-454b-834e-dd7da4d51a19', 1799586400786245, 600000000, NULL, '2027-01-10 13:06:40.786245+00', '2127-11-24 00:00:00+00', '2027-01-10 13:06:40.793943+00', 'writer', 14308, 'window');
INSERT INTO public.lockattr_lock VALUES ('held', '9411a48b-64dd-4066-b4da-49fce3ad8626', NULL, 1799586400796492, 600000000, '2126-12-17 13:16:40.796499+00', '2027-01-10 13:06:40.796499+00', NULL, '2126-12-17 13:16:40.796499+00', 'writer', 14308, 'held');
INSERT INTO public.lockattr_lock VALUES ('Escaped/ é%=*.:''', '3a238e7c-a46e-413f-83b9-ce952d4626aa', NULL, 1799586400802245, 600000000, '2126-12-17 13:16:40.802252+00', '2027-01-10 13:06:40.802252+00', NULL, '2126-12-17 13:16:40.802252+00', 'writer', 14308, 'Escaped/ é%=*.:''');
INSERT INTO public.lockattr_lock VALUES ('longlonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglong~nfilo5rywkxv65kco3yqcl5wkfj7nns23jdhvctfqn72exbc5gca', '51d5825a-c1dd-43ea-83b6-a1ad576c48ce', NULL, 1799586400809608, 600000000, '2126-12-17 13:16:40.809615+00', '2027-01-10 13:06:40.809615+00', NULL, '2126-12-17 13:16:40.809615+00', 'writer', 14308, 'longlonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglonglon');
INSERT INTO public.lockattr_lock VALUES ('readers', '1b2e325f-47e7-b9c0-476a-17610ad5e0ba', NULL, 1799586400826971, 600000000, '2126-12-17 13:16:40.826971+00', '2027-01-10 13:06:40.826971+00', NULL, '2126-12-17 13:16:40.826971+00', 'writer', 14308, 'lockattr group 1b2e325f47e7b9c0476a17610ad5e0ba 0 0
e4d1cda0b818463fb895e89ef52a1f45 1799586400816034 4953187000816034000 600000000000 1799586400816034000 14308 writer	readers
0ae0ec7f2b6142fba8d7927d9020dcb4 1799586400826971 4953187000826971000 600000000000 1799586400826971000 14308 writer	readers');
INSERT INTO public.lockattr_lock VALUES ('permits', 'f4d0041b-5e77-bdab-7a3e-e653ee292eae', NULL, 1799586400833159, 600000000, '2126-12-17 13:16:40.833159+00', '2027-01-10 13:06:40.833159+00', NULL, '2126-12-17 13:16:40.833159+00', 'writer', 14308, 'lockattr group f4d0041b5e77bdab7a3ee653ee292eae 2 0
0b2ffbe4a188425485c119ac11d6d151 1799586400821591 4953187000821591000 600000000000 1799586400821591000 14308 writer	permits
58a759547fd841a39dd20705b5c0b9aa 1799586400833159 4953187000833159000 600000000000 1799586400833159000 14308 writer	permits');
INSERT INTO public.lockattr_lock VALUES ('ticket', 'ca5f1c9d-f2d2-45be-aa60-b40d12bc97a6', NULL, 1799586400836515, 600000000, '2126-12-17 13:16:40.838652+00', '2027-01-10 13:06:40.836523+00', NULL, '2126-12-17 13:16:40.838652+00', 'writer', 14308, 'ticket');
INSERT INTO public.lockattr_lock VALUES ('reader-ticket', '25817efd-0025-b290-7b76-a4f30cfab7bd', NULL, 1799586400843616, 600000000, '2126-12-17 13:16:40.84663+00', '2027-01-10 13:06:40.843616+00', NULL, '2126-12-17 13:16:40.84663+00', 'writer', 14308, 'lockattr group 25817efd0025b2907b76a4f30cfab7bd 0 0
da7e8102ffda4d6f84895b0cf3054842 1799586400843616 4953187000846630000 600000000000 1799586400843616000 14308 writer	reader-ticket');
INSERT INTO public.lockattr_lock VALUES ('counted', '40b523d5-71dc-bd5d-75da-5436c6086c35', NULL, 1799586402725179, 599988675, '2126-12-17 13:16:42.725179+00', '2027-01-10 13:06:42.725179+00', NULL, '2126-12-17 13:16:42.725179+00', 'writer', 14308, 'lockattr group 40b523d571dcbd5d75da5436c6086c35 0 2 5e84bb17689042a1802af82a9f4d688f 6c86f15bcb7b4b5d9354f5334eb18cb5 e50f5974cb49486e901c04f55b9129cb 4d10751e33324bcab4abeabda4e6e46e 2e7d8296999e49d29ad7025647b51104 0dab075d726f47fbac273ec82535dbba 00d603d3c4fc47c69e23a136ece364b8 b075997f016642d3a5ec967f57092baa 5e2b5ddad35b4ec6bb66acc4297fb973 2345a65625dc445a8ac45fee88e083c0 687eecbcbd1c41ce856efc4d5e0af3be 1b8f1fc0d8df4f5fa2f486f884cca992 4f07f1c3fe59465cb1a62a661ef670e7 f8bb6246f01046e9b76d8b5533219f99 319e8f9c51414119ab0ddfca5f534a7e eb10664c05be4dc387b67f6562725ad8
- 1799586402694224 4953187002694224000 599979100000 1799586402694224000 98 	[lockattr: bucket of 100]
- 1799586402725179 4953187002725179000 599988675000 1799586402725179000 14308 writer	counted');
INSERT INTO public.lockattr_lock VALUES ('permit-ticket', '5ee2897e-82aa-b5d2-5393-2642c5b995ad', NULL, 1799586400861048, 600000000, '2126-12-17 13:16:40.864184+00', '2027-01-10 13:06:40.861048+00', NULL, '2126-12-17 13:16:40.864184+00', 'writer', 14308, 'lockattr group 5ee2897e82aab5d253932642c5b995ad 2 0
a11d76817d554a2dac6cd9bd3a466a52 1799586400861048 4953187000864184000 600000000000 1799586400861048000 14308 writer	permit-ticket');
INSERT INTO public.lockattr_lock VALUES ('rerun-succeeded', NULL, '03c577e3-0fdb-895f-87b8-891225c4a2bb', 1799586400869646, 600000000, NULL, '2027-01-10 13:06:40.869646+00', '2127-11-24 00:00:00+00', '2027-01-10 13:06:40.873501+00', 'writer', 14308, 'rerun-succeeded');
INSERT INTO public.lockattr_lock VALUES ('rerun-failed', NULL, 'ea7ab180-5a1a-8304-aa37-e76c5a2374eb', 1799586400875886, 600000000, NULL, '2026-12-17 23:59:59.999+00', '2127-11-24 00:00:00+00', '2027-01-10 13:06:40.879253+00', 'writer', 14308, 'rerun-failed');
INSERT INTO public.lockattr_lock VALUES ('one-off:1', NULL, '2ca88302-f6bc-4d76-8907-88c2d7d81b58', 1799586400883205, 0, NULL, '2027-01-10 13:06:40.883213+00', NULL, '2027-01-10 13:06:40.885422+00', 'writer', 14308, 'one-off:{id}');
INSERT INTO public.lockattr_lock VALUES ('paused', NULL, 'd26e01c5-922f-4a5f-b28a-dbd64e4e34c6', 1799586400889465, 90600000000, '2126-12-17 13:16:40.8946+00', '2027-01-10 13:06:40.889465+00', '2127-11-24 00:00:00+00', '2126-12-17 13:16:40.8946+00', 'writer', 14308, 'paused');
INSERT INTO public.lockattr_lock VALUES ('job-succeeded', NULL, '0c1daf20-e316-993b-9c98-2ab5eae0f95e', 1799586400898433, 600000000, NULL, '2027-01-10 13:06:40.898369+00', '2127-11-24 00:00:00+00', '2027-01-10 13:06:40.902+00', 'writer', 14308, 'job-succeeded');
INSERT INTO public.lockattr_lock VALUES ('job-failed', NULL, '194f5256-cab7-9799-9198-38206ccd4508', 1799586400905976, 600000000, NULL, '2027-01-10 13:06:40.905848+00', '2127-11-24 00:00:00+00', '2027-01-10 13:06:40.909631+00', 'writer', 14308, 'job-failed');
INSERT INTO public.lockattr_lock VALUES ('after-success', NULL, '996d4ccc-bced-9067-a913-5bbe30bc4d63', 1799586402745823, 600000000, NULL, '2027-01-10 13:06:42.745695+00', '2127-11-24 00:00:00+00', '2027-01-10 13:06:42.753582+00', 'writer', 14308, 'after-success [lockattr: last success 1799375400]');
INSERT INTO public.lockattr_lock VALUES ('after-failure', NULL, '84d0ad8b-a9b0-9a25-b48d-dbe217b9e1fb', 1799586402757946, 600000000, NULL, '2027-01-10 13:06:42.757818+00', '2127-11-24 00:00:00+00', '2027-01-10 13:06:42.769013+00', 'writer', 14308, 'after-failure [lockattr: last success 1799375400, failed since]');
INSERT INTO public.lockattr_lock VALUES ('never-succeeded', NULL, 'c86ab1e2-71ce-9df8-8fa4-c05ae750fbb6', 1799586402773734, 600000000, NULL, '2027-01-10 13:06:42.773606+00', '2127-11-24 00:00:00+00', '2027-01-10 13:06:42.778311+00', 'writer', 14308, 'never-succeeded [lockattr: last success none, failed since]');
INSERT INTO public.lockattr_lock VALUES ('cancelled', '903876bb-fc53-9f07-8d16-cd37d3ca2957', NULL, 1799586402788623, 600000000, '2027-01-10 13:06:42.797616+00', '2027-01-10 13:06:42.788623+00', '2127-11-24 00:00:00+00', '2027-01-10 13:06:42.797615+00', 'writer', 14308, 'cancelled [lockattr: last success 1799375400] [lockattr: cancelled]');
ALTER TABLE ONLY public.lockattr_lock
    ADD CONSTRAINT lockattr_lock_pkey PRIMARY KEY (lock_key);
