# Runs a one-node Ceph in memory, in the current directory, with Debian's ceph-mon, ceph-osd and radosgw.
# Arguments: the gateway's address, the monitor's port, and the user's access key and secret.
set -eu
cluster=$(cat /proc/sys/kernel/random/uuid)
monitor="[v2:127.0.0.1:$2]"
export CEPH_CONF=$PWD/ceph.conf
mkdir mon osd rgw
cat >"$CEPH_CONF" <<CONF
[global]
fsid = $cluster
mon_host = $monitor
auth_cluster_required = none
auth_service_required = none
auth_client_required = none
ms_bind_msgr1 = false
ms_mon_client_mode = crc
run_dir = $PWD
crash_dir = $PWD
admin_socket =
log_file = $PWD/\$name.log
mon_cluster_log_file = $PWD/cluster.log
mon_data = $PWD/mon
mon_data_avail_crit = 0
osd_data = $PWD/osd
osd_objectstore = memstore
osd_crush_chooseleaf_type = 0
osd_pool_default_size = 1
osd_pool_default_pg_num = 1
osd_pool_default_pgp_num = 1
rgw_data = $PWD/rgw
rgw_frontends = beast endpoint=$1
rgw_thread_pool_size = 32
[osd]
public_addr = 127.0.0.1
cluster_addr = 127.0.0.1
CONF
monmaptool --create --fsid "$cluster" --addv a "$monitor" monmap
ceph-mon --id a --mkfs --monmap monmap
ceph-mon --id a -f &
ceph osd create "$cluster"
ceph-osd --id 0 --mkfs --osd-uuid "$cluster"
ceph-osd --id 0 -f &
radosgw-admin user create --uid tests --display-name tests --access-key "$3" --secret "$4"
radosgw -f &
wait
