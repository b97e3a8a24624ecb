# shellcheck shell=bash
# A loop with a temporary file has its checkpoints and its results on NFS, and continues on another host.

start_loop() {
	job "$cell.$1" "$1" "/nfs$version/$cell" LOCKERD_CRIU=/run/grant/criu-for-users sh -c "echo \$\$ >$gates/$1
		exec lockersh --lock $cell --failover 20s $risk --checkpoint saved --checkpoint-every 5m -- /test/make-results $gates >>$1.log 2>&1"
}

start_loops() {
	cell=$1-$version gates=/common/home/$1-$version risk=${2:-}
	folder "$cell" "$cell/saved"
	install -d -o ann "$gates"
	start_loop w1
	within 100 compgen -G "/export/$cell/saved/*.ckpt" >/dev/null || abort "there is no checkpoint: $(<"/export/$cell/w1.log")"
	start_loop w2
	sleep 2
}

start_idle() {
	job "$cell.$1" "$1" "/nfs$version/$cell" LOCKERD_CRIU=/run/grant/criu-for-users sh -c "exec lockersh --lock $cell --failover 20s \
		--checkpoint saved --checkpoint-every 1 -- sh -c 'until [ -e /common/home/$cell.end ]; do sleep 2; done' >>/common/home/$cell.log 2>&1"
}

finish_loop() {
	touch "$gates"/{first,second}
	within 300 ended "$cell.w2" || abort "$cell does not end: $(<"/export/$cell/w2.log")"
	echo "$cell: status $(<"$cell.w2.status"): $(tail -1 "/export/$cell/w2.log")"
	seq 9000 | cmp -s - "/export/$cell/a.result" || wrong "$cell has damaged its first result"
	[ "$(<"$gates/starts")" = start ] || wrong "$cell has started again"
}

step_checkpoint() {
	for host in w1 w2; do
		on $host lockctl allow-checkpoints --dir /run/grant ann >said 2>&1 || abort "$(<said)"
	done
	for version in "${versions[@]}"; do
		start_loops moved
		on w1 kill "$(<"$gates/w1")"
		within 100 ended "$cell.w1" || abort "$cell does not end on w1"
		finish_loop
		succeeds "$cell.w2"
		seq 10001 19000 | cmp -s - "/export/$cell/b.result" || wrong "$cell has damaged its second result"

		# The host is lost when the temporary file already belongs to the second result.
		start_loops lost --accept-late-writes
		touch "$gates/first"
		within 30 test -e "$gates/far" || abort "$cell does not go on"
		isolate w1
		sleep 20
		finish_loop
		[ "$(<"$cell.w2.status")" != 0 ] && grep -q 'part\.tmp' "/export/$cell/w2.log" || wrong "$cell was not refused because of its file"
		rejoin w1
		within 300 ended "$cell.w1" || abort "$cell does not end on w1"
		within 60 is_connected || abort "w1 is not back"

		# A job that writes nothing to NFS but its checkpoints fails over without any option.
		cell=idle-$version
		folder "$cell" "$cell/saved"
		start_idle w1
		within 200 compgen -G "/export/$cell/saved/*.3.ckpt" >/dev/null || abort "there is no third checkpoint: $(<"/common/home/$cell.log")"
		start_idle w2
		sleep 2
		isolate w1
		within 300 grep -q 'continues from' "/common/home/$cell.log" || wrong "$cell is pinned by its checkpoints: $(on s1 lockctl why "$cell")"
		touch "/common/home/$cell.end"
		rejoin w1
		within 300 ended "$cell.w1" || abort "$cell does not end on w1"
		within 300 ended "$cell.w2" || abort "$cell does not end on w2"
		within 60 is_connected || abort "w1 is not back"
	done
}
