# shellcheck shell=bash
# An NFS server, the lockerd server s1, and the agents w1 and w2, which mount the export at /nfs4.2 and /nfs3.
# Hosts are namespaces, and each mount has a cache of its own. /export shows the server's bytes. All hosts see /common.
versions=(4.2 3)
filer=198.51.100.100
declare -A number=([s1]=1 [w1]=2 [w2]=3) first

# wrong fails the test, and abort also ends the step.
wrong() {
	echo "WRONG: $*"
	: >/common/failed
}
abort() {
	wrong "$@"
	exit 1
}

# Starting a process is what takes real time in the guest.
sleep() { read -rt "$1" <>/common/idle || true; }

# within SECONDS COMMAND... repeats the command until it succeeds.
within() {
	local end=$((SECONDS + $1))
	until "${@:2}"; do
		[ $SECONDS -lt $end ] || return 1
		sleep 0.2
	done
}

# on HOST COMMAND... runs as root. as HOST DIRECTORY COMMAND... runs as an ordinary user.
on() { nsenter -t "${first[$1]}" -m -n -u -p env -C /common --default-signal HOME=/root USER=root "${@:2}"; }
as() { nsenter -t "${first[$1]}" -m -n -u -p -S 4100 -G 4100 env -C "$2" --default-signal HOME=/common/home USER=ann "${@:3}"; }

# job NAME HOST DIRECTORY COMMAND... runs in the background. It writes NAME.out, and at its end NAME.status.
job() {
	{
		as "${@:2}"
		echo $? >"/common/$1.status"
	} >>"/common/$1.out" 2>&1 &
}
ended() { [ -s "/common/$1.status" ]; }
succeeds() {
	within 300 ended "$1" || abort "the job $1 does not end: $(<"/common/$1.out")"
	[ "$(<"/common/$1.status")" = 0 ] || wrong "the job $1 has ended with $(<"/common/$1.status"): $(<"/common/$1.out")"
}

folder() { install -d -o ann -g ann "${@/#//export/}"; }

cut_nfs() { ip link set "$1-nfs" nomaster; }
isolate() {
	ip link set "$1" nomaster
	cut_nfs "$1"
}
rejoin() {
	ip link set "$1-nfs" master storage
	ip link set "$1" master switch
}

start_filer() { rpc.nfsd --grace-time 10 8; }

make_filer() {
	hostname filer
	ip link set lo up
	ip link add storage address 02:00:00:00:00:01 up type bridge
	ip addr add $filer/24 dev storage
	truncate -s 700M /disk
	mke2fs -q -t ext4 -b 4096 -I 256 -O extent /disk
	mount -o loop /disk /export
	chown ann:ann /export
	/test/export-to 198.51.100.0/24 && start_filer && sleep 12
}

# start_node HOST OPTION...
start_node() {
	on "$1" setpriv --reuid lockerd --regid lockerd --clear-groups sh -c '"$@" & echo $! >/run/lockerd/pid' - \
		lockerd --config /etc/lockerd.toml --data-dir "/common/$1/data" --admin /run/lockerd/admin.sock "${@:2}" >>"$1/log" 2>&1
}

# boot HOST ROLE. The second proc is uncovered, which a continued job needs for its namespaces.
boot() {
	mkdir "$1"
	cp -a /etc "$1"
	cat /proc/sys/kernel/random/uuid >"$1/boot"
	tr -d - <"$1/boot" >"$1/etc/machine-id"
	unshare -mnupf --mount-proc bash -ec "hostname $1
		mount --bind $1/boot /proc/sys/kernel/random/boot_id; mount --bind $1/etc /etc
		mount -t tmpfs tmp /tmp; mount -t tmpfs -o mode=755 run /run; mount --mkdir -t proc proc /run/proc; mount -t sysfs sys /sys
		: >$1/up; sleep 1d & wait" 2>>"$1/log" &
	disown
	within 10 test -e "$1/up" || abort "cannot make the host $1: $(<"$1/log")"
	first[$1]=$(pgrep -P $!)
	ip link add "$1" up master switch type veth peer eth0 netns "${first[$1]}"
	on "$1" sh -ec "ip link set lo up; ip addr add 192.0.2.${number[$1]}/24 dev eth0; ip link set eth0 up
		install -d -o lockerd -m 700 $1/data; install -d -o lockerd /run/lockerd
		LOCKERD_DATA_DIR=/common/$1/data sh site/$2/install" >>"$1/log" 2>&1 || abort "cannot install $1: $(<"$1/log")"
	start_node "$1"
}

attach() {
	ip link add "$1-nfs" up master storage type veth peer eth1 netns "${first[$1]}"
	ip link set "$1-nfs" arp off # otherwise a port without a bridge still delivers packets to the filer
	on "$1" sh -ec "ip addr add 198.51.100.${number[$1]}/24 dev eth1; ip link set eth1 up
		mount -t tmpfs state /var/lib/nfs; mkdir /run/rpcbind /var/lib/nfs/sm /var/lib/nfs/sm.bak
		rpcbind; rpc.statd --no-notify
		mount.nfs $filer:/ /nfs4.2 -o vers=4.2; mount.nfs $filer:/export /nfs3 -o vers=3
		stat -c %d /nfs4.2 /nfs3 >>devices" || abort "$1 cannot mount the export"
}

is_connected() { [ "$(on s1 lockctl hosts 2>/dev/null | grep -c ' connected')" = 3 ]; }

make_farm() {
	echo "Linux $(uname -r)"
	mkfifo -m 666 idle
	install -d -o ann -g ann home
	printf '%s\n' '127.0.0.1 localhost' '192.0.2.1 s1' '192.0.2.2 w1' '192.0.2.3 w2' >/etc/hosts
	make_filer >filer.log 2>&1 || abort "the NFS server does not start: $(<filer.log)"
	ip link add switch up type bridge
	lockctl init --dir site s1 >/dev/null || abort "lockctl init has failed"
	sed -i 's/^failover = .*/failover = "60s"/' site/*/client.toml
	boot s1 server
	boot w1 agent
	boot w2 agent
	printf '%s\n' '127.0.0.1 localhost' '198.51.100.2 w1' '198.51.100.3 w2' >/etc/hosts # as the filer knows them
	attach w1
	attach w2
	[ -z "$(sort devices | uniq -d)" ] || abort "two mounts share one cache"
	within 60 is_connected || abort "the cluster has not formed: $(tail -1 s1/log)"
}
