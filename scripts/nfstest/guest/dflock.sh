# shellcheck shell=bash
# dflock with its lock file on NFS, where the kernel's lock is one of the file server.

dflock_finds_free() { as "$1" "$2" dflock -n lock true; }

# Both forms take turns on two hosts, and one keeper is killed.
count_with_dflock() {
	local dir=/nfs$1/dflock$1 count='n=$(cat count); sleep 1; echo $((n + 1)) >count' host form
	echo 0 >"/export/dflock$1/count"
	chown ann "/export/dflock$1/count"
	for host in w1 w2; do
		job "command$1$host" $host "$dir" dflock lock sh -c "$count"
		job "exec$1$host" $host "$dir" dflock -F lock sh -c "$count"
		job "descriptor$1$host" $host "$dir" sh -c "exec 9>>lock; dflock 9; $count"
		job "killed$1$host" $host "$dir" sh -c "exec 9>>lock; dflock 9; read -r _ _ _ _ _ keeper _ <<END
\$(grep ^lock: /proc/\$\$/fdinfo/9)
END
			kill -KILL \$keeper; sleep 3; $count"
	done
	for host in w1 w2; do
		for form in command exec descriptor killed; do
			succeeds "$form$1$host"
			[ ! -s "$form$1$host.out" ] || wrong "$form on $host has printed: $(<"$form$1$host.out")"
		done
	done
	echo "version $1, count after 8 increments: $(<"/export/dflock$1/count")"
	[ "$(<"/export/dflock$1/count")" = 8 ] || wrong "an increment is lost"
	within 30 dflock_finds_free w2 "$dir" || wrong "the lock stays held"
}

step_dflock() {
	local dir
	for version in "${versions[@]}"; do
		dir=/nfs$version/dflock$version
		folder "dflock$version"
		count_with_dflock "$version"

		job "holder$version" w1 "$dir" dflock lock sh -c ": >/common/home/held$version; until [ -e /common/home/go$version ]; do sleep 1; done"
		within 100 test -e "home/held$version" || abort "the holder has not started: $(<"holder$version.out")"
		sleep 10 # lockersh looks for open files every few seconds
		[[ $(on s1 lockctl why "$dir/lock") == *'the lock fails over if'* ]] || wrong "the lock file pins its job: $(on s1 lockctl why "$dir/lock")"
		! as w2 "$dir" flock -n lock true || wrong "flock on another host has got the lock"
		: >"home/go$version"
		succeeds "holder$version"

		as w1 "$dir" sh -c 'for _ in 1 2 3; do (dflock -n 9) 9>>lock || exit; (dflock -sn 9) 9<lock || exit; done; dflock -n lock true' ||
			wrong "a call has found the lock of the one before it"
		as w1 "$dir" sh -c 'exec 9<>lock; dflock -s 9 && dflock -x 9 && dflock -s 9 && dflock -u 9' || wrong "the mode does not change"
		within 30 dflock_finds_free w2 "$dir" || wrong "the lock stays held after -u"
		as w1 "$dir" sh -c 'printf "#!/bin/sh\n" >self; chmod +x self; dflock -n ./self ./self' || wrong "a script cannot lock itself"
	done
}
