# shellcheck shell=bash
# Something fails while old jobs write on w1, and new jobs wait on w2. How many of each new job's 1,000 lines are left at the end?
# A step sets $locker, the command that takes the lock NAME, and it may change $ways.
ways=(open append log truncate rename late-rename silent)
declare -A moved left own_logs=([old]=f.old [new]=f)

# each COMMAND... runs for every cell of the table.
each() {
	for version in "${versions[@]}"; do
		for way in "${ways[@]}"; do
			cell=$step-$way-$version
			"$@"
		done
	done
}

make_file() {
	folder "$cell"
	install -o ann /dev/null "/export/$cell/f"
}

# start_writer old|new HOST
start_writer() {
	local lock=${locker/NAME/$cell} command="/test/write-lines $way $1"
	case $way:$lock in
	log:lockersh*) lock=${lock/--lock/--log f --lock} ;;
	own-log:*) lock=${lock/--lock/--log ${own_logs[$1]} --lock} ;;
	log:* | silent:*) command+=" >>f 2>&1" ;;
	output:*) command+=" >>f" ;;
	outer-flock:*) command="flock f $command" ;;
	esac
	job "$cell.$1" "$2" "/nfs$version/$cell" sh -c "exec $lock $command"
}

await_start() { within 100 test -e "/export/$cell/started.old" || abort "$cell has not started: $(<"$cell.old.out")"; }

start_writers() {
	each make_file
	each start_writer old w1
	each await_start
	each start_writer new w2
	sleep 32
}

note_move() { [ ! -e "/export/$cell/started.new" ] || moved[$cell]=yes; }
await_end() { within 300 ended "$cell.$1" || abort "the $1 job of $cell does not end: $(<"$cell.$1.out")"; }

count_lines() {
	succeeds "$cell.new"
	left[$cell]=$(grep -ac 'new 1...$' "/export/$cell/f")
	printf '%-12s version %-3s  the new job ran during the fault: %-3s  lines left: %s\n' "$way" "$version" "${moved[$cell]:-no}" "${left[$cell]}"
}

end_writers() {
	: >end
	each await_end old
	each await_end new
	on w1 sync -f /nfs4.2 /nfs3 2>/dev/null # this fails if the server has refused a late write
	sleep 10
	each count_lines
}

# The cut outlasts the site's failover time, and the lease of NFS 4.
lose_host() {
	start_writers
	isolate w1
	: >cut
	sleep 110
	each note_move
	rejoin w1
	end_writers
}

is_whole() { [ "${left[$cell]}" = 1000 ] || wrong "$cell has lost lines"; }
has_moved() { [ "${moved[$cell]}" ] || wrong "the lock of $cell has not moved"; }
has_stayed() {
	[ -z "${moved[$cell]}" ] || wrong "the lock of $cell has moved"
	succeeds "$cell.old"
	is_whole
}

with_files='lockersh --lock NAME --files . --'

step_failover() {
	locker=${with_files/--files/--failover 60s --files}
	lose_host
	each has_stayed
}

step_failover-plain() {
	locker='lockersh --lock NAME --'
	ways+=(output)
	lose_host
	ways=(open append log silent output)
	each has_stayed
}

step_failover-slots() {
	ways=(append output)
	locker='lockersh --lock NAME --slots 1 --'
	lose_host
	each has_stayed
}

knows_rule() { on "$1" lockctl doctor jobs | grep -q "\"$step-\" 1m"; }
has_lost() { [ "$(<"$cell.old.status")" = 76 ] || wrong "the old job of $cell has ended with $(<"$cell.old.status"), and not with 76"; }

# The jobs of a pool log to NFS, and have no option about that. The damage to a log that both jobs share is only printed.
step_failover-rule() {
	for host in s1 w1 w2; do
		printf '[[rule]]\nprefix = "%s-"\nmove-after = "60s"\n' "$step" >>"$host/etc/lockerd.toml"
		on $host sh -c 'read pid </run/lockerd/pid; kill -HUP $pid'
		within 30 knows_rule $host || abort "$host has not read the rule: $(tail -1 "$host/log")"
	done
	locker='lockersh --lock NAME --slots 1 --' ways=(own-log log)
	lose_host
	each has_moved
	each has_lost
	ways=(own-log)
	each is_whole
}

step_failover-accepted() {
	locker='lockersh --lock NAME --failover 60s --accept-late-writes --'
	ways+=(outer-flock own-flock new-inode fence-folder)
	lose_host
	[ "$(printf '%s\n' "${left[@]}" | sort -u)" != 1000 ] || wrong "no line is lost, so the steps about failover prove nothing"
	ways=(new-inode fence-folder)
	each has_moved
	ways+=(own-flock)
	each is_whole
}

step_failover-flock() {
	locker='flock lock'
	lose_host
}

step_hang() {
	locker=$with_files ways=(append log)
	start_writers
	cut_nfs w1
	sleep 70
	as w1 / timeout 10 lockersh --lock other true || wrong "a job without NFS does not run"
	as w1 / timeout 10 lockctl why "$step-append-3" | grep /nfs3 || wrong "lockctl why does not name the mount"
	said=$(as w1 / HOME=/nfs3/home timeout -s KILL 20 lockersh --timeout 5 --lock other true 2>&1)
	[[ $? != 137 && $said == */nfs3/home/* ]] || wrong "with a hung home, lockersh does not end or names no file: $said"
	said=$(as w1 / timeout -k 10 5 lockersh --lock other --files /nfs3/data -- touch /common/home/ran 2>&1)
	[[ $? = 124 && ! -e home/ran ]] || wrong "a signal does not end a hung refresh, or the command has run: $said"
	each note_move
	rejoin w1
	end_writers
	each has_stayed
}

# The old jobs end while the server is down, so their last writes are pending.
step_restart() {
	locker=$with_files ways=(append log)
	start_writers
	rpc.nfsd 0
	: >end
	sleep 30
	each note_move
	start_filer
	end_writers
	each has_stayed
}

# The switch only notes the host, and the new jobs that run already. The host never returns, so this is the last step.
step_power() {
	locker=$with_files ways=(append)
	printf '#!/bin/sh\nsed -n s/^nodename=//p >>/common/off; find /export/power-* -name started.new >>/common/off\n' >switch
	chmod 755 switch
	on s1 sh -c 'read pid </run/lockerd/pid; kill $pid; while kill -0 $pid 2>/dev/null; do sleep 1; done'
	start_node s1 --power-off-command /common/switch --power-off-after 10s
	within 60 is_connected || abort "the server is not back: $(tail -1 s1/log)"
	start_writers
	isolate w1
	each await_end new
	[ "$(sort -u off)" = w1 ] || wrong "the locks have moved before w1 was switched off"
	each note_move
	each count_lines
	each is_whole
}
