# shellcheck shell=bash
# An old job with --files appends on w1, the host is cut off, and then something tries to end the hold. See failover.sh for the table.
by_jobs=(replace urgent parent reservation) # these must wait for the host
by_choice=(break limit lease)               # these move the lock, at the risk of the person who has chosen them

# start_appender old|new HOST OPTION...
start_appender() { job "$cell.$1" "$2" "/nfs$version/$cell" lockersh "${@:3}" --files . -- /test/write-lines append "$1"; }

start_old() {
	local ticket=/common/home/$cell.ticket options=(--lock "$cell")
	case $way in
	replace) options+=(--replace) ;;
	urgent) options+=(--preemptible --min-run 1) ;;
	limit) options+=(--hold 50) ;;
	lease) options+=(--lease 30 --accept-late-writes) ;;
	parent) job "$cell.parent" s1 / lockersh --lock "$cell" --guests "umask 77; echo \$LOCKER_TICKET >$ticket; until [ -e /common/cut ]; do sleep 2; done" ;;
	reservation) as s1 / lockctl reserve "$cell" --reason test --for 1h --ticket-file "$ticket" >/dev/null ;;
	esac
	if [[ $way = parent || $way = reservation ]]; then
		within 30 test -s "$ticket" || abort "$cell has no ticket"
		options=(--ticket "@$ticket")
	fi
	start_appender old w1 "${options[@]}"
}

start_new() {
	local options=(--lock "$cell")
	case $way in
	replace) options+=(--replace) ;;
	urgent) options+=(--priority 10) ;;
	reservation) job "$cell.end" s1 / lockctl unreserve --ticket "@/common/home/$cell.ticket" ;;
	break) on s1 lockctl break --now "$cell" >"$cell.end.out" 2>&1 & ;;
	forget) (sleep 30 && on s1 lockctl forget w1 --now) >"$cell.end.out" 2>&1 & ;;
	esac
	start_appender new w2 "${options[@]}"
}

# end_holds isolate|cut_nfs
end_holds() {
	each make_file
	each start_old
	each await_start
	sleep 6
	"$1" w1
	: >cut
	each start_new
	sleep 110
	each note_move
	rejoin w1
	end_writers
	within 60 is_connected || abort "w1 is not back"
}

has_waited() {
	[ -z "${moved[$cell]}" ] || wrong "the lock of $cell has moved"
	is_whole
}

step_endings() {
	ways=("${by_jobs[@]}" "${by_choice[@]}")
	end_holds isolate
	[ "$(printf '%s\n' "${left[@]}" | sort -u)" != 1000 ] || wrong "no line is lost, so this step proves nothing"
	ways=("${by_choice[@]}")
	each has_moved
	ways=("${by_jobs[@]}")
	each has_waited
}

step_endings-forget() {
	ways=(forget)
	end_holds isolate
	each has_moved
}

# The old job hears that it must stop, but cannot flush.
step_endings-heard() {
	ways=("${by_jobs[@]}")
	end_holds cut_nfs
	each has_waited
}
