# shellcheck shell=bash
# The time from the end of a job on w1 to the start of the next holder, while the file server is healthy.

# time_one_kill DIRECTORY KILL|TERM|exit adds milliseconds to the file kill-times. If $plain is set, the job has no
# --files. The command $before_kill runs when the next job waits.
# shellcheck disable=SC2016
time_one_kill() {
	local began started files=(--files .)
	[ -z "${plain-}" ] || files=()
	rm -f home/{running,ended,started} timed.*
	job timed.old w1 "$1" bash -c 'echo $$ >/common/home/wrapper; exec "$@"' - lockersh --lock timed "${files[@]}" -- \
		bash -c 'exec >>f; echo line; echo $PPID $$ >/common/home/running; read -r </common/home/leave'
	within 60 test -s home/running || abort "the job has not started: $(<timed.old.out)"
	job timed.new w2 / lockersh --lock timed -- bash -c 'echo ${EPOCHREALTIME/./} >/common/home/started'
	[ -z "${plain-}" ] || cell=timed await_pin
	sleep 1
	${before_kill-}
	on w1 bash -c 'read -r wrapper <home/wrapper; read -r others <home/running; echo ${EPOCHREALTIME/./} >home/ended
		case $0 in
		KILL) kill -STOP $others; kill -9 $wrapper $others ;;
		TERM) kill $wrapper ;;
		exit) echo >home/leave ;;
		esac' "$2" 2>/dev/null
	within 400 ended timed.new || abort "the lock has not moved"
	within 60 ended timed.old || abort "the job does not end"
	began=$(<home/ended) started=$(<home/started)
	echo $(((started - began) / 1000)) >>kill-times
}

# time_kills TITLE DIRECTORY KILL|TERM|exit COUNT MOST-MILLISECONDS
time_kills() {
	local times i
	: >kill-times
	for ((i = 0; i < $4; i++)); do time_one_kill "$2" "$3"; done
	mapfile -t times < <(sort -n kill-times)
	printf '%-18s %-18s %-4s  %2d runs: median %5d ms, longest %5d ms\n' "$1" "$2" "$3" "$4" "${times[$4 / 2]}" "${times[-1]}"
	((times[-1] <= $5)) || wrong "the lock has moved too late"
}

# time_both TITLE COUNT MOST-MILLISECONDS. The node can open only the first mount.
time_both() {
	time_kills "$1" /nfs4.2/timed KILL "$2" "$3"
	time_kills "$1" /nfs3/timed KILL "$2" "$3"
	time_kills "$1" /nfs4.2/timed TERM "$2" "$3"
}

# shape_link ARGUMENT... passes the arguments to tc-qdisc(8), for both directions.
shape_link() {
	tc qdisc "$1" dev w1-nfs root "${@:2}" || abort "cannot shape the link"
	on w1 tc qdisc "$1" dev eth1 root "${@:2}"
}

retransmissions() { on w1 awk '$1 == "Tcp:" { n = $13 } END { print n }' /proc/net/snmp; }

# The neighbour keeps its file open, so its writes stay in the cache. A sync of the mount would take 16 s.
start_neighbour() {
	rm -f home/written neighbour.* end
	job neighbour w1 /nfs4.2/beside-timed perl -e \
		'open F, ">big"; syswrite F, "x" x 8e6 or die; open G, ">/common/home/written"; sleep 1 until -e "/common/end"'
	within 60 test -e home/written || abort "the neighbour has not written: $(<neighbour.out)"
}

time_beside_neighbour() {
	local plain before_kill=start_neighbour
	folder beside-timed
	as w1 /nfs4.2/beside-timed sh -c 'head -c 4000000 /dev/zero >big' # the kernel caches little for a mount that it has not seen in use
	shape_link add netem rate 4mbit
	for plain in '' ', plain'; do
		time_kills "neighbour$plain" /nfs4.2/timed TERM 1 2000
		(($(stat -c %s /export/beside-timed/big) < 8000000)) || wrong "the neighbour's writes are no longer pending"
		: >end
		succeeds neighbour
	done
	rm end
	shape_link del
}

step_kill-times() {
	local before firewall=(to "$filer" uidrange 4100-4101 prohibit)
	folder timed
	mkfifo -m 666 home/leave
	stop_node
	start_confined_node
	for ending in KILL TERM; do time_kills local /common/home $ending 3 900; done
	time_kills healthy /nfs4.2/timed exit 3 900
	time_both healthy 3 2000
	time_beside_neighbour

	on w1 ip rule add "${firewall[@]}" || abort "cannot make the firewall"
	time_both firewall 1 2000
	on w1 ip rule del "${firewall[@]}"

	# Losses are random, so these limits only tell a delay from the wait after an outage.
	shape_link add netem loss 1% delay 1ms rate 10mbit
	time_both '1 % lost' 5 30000
	before=$(retransmissions)
	for version in "${versions[@]}"; do
		job "load$version" w1 "/nfs$version/timed" perl -e \
			'sysopen F, "load$$", 040101 or die; until (-e "/common/end") { sysseek F, 0, 0; syswrite F, "x" x 65536 or die }' # O_DIRECT
	done
	time_both '1 % lost, busy' 5 30000
	: >end
	for version in "${versions[@]}"; do succeeds "load$version"; done
	echo "the busy link has had $(($(retransmissions) - before)) retransmissions"
	(($(retransmissions) > before)) || wrong "no packet was lost"
	shape_link del
	restart_node
}
