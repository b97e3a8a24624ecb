# Prepares the hosts of hosts.sh that are named in its arguments for the jobs of the user ann.
# CRIU is the path of CRIU. ann's home, /run/ann, is shared.
# UPTIMES may have a number for each host: how many seconds its clocks are ahead of the machine's.
# Each host gets its own /tmp, its own pids and clock, and a grant below /run/hosts.
set -e
umask 022
here=$(cd "${0%/*}" && pwd)
cp "$PROGRAMS/lockersh-checkpoint" "$PROGRAMS/pidwatch" "$PROGRAMS"/cr_* /run/bin
install -d -o 4711 /run/ann /run/ann/ckpt
install -m 755 "$here"/steps.py "$here"/Steps.java "$here/../../../docs/examples/steps.sh" /run/ann

# Other users may be unable to reach the result of scripts/install-criu.
prefix=${CRIU%/bin/criu}
if [ -d "$prefix/root/usr" ]; then
	mkdir /run/criu
	sed "s,$prefix/root,/run/criu,g" "$CRIU" >/run/bin/criu
else
	cp "$CRIU" /run/bin/criu
fi

cat >/run/bin/ann <<'END'
#!/bin/sh
cd /run/ann
exec setsid -w setpriv --reuid 4711 --regid 4711 --groups "${GROUPS_OF_ANN:-4800}" \
	env HOME=/run/ann LOCKERD_CRIU="/run/hosts/$(uname -n)/grant/criu-for-users" "$@" </dev/null
END
# steps.sh calls this as its sleep. Each 50 steps of a job wait until the test has opened a gate.
mkdir /run/ann/paced
cat >/run/ann/paced/sleep <<'END'
#!/bin/sh
gate=gate$(($(wc -l <>sh.journal) / 50))
until /bin/sleep "$1"; [ -e "$gate" ]; do :; done
END
chmod 755 /run/bin/* /run/ann/paced/sleep
sed -i 's/ -m -n -u / -m -n -u -p -T /' /run/bin/ssh

# By default, each host has booted later than the one before. cr_restart adapts a job to that only on x86-64.
first=1000 uptime=0 n=0
[ "$(uname -m)" != x86_64 ] || uptime=1000000
for host; do
	dir=/run/hosts/$host n=$((n + 1))
	[ -z "${UPTIMES-}" ] || uptime=$(echo "$UPTIMES" | cut -d ' ' -f $n)
	cp -a /etc/java* "$dir/etc" 2>/dev/null || true
	echo ann:x:4711:4711::/run/ann:/bin/sh >>"$dir/etc/passwd"
	echo batch:x:4800:ann >>"$dir/etc/group"
	[ ! -d /run/criu ] || ssh "$host" "mount --bind $prefix/root /run/criu"
	# The first process of a host reaps orphans. Its end ends the host.
	ssh "$host" "mount -t tmpfs none /tmp; exec unshare -p -f -T --monotonic $uptime --boottime $uptime sh -c \
		'read -r pid _ </proc/self/stat; echo \$pid >$dir/up; mount -t proc proc /proc; while :; do sleep 600; done'" </dev/null >/dev/null 2>&1 &
	cat "$dir/up" >"$dir/first"
	mv "$dir/first" "$dir/pid"
	ssh "$host" "until [ -e /proc/self ] && grep -q while /proc/1/cmdline; do sleep 0.01; done
		echo $first >/proc/sys/kernel/ns_last_pid
		lockctl allow-checkpoints --dir $dir/grant batch"
	first=$(((first + 10000) % 30000)) uptime=$((uptime / 2))
done
