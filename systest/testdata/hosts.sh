# Makes the hosts named in its arguments, for a test in new mount, network and pid namespaces. Each host
# has its own address, name, /etc and /var. ssh, scp, sudo, systemctl and reboot are stand-ins.
# PROGRAMS is the directory of the programs, and UNIT is lockerd.service.
set -e
umask 022
mount -t tmpfs -o mode=755 none /run
mkdir /run/bin /run/hosts /run/lockerd
cp "$PROGRAMS/dflock" "$PROGRAMS/lockerd" "$PROGRAMS/lockctl" "$PROGRAMS/lockersh" "$UNIT" /run/bin
cd /run/bin
cat >ssh <<'END'
#!/bin/sh
[ "$1" != -t ] || shift
host=/run/hosts/$1; shift
exec nsenter -t "$(cat "$host/pid")" -m -n -u env -i -C "$host/home" PATH="$PATH" HOME="$host/home" sh -ec "$*"
END
cat >scp <<'END'
#!/bin/sh
exec cp "$1" "$2" "/run/hosts/${3%:}/home"
END
cat >sudo <<'END'
#!/bin/sh
exec "$@"
END
cat >systemctl <<'END'
#!/bin/sh
case $* in
daemon-reload) exit ;;
"enable --now lockerd" | "start lockerd") ;;
"stop lockerd" | "restart lockerd")
	pid=$(cat "$HOME/../lockerd.pid")
	runs() { ps -L -o stat= -p "$pid" | grep -qv Z; }
	! runs || kill "$pid"
	while runs; do sleep 0.02; done
	[ "$1" = restart ] || exit 0
	;;
*) exit 64 ;;
esac
# Like the systemd of RHEL 7, this ignores StateDirectory=.
chown lockerd /run/lockerd
RUNTIME_DIRECTORY=/run/lockerd setpriv --reuid lockerd --regid lockerd --clear-groups \
	$(sed -n 's|^ExecStart=[^ ]*/||p' /run/bin/lockerd.service) >"$HOME/../log" 2>&1 &
echo $! >"$HOME/../lockerd.pid"
END
cat >reboot <<'END'
#!/bin/sh
exec /run/bin/systemctl restart lockerd
END
chmod 755 ./*

ip link add br0 up type bridge
n=0
for host; do echo "10.83.0.$((n += 1)) $host"; done >/run/hosts/names
while read -r address host; do
	dir=/run/hosts/$host
	mkdir "$dir" "$dir/home" "$dir/etc"
	cp -L /etc/login.defs /etc/services "$dir/etc" || true
	cp -a /etc/alternatives /etc/ld.so.cache "$dir/etc" || true
	echo root:x:0:0::/root:/bin/sh >"$dir/etc/passwd"
	echo root:x:0: >"$dir/etc/group"
	echo 'hosts: files' >"$dir/etc/nsswitch.conf"
	# As on Debian, a host's own name is a loopback address.
	{ echo 127.0.0.1 localhost; sed "s/^$address /127.0.1.1 /" /run/hosts/names; } >"$dir/etc/hosts"
	mkfifo "$dir/up"
	unshare -m -n -u sh -c 'echo $$ >"$0/up"; exec sleep 600' "$dir" >/dev/null 2>&1 &
	cat "$dir/up" >"$dir/pid"
	ip link add "$host" up master br0 type veth peer name eth0 netns "$(cat "$dir/pid")"
	./ssh "$host" "mount --bind $dir/etc /etc; mount -t tmpfs -o mode=755 none /var; mkdir /var/lib
		mount -t tmpfs -o mode=755 none /run/lockerd
		echo $host >/proc/sys/kernel/hostname
		ip link set lo up; ip addr add $address/24 dev eth0; ip link set eth0 up"
done </run/hosts/names
