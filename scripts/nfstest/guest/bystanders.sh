# shellcheck shell=bash
# Other programs use a job's files, or its file server. They must cost the job neither bytes nor its status.

# bytes FILE prints the server's lines, with @ for a zero byte.
bytes() { tr '\0' @ <"/export/$1" | xargs; }

# take_turns NAME OPTION... lets the hosts append in turns, while another process of w1 has the file open.
take_turns() {
	local name=$1-$version k
	folder "$name"
	job "$name" w1 "/nfs$version/$name" bash -c 'exec >>f; until [ -e /common/end ]; do read -t 1 <>/common/idle; done'
	within 20 test -e "/export/$name/f" || abort "$name has not opened its file"
	for k in 1 2 3; do as w$((2 - k % 2)) "/nfs$version/$name" lockersh --lock open "${@:2}" "echo $k >>f" || wrong "job $k has failed"; done
	lines=$(bytes "$name/f")
	echo "$name: $lines"
}

# contain NAME COMMAND runs the command and lockersh in a new mount namespace. Their log was opened outside, and has grown since.
contain() {
	local log=$1-$version
	echo 1 >"/export/$log"
	chmod 666 "/export/$log"
	on w1 sh -c "exec >>/nfs$version/$log; echo 2 >>/export/$log; exec unshare -m sh -c '$2 && exec lockersh --lock open echo 3'"
	echo "$log: $(bytes "$log")"
	[ "$(bytes "$log")" = '1 2 3' ] || wrong "$log has lost a line"
}

step_open() {
	for version in "${versions[@]}"; do
		take_turns open-files --files .
		[ "$lines" = '1 2 3' ] || wrong "a job with --files has damaged the file"
		take_turns open-plain
		[ "$lines" != '1 2 3' ] || wrong "the file is whole without --files, so this step proves nothing"
		contain namespace true
		contain unmounted "umount -l /nfs$version"
	done
	: >end
	wait
}

# ends_with STATUS CASE COMMAND
ends_with() {
	as w1 "/nfs$version/status$version" sh -c "$3" 2>said
	local status=$?
	echo "version $version, $2: status $status"
	[ $status = "$1" ] || wrong "the status should be $1: $(<said)"
}

fill_disk() {
	busybox fallocate -l $(($(stat -f -c '%a * %S' /export) - 200000)) /export/fill || abort "cannot fill the disk"
	as s1 / dd if=/dev/zero of=/export/fill.rest bs=4k count=2000 2>/dev/null
}

step_status() {
	folder "${versions[@]/#/status}"
	fill_disk
	for version in "${versions[@]}"; do
		ends_with 74 "its output meets a full disk" 'lockersh --lock status "printf %09000d 1; :" >>own'
		ends_with 74 "a file of its tree does" 'lockersh --lock status --files . "printf %09000d 1 >data; :"'
		as w1 "/nfs$version/status$version" sh -c 'for f in log other; do printf %09000d 1 >>$f; done' 2>/dev/null
	done
	rm /export/fill*
	sleep 6
	for version in "${versions[@]}"; do
		ends_with 0 "another program's output has met it" 'lockersh --lock status true >>log'
		ends_with 0 "another program's file has" 'lockersh --lock status --files . true'
		local remove="echo 1; rm /export/status$version/gone; for k in 2 3 4; do sleep 3; echo \$k; sync; done; :"
		ends_with 0 "its output is removed" "lockersh --lock status '$remove' >>gone"
		ends_with 0 "its log is removed" "lockersh --lock status --log gone '$remove'"
	done
}

start_waiter() {
	local -A options=([output]='>>out' [log]='--log log' [files]='--files .')
	folder "$cell"
	job "$cell" w1 "/nfs$version/$cell" sh -c "exec lockersh --lock stall --shared ${options[$way]} -- touch /common/home/$cell"
}
has_begun() { [[ -e home/$cell ]] || wrong "$cell has not begun: $(<"$cell.out")"; }
has_ended_silently() { [[ -s $cell.status && ! -s $cell.out ]] || wrong "$cell has not ended in silence: $(<"$cell.out")"; }
still_waits() {
	[ ! -e "home/$cell" ] || wrong "$cell has begun"
	on s1 lockctl why stall | grep -o "waits for the file server of /nfs$version/$cell" || wrong "lockctl why does not explain $cell"
}
has_succeeded() { succeeds "$cell"; }

# The file server hangs for w1 when its jobs get their lock.
step_stall() {
	job stall s1 / lockersh --lock stall ': >/common/home/stall; until [ -e /common/cut ]; do sleep 1; done'
	within 20 test -e home/stall || abort "the first job has not started"
	ways=(directory output log files)
	each start_waiter
	sleep 5
	cut_nfs w1
	: >cut
	sleep 15
	ways=(directory output log)
	each has_begun
	ways=(directory)
	each has_ended_silently
	ways=(files)
	each still_waits
	rejoin w1
	ways=(directory output log files)
	each has_succeeded
}
