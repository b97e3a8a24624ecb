# Functions for scripts/test-deb and scripts/test-rpm, which set the variable root and run in
# namespaces of their own.
set -E
fail() {
	echo "$0: $*" >&2
	tail -n 20 "$root"/*.log >&2
	exit 1
}
trap 'fail "line $LINENO of $BASH_SOURCE has failed: $BASH_COMMAND"' ERR
clean=(env -i PATH=/usr/sbin:/usr/bin LC_ALL=C)
inside() { "${clean[@]}" chroot "$root" "$@"; }
setting() { sed -n "s/^$2=//p" "$root/usr/lib/systemd/system/$1.service"; }
# await COMMAND...: repeats a command until it succeeds.
await() {
	local until=$((SECONDS + 300))
	until "$@" >"$root/await.log" 2>&1; do
		[ $SECONDS -lt $until ] || fail "this still fails: $*"
		sleep 0.1
	done
}

# make_root PROGRAM...: fills the root directory with only these programs of the host.
make_root() {
	mkdir -p "$root"/{dev,etc,proc,run/systemd/system,tmp,usr/{bin,sbin},var/{log,tmp}}
	chmod 755 "$root"
	ln -s usr/bin "$root/bin"
	for name; do
		path=$(command -v $name)
		cp "$path" "$root/usr/bin/"
		for library in $(ldd "$path" | grep -o '/[^ ]*'); do
			[ -e "$root$library" ] || install -D "$library" "$root$library"
		done
	done
	echo 'root:x:0:0::/:/bin/sh' >"$root/etc/passwd"
	echo 'root:x:0:' >"$root/etc/group"
	hostname alone
	printf '%s\n' '127.0.0.1 localhost' '127.0.1.1 alone' >"$root/etc/hosts" # as on Debian
	touch "$root/etc/login.defs" "$root/dev/null"
	mount --bind /dev/null "$root/dev/null"
	mount -t proc proc "$root/proc"
	ip link set lo up
}

# stub NAME...: makes programs that record their arguments in /NAME.log.
stub() {
	for name; do
		printf '#!/bin/sh\necho "$*" >>/%s.log\n' $name >"$root/usr/bin/$name"
		chmod 755 "$root/usr/bin/$name"
	done
}

check_manual() {
	diff -r docs "$root/usr/share/doc/lockerd/docs" || fail "the manual is not complete"
	cmp README.md "$root/usr/share/doc/lockerd/README.md"
	cmp UPGRADING.md "$root/usr/share/doc/lockerd/UPGRADING.md"
	for file in prometheus-alerts.yml grafana-dashboard.json; do
		cmp "deploy/$file" "$root/usr/share/lockerd/$file"
	done
}

# check_import SCHEME: the host's Python imports the client from the root's directory for modules. That
# directory comes from a scheme of sysconfig. The import leaves a compiled file, as on a real host.
check_import() {
	/usr/bin/python3 -I -S - "$1" "$root/usr" <<-'END' || fail "import lockerd has failed"
		import sys, sysconfig
		sys.path.append(sysconfig.get_path("purelib", sys.argv[1], {"base": sys.argv[2]}))
		from lockerd import Lock
	END
}

# The script install of lockctl init needs these programs.
install_needs=(cmp dirname grep head id install sed sort)

# start_node runs lockerd as its unit says.
start_node() {
	exec "${clean[@]}" RUNTIME_DIRECTORY="$runtime" chroot --userspec="$uid:$gid" "$root" $(setting lockerd ExecStart) 2>"$root/lockerd.log"
}

# try_services sets a single host up, starts the programs as their units say, and uses them. It sets
# state to lockerd's directory, and data to the files there.
try_services() {
	IFS=: read -r _ _ uid gid _ < <(inside getent passwd "$(setting lockerd User)")
	[ "$uid" -gt 0 ]
	state=/var/lib/$(setting lockerd StateDirectory) runtime=/run/$(setting lockerd RuntimeDirectory)
	install -d -o "$uid" -g "$gid" -m "$(setting lockerd StateDirectoryMode)" "$root$state"
	install -d -o "$uid" -g "$gid" "$root$runtime"
	[ ! -e "$root/etc/lockerd.toml" ] || fail "the packages must bring no configuration"
	local status=0
	(start_node) || status=$?
	[[ " $(setting lockerd RestartPreventExitStatus) " == *" $status "* ]] || fail "without a configuration, the service must fail for good"
	grep -q 'lockctl init' "$root/lockerd.log"

	inside sh -c 'lockctl init alone && sh lockerd-cluster/server/install' >"$root/init.log" 2>&1
	start_node &
	node=$!
	await inside lockctl status
	[ "$(inside lockersh --lock test 'echo $LOCKER_LOCK')" = test ]
	[ -S "$root$runtime/admin.sock" ]
	kill $node
	wait $node || true # on a busy machine, lockerd may not stop within its own time limit
	data=$(find "$root$state" -type f)
	[ -n "$data" ] || fail "lockerd has stored nothing in $state"

	"${clean[@]}" chroot --userspec=65534:65534 "$root" $(setting pidstatd ExecStart) 2>"$root/pidstatd.log" &
	await inside pidstat exists 127.0.0.1:1
	kill $!
	wait $!
}
