# The steps of make vmtest that act from outside the guest. They run in namespaces of their own, on
# the host "desk", which has no node. A bridge joins it to the guest and to three servers.
. scripts/vmtest/common.sh
export LOCKERD_CLIENT_CONFIG=$work/lockerd-cluster/client/client.toml

ssh=(ssh -F none -i "$image/key" -o BatchMode=yes -o ConnectTimeout=120 -o LogLevel=error
	-o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null)

# guest COMMAND... runs a shell command in the guest. The calls share a login, since logins are slow.
guest() { timeout 1800 "${ssh[@]}" -o ControlPath=/run/login -o ControlMaster=auto -o ControlPersist=yes guest "$@"; }

# inside COMMAND... is like guest, with the functions of guest.sh.
inside() { tar c scripts/vmtest docs/guides | guest "tar xm; patience=${patience:-}; . scripts/vmtest/guest.sh; $*"; }

step() {
	local began=$SECONDS
	echo "== $1"
	if declare -F "step_$1" >/dev/null; then "step_$1"; else inside "step_$1"; fi
	echo "== $1: passed in $((SECONDS - began)) s"
}

show_logs() {
	tail -n 20 "$work"/*.log
	[ ! -e "$work/pid" ] || guest journalctl -n 80
}

# power_on boots the guest. After a reboot it stays off, so that a step can look at the cluster first.
power_on() {
	local fast='cryptomgr.notests mitigations=off norandmaps no_timer_check tsc=reliable audit=0 init_on_alloc=0'
	rm -f /run/login
	qemu-system-x86_64 -accel "${VM_ACCEL:-tcg}" -m 1536 -nodefaults -display none -no-reboot -daemonize -pidfile "$work/pid" \
		-kernel "$image/kernel" -initrd "$image/initrd" -serial "file:$work/console.log" \
		-append "root=/dev/vda rw console=ttyS0 net.ifnames=0 quiet $fast" \
		-drive "file=$work/disk,format=raw,if=virtio,cache=unsafe" -device virtio-rng-pci \
		-drive "file=$work/media.disk,format=raw,if=virtio,cache=unsafe" \
		-netdev tap,id=n,ifname=tap0,script=no,downscript=no -device virtio-net-pci,netdev=n,romfile=
	await guest true
	prints running guest systemctl is-system-running --wait
}

power_off() {
	kill "$(<"$work/pid")"
	await test ! -e "$work/pid"
}

# Go programs are static, and only the project's owner can give a maintainer's address.
step_lintian() {
	lintian --allow-root --fail-on error \
		--suppress-tags statically-linked-binary,bogus-mail-host,bogus-mail-host-in-debian-changelog,root-in-contact \
		"$work"/new/*.deb
}

step_start() {
	hostname desk
	mount -t tmpfs run /run
	printf '%s\n' '127.0.0.1 localhost' 192.0.2.{'1 desk','2 guest','11 lock1','12 lock2','13 lock3'} >"$work/hosts"
	mount --bind "$work/hosts" /etc/hosts
	ip -batch - <<-END
		link set lo up
		link add br0 address 02:00:00:00:00:01 up type bridge
		address add 192.0.2.1/24 dev br0
		tuntap add tap0 mode tap
		link set tap0 master br0 up
	END
	cp --sparse=always "$image/disk" "$work/disk"
	# Large files go in on a second disk, because ssh is slow on an emulated processor.
	mkdir "$work/media"
	cp -rH "$work"/{old,new,hosts} "${criu%/bin/criu}" "$work/media/"
	sed -i "s,${criu%/bin/criu},/media/criu,g" "$work/media/criu/bin/criu"
	mkfs.ext4 -q "$work/media/volume" 8M
	mkfs.ext4 -q -d "$work/media" "$work/media.disk" 1G
	power_on
	inside prepare
}

# The guest runs lockctl init, and becomes an agent. The servers get only other paths.
step_init() {
	guest 'lockctl init lock1 lock2 lock3 >&2 && tar c lockerd-cluster' | tar xm -C "$work"
	local n files=$work/lockerd-cluster/server
	for n in 1 2 3; do
		ip netns add lock$n
		ip link add lock$n master br0 up type veth peer name eth0 netns lock$n
		printf '%s\n' 'link set lo up' 'link set eth0 up' "address add 192.0.2.1$n/24 dev eth0" | ip -n lock$n -batch -
		ip netns exec lock$n unshare --uts --pid --fork --mount-proc sh -c 'hostname $0 && exec "$@"' lock$n \
			lockerd --config "$files/lockerd.toml" --key-file "$files/server.key" \
			--data-dir "$work/lock$n" --admin "$work/lock$n.sock" --socket off >"$work/lock$n.log" 2>&1 &
	done
	await lockctl status
	inside join_as_agent
	await shows guest lockctl members
	free desk
}

step_ssh() {
	local words login
	read -ra words <<<"$(recipe 'ssh db1')"
	inside fresh vacuum
	"${ssh[@]}" guest "${words[@]:2}" &
	login=$!
	inside await runs vacuum 1
	kill $login
	wait $login || true
	inside 'lives vacuum; busy vacuum; finish vacuum; fresh vacuum'

	"${ssh[@]}" -tt guest "${words[@]:2}" &
	login=$!
	inside await runs vacuum 1
	kill $login
	await free vacuum
	inside not lives vacuum
}

# All locks are free while the host is still down.
step_reboot() {
	inside hold_in_every_way
	guest systemctl reboot &
	await test ! -e "$work/pid"
	prints 'Nothing is held.' lockctl locks
	power_on
	inside check_reboot
}

# The service moves to the desk. A hold without failover stays until the host has booted.
step_power() {
	inside hold_until_power_loss
	lockersh --lock scheduler "touch $work/moved; until [ -e $work/back ]; do sleep 1; done" &
	local standby=$!
	await queued scheduler
	[ ! -e "$work/moved" ]
	power_off
	await test -e "$work/moved"
	busy pinned
	power_on
	await free pinned
	await queued scheduler
	inside runs scheduler 1
	touch "$work/back"
	wait $standby
	inside 'await runs scheduler 2; systemctl disable --now scheduler'
}

# The shutdown saves an ordinary user's job, and the next boot continues it.
step_continue() {
	inside start_ticking
	guest systemctl reboot &
	await test ! -e "$work/pid"
	power_on
	inside check_ticking
}
