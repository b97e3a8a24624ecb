# shellcheck shell=bash
# All processes of a job on w1 get KILL, while a file server is out of reach. See failover.sh for the table.

# The writer lacks the job's descriptors, like a child of Python or Java. So the node sees the job's end at once.
# shellcheck disable=SC2016
bare_writer='for f in /proc/$$/fd/*; do f=${f##*/}; [ $f -le 2 ] || eval "exec $f>&-"; done; exec /test/write-lines append old'

start_victim() {
	local script='bash -c "$0"; true' start=(lockersh --lock "$cell" --files . --)
	case $way in
	*seen) start=(lockersh --lock "$cell" --) ;;
	*for) start=() script="lockersh --lock $cell --files . --for \$\$ && $script" ;;
	esac
	job "$cell.old" w1 "/nfs$version/$cell" "${start[@]}" sh -c "$script" "$bare_writer"
}

start_successor() { start_appender new w2 --lock "$cell"; }
why_says() { on s1 lockctl why "$cell" | grep -q "$1"; }
await_pin() { within 30 why_says 'writes to' || abort "the cluster does not know the writes of $cell"; }
is_kept() {
	local said
	said=$(on s1 lockctl why "$cell")
	grep -q "kept by.*writes that a file server has not confirmed$1" <<<"$said" || wrong "why does not explain $cell: $said"
	[[ $said != *'run sync'* ]] || wrong "why advises the call that hangs: $said"
}

start_victims() {
	each make_file
	each start_victim
	each await_start
	each await_pin
	each start_successor
	job unpinned w1 / lockersh --lock unpinned sleep 600
	sleep 6
}

kill_jobs() { on w1 bash -c 'pids=$(pgrep -U 4100); kill -STOP $pids; kill -9 $pids' 2>/dev/null; }

kill_victims() {
	kill_jobs
	as w2 / lockersh --lock unpinned --timeout 20 true || wrong "a sync delays an unpinned lock"
	sleep 15
	each note_move
}

node_is_gone() { ! on w1 bash -c 'kill -0 $(</run/lockerd/pid)' 2>/dev/null; }
stop_node() {
	on w1 bash -c 'kill $(</run/lockerd/pid)'
	within 10 node_is_gone || abort "a sync delays the stop of the node"
}

# Like ProtectSystem= and ProtectHome=, this makes one mount read-only for the node, and hides those of version 3.
start_confined_node() {
	local confine='mount -o remount,bind,ro /nfs4.2; for m in /nfs3*; do mount -t tmpfs -o mode=0 hidden $m; done; exec "$@"'
	(
		on() { nsenter -t "${first[$1]}" -m -n -u -p env -C /common --default-signal unshare -m sh -ec "$confine" - "${@:2}"; }
		start_node w1
	)
	within 60 is_connected || abort "w1 is not back: $(tail -1 w1/log)"
}

lose_own_server() {
	ways=(files seen for)
	start_victims
	cut_nfs w1
	sleep 5
	kill_victims
	each is_kept ".*$filer"
	stop_node
	start_confined_node
	sleep 15
	each note_move
	rejoin w1
	end_writers
	each has_waited
	rm end
}

# A second address of the filer stands for another server, to which root has pending writes.
lose_other_server() {
	local other=198.51.100.101
	ways=(beside-files beside-seen)
	ip addr add $other/24 dev storage
	install -m 666 /dev/null /export/other
	on w1 sh -ec "mkdir /run/other; mount.nfs $other:/export /run/other -o vers=3,nolock,proto=tcp,mountproto=tcp" || abort "w1 cannot mount the other server"
	on w1 bash -c 'exec >/run/other/other; until [ -e end ]; do echo line; read -rt 2 <>idle; done' &
	start_victims
	ip addr del $other/24 dev storage
	sleep 5
	kill_victims
	for cell in "$step"-beside-{files,seen}-4.2; do has_moved; done
	for cell in "$step"-beside-{files,seen}-3; do is_kept ', which may be those of any job'; done
	ip addr add $other/24 dev storage
	end_writers
	each is_whole
}

step_killed() {
	lose_own_server
	lose_other_server
	restart_node
}

restart_node() {
	stop_node
	start_node w1
	within 60 is_connected || abort "w1 is not back"
}
