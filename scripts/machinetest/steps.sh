# shellcheck shell=bash
# The steps of make machinetest. Each one runs in a new shell, and makes its own cluster.
. scripts/machinetest/farm.sh

# acknowledged granted|released prints the lock and the fence of each such answer that a client has got.
acknowledged() { awk -v what="$1" '$4 == what { print $5, $6 }' notes | sort; }

list_holds() { on s1 lockctl locks >listed && awk '{ print $1, $3 }' listed | sort >held; }

step_power() {
	local host lost back last
	farm 300 s1 s2 s3
	for host in s1 s2 s3; do start "client-$host" $host /machine/take-locks "client-$host"; done
	for host in s1 s2 s3; do eventually noted "client-$host" "(granted kept/$host/50 |status)"; done
	cut_power s1 s2 s3
	! noted 'client-s.' status || wrong "a client has ended before the power cut"

	boot s1 s2 s3
	eventually are_connected s1 s2 s3
	eventually list_holds
	acknowledged granted | grep ^kept/ >kept
	lost=$(comm -23 kept held | wc -l)
	[ "$lost" = 0 ] || wrong "$lost of $(wc -l <kept) acknowledged grants are lost"
	back=$(acknowledged released | comm -12 - held | wc -l)
	[ "$back" = 0 ] || wrong "$back released locks are held again"

	for host in s1 s2 s3; do
		awk -v host=$host '$2 == host && $4 == "granted" { print $6 }' notes | sort -cnu || wrong "the fences of $host have not grown"
	done
	[ -z "$(acknowledged granted | cut -d' ' -f2 | sort | uniq -d)" ] || wrong "two grants have the same fence"
	last=$(acknowledged granted | cut -d' ' -f2 | sort -n | tail -1)
	start late s2 lockersh --try --lock kept/s1/50 true
	ends late 75
	job next s3 brief/s1/1
	works next
	[ "$(fence_of next)" -gt "$last" ] || wrong "the fence $(fence_of next) follows the fence $last"
	echo "all $(wc -l <kept) grants and $(acknowledged released | wc -l) releases are kept, and the fence $(fence_of next) follows $last"
}

step_reboot() {
	farm 20 s1 w1
	share w1
	job pinned w1 data --files /nfs4.2
	# When the lock of this job moves, the failover time of the pinned job is long over.
	job plain w1 other --failover $((2 * failover))s
	works pinned plain
	eventually shows pinned on s1 lockctl locks data
	job after-pinned s1 data
	waits after-pinned

	cut_power w1
	job after-plain s1 other
	follows after-plain plain
	! has_begun after-pinned || wrong "the pinned lock has moved while its host was off"

	boot w1
	follows after-pinned pinned
	finish after-pinned s1
	job again w1 data
	follows again after-pinned
	echo "the pinned lock has stayed while its host was off, and the boot has freed it"
}

# move_clock HOST DAYS
move_clock() {
	on "$1" sh -c "date -s @\$((\$(date +%s) + $2 * 86400))" >/dev/null
	# The timeout of bash's read follows the wall clock, so a job may now sleep for days. A line wakes it.
	on "$1" sh -c 'for idle in /tmp/*.idle; do [ ! -p "$idle" ] || echo 1<>"$idle"; done'
}

step_clocks() {
	local host days
	clock=([s1]='10 years ago' [s3]='1 year')
	farm 60 s1 s2 s3
	eventually shows 'clock of server' on s1 lockctl status --check

	job limited s2 limited --hold 12h
	job leased s2 leased --lease 2m
	works limited leased
	job after-limited s3 limited
	job after-leased s1 leased
	waits after-limited after-leased
	for host in s1 s3 s2 s1; do
		eventually on $host lockctl transfer $host
		for days in 2 -4; do
			move_clock $host $days
			eventually on $host lockersh --lock any true # the leader writes its time into the log
		done
	done
	! has_begun 'after-(limited|leased)' || wrong "a clock has moved a lock"
	finish leased s2
	follows after-leased leased

	# A clock that goes back delays neither the pause of a job that is cut off, nor its failover.
	unplug s2
	for host in s1 s2 s3; do move_clock $host -1; done
	works after-limited
	plug s2
	ends limited 76
	follows after-limited limited
	echo "no lock has moved early, and the job that was cut off has paused before its failover"
}

# overlap NAME plug|unplug STEPS suspends w1 until its job has lost the lock, and resumes it with or without a network.
# The job must stop within so many steps. It takes at most five in a second, so a busy machine does not add any.
overlap() {
	local old=old-$1 new=new-$1 resumed steps
	job "$old" w1 "$1"
	works "$old"
	job "$new" s1 "$1"
	waits "$new"
	unplug w1 # or qemu would keep the packets for the guest
	control w1 stop
	works "$new"

	"$2" w1
	resumed=${EPOCHREALTIME/,/.}
	control w1 cont
	eventually noted "$old" '(says .*is paused|status)'
	plug w1
	ends "$old" 76
	steps=$(steps_beside "$old" "$new")
	awk -v old="$old" -v resumed="$resumed" -v name="$1" -v steps="$steps" '$3 == old && $4 == "step" { last = $1 }
		END { printf "%s: the old job has worked on for %.1f s, in %d steps\n", name, (steps ? last - resumed : 0), steps }' notes
	[ "$steps" -le "$3" ] || wrong "the old job has taken more than $3 steps"
	has_larger_fence "$new" "$old"
	finish "$new" s1
	eventually are_connected w1
}

step_suspend() {
	farm 60 s1 w1
	job kept w1 kept --failover off
	works kept
	job after-kept s1 kept
	waits after-kept

	# By its own clock, the job reaches its deadline after a half to three quarters of the failover time.
	overlap connected plug $((5 * failover / 2))
	overlap cut-off unplug $((5 * failover))

	! has_begun after-kept || wrong "a lock without failover has moved"
	finish kept w1
	follows after-kept kept
}

# saved_job JOB HOST
saved_job() {
	start "$1" "$2" LOCKERD_CRIU=/run/grant/criu-for-users sh -c 'cd /nfs4.2 &&
		exec lockersh --lock sim --accept-late-writes --checkpoint saved --checkpoint-every 30s -- /machine/three-parts >>log 2>&1'
}

# exported COMMAND... looks at the bytes of the NFS server.
exported() { on s1 env -C /export "$@"; }

# reaches JOB PART waits until the job has written this part.
reaches() {
	eventually has_ended_or "$1" exported test -e "reached-$2"
	exported test -e "reached-$2" || wrong "the job has not reached part $2: $(exported cat log)"
}
has_ended_or() { noted "$1" status || "${@:2}"; }

newest_checkpoint() { exported ls -v saved | grep '\.ckpt$' | tail -1; }
has_checkpoint_after() { [ "$(newest_checkpoint)" != "$1" ]; }

step_checkpoint() {
	local host
	clock=([w2]='1 day ago')
	farm 60 s1 w1 w2
	share w1 w2
	exported install -d -o ann -m 700 saved
	for host in w1 w2; do on $host lockctl allow-checkpoints --dir /run/grant ann >said || wrong "$(<said)"; done

	saved_job first w1
	reaches first 1
	on w2 touch /tmp/begin-2
	saved_job second w2
	eventually shows ' w2_' on s1 lockctl why sim
	on s1 lockctl drain --move w1 >said || wrong "$(<said)"
	reaches second 2

	eventually has_checkpoint_after "$(newest_checkpoint)"
	cut_power w2
	on w1 touch /tmp/begin-3
	on s1 lockctl resume --node w1 >said || wrong "$(<said)"
	reaches first 3
	ends first 0
	prints start exported cat starts || wrong "the job has started anew"
	prints $'1 w1\n2 w2\n3 w1' exported cat result || wrong "the result is damaged"
	echo "the job has moved at a drain and after a power cut, and its result is whole"
}
