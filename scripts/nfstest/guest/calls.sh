# shellcheck shell=bash
# A job on w1 is killed while its last call cannot reach the file server. See failover.sh for the table.

# mount_as NAME HOST-NUMBER PATH OPTIONS adds a version to the table. With its own address, a mount gets its own connections.
mount_as() {
	local address=198.51.100.$2
	versions+=("$1")
	ip addr replace "$address/24" dev storage
	mkdir -p "/nfs$1"
	on w1 mount.nfs "$address:$3" "/nfs$1" -o "actimeo=900,$4" || abort "w1 cannot mount $1"
}

start_caller() {
	local files=(--files .)
	[[ $way != seen-* ]] || files=()
	job "$cell.old" w1 "/nfs$version/$cell" sh -c 'echo $$ >>/common/home/callers; exec "$@"' - \
		lockersh --lock "$cell" "${files[@]}" -- /test/last-call "$way"
}

# The next holder works on the server's disk, so that nothing but the lock delays it.
start_rewriter() { job "$cell.new" s1 "/export/$cell" lockersh --lock "$cell" 'cat f >found; exec /test/write-lines truncate new'; }

terminate_callers() { on w1 bash -c 'kill $(<home/callers)'; }

# lose_last_calls BREAK KILL REPAIR
lose_last_calls() {
	local v3=vers=3,nolock,proto=tcp,mountproto=tcp
	versions=()
	mount_as 4.2-plain 100 / vers=4.2
	mount_as 4.1-nconnect 102 / vers=4.1,nconnect=4
	mount_as 3-plain 103 /export $v3
	mount_as 3-nconnect 104 /export $v3,nconnect=4
	mount_as 3-soft 105 /export $v3,soft,timeo=50,retrans=2
	stop_node
	start_confined_node
	rm -f home/callers
	each make_file
	each start_caller
	each await_start
	each await_pin
	each start_rewriter
	sleep 3
	$1
	: >cut
	sleep 4
	$2
	sleep "${outage:-30}"
	each note_move
	each names_server
	$3
	each await_end new
	sleep 60 # for any call that is still under way
	end_writers
	each is_whole
	for way in "${ways[@]}"; do
		[ "$(grep -L first /export/"$step-$way"-*/found)" ] || wrong "no $way has arrived before the next holder"
	done
	on w1 umount "${versions[@]/#//nfs}"
	restart_node
}

# A soft mount may have given the call up for good. And a process that still closes its file keeps the lock itself.
names_server() {
	[[ $version != *soft ]] || return 0
	[ -z "${moved[$cell]}" ] || wrong "the lock of $cell has moved"
	[[ $way = direct || $way = seen-* ]] || is_kept '.*198\.51\.100\.10'
}

step_calls-killed() {
	ways=(rename unlink direct seen-rename)
	lose_last_calls 'cut_nfs w1' kill_jobs 'rejoin w1'
}

step_calls-term() {
	ways=(rename unlink direct seen-rename)
	lose_last_calls 'cut_nfs w1' terminate_callers 'rejoin w1'
}

# A stopped server refuses connections as a firewall does. The outage outlasts the node's limit for that doubt.
step_calls-restart() {
	ways=(rename)
	outage=330 lose_last_calls 'rpc.nfsd 0' kill_jobs start_filer
}
