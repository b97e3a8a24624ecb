# The steps of make vmtest that run in the guest, as root. /media/old and /media/new have the packages.
. scripts/vmtest/common.sh
export DEBIAN_FRONTEND=noninteractive
units=/etc/systemd/system

prepare() {
	echo '/dev/vdb /media ext4' >>/etc/fstab
	mount /media
	cp /media/hosts /etc/
	ln -s /media/criu/bin/criu /usr/local/bin/
	useradd --create-home batch
	chmod 777 /srv
	ln -s /dev/null /etc/tmpfiles.d/home.conf # it would reset that mode at each boot
	for name in job nightly scheduler vacuum; do install scripts/vmtest/job /usr/local/bin/$name; done
}

# These take the name of a lock, and look at the program "job" that runs under it.
fresh() { rm -f "/srv/$1".*; }
runs() { prints "$2" grep -c . "/srv/$1.runs"; }
pid_of() { tail -n 1 "/srv/$1.runs"; }
lives() { [ -e "/proc/$(pid_of "$1")" ]; }
finish() { touch "/srv/$1.end" && await free "$@"; }

# hold LOCK [OPTION]... runs a job in a service with the name of the lock.
hold() {
	fresh "$1"
	service "$1" lockersh --lock "$@" -- job
	await runs "$1" 1
}
service() { systemd-run --quiet --uid batch --unit "$@"; }
# state UNIT STATE. A unit that has ended is "inactive" after a success, and otherwise "failed".
state() { prints "$2" systemctl is-active "$1"; }
main_pid() { systemctl show --value -p MainPID "$1"; }
packages() { dpkg --force-confold "$@" >/dev/null; }

# unit_from_manual FILE installs the recipe that names this file.
unit_from_manual() {
	mkdir -p "$(dirname "$units/$1")"
	recipe "# $units/$1" >"$units/$1"
}

# forget_node removes the files that a purge keeps.
forget_node() { rm -rf /var/lib/lockerd /etc/lockerd /etc/lockerd.toml; }

step_upgrade() {
	packages --remove sysstat # the released packages clash with it
	packages -i /media/old/lockerd{,-client}_*.deb
	echo 'name = "edited"' >>/etc/lockerd.toml
	systemctl enable --now lockerd
	hold kept
	hold killed
	service waiter lockersh --lock kept -- job
	await queued kept

	packages -i /media/new/lockerd{,-client}_*.deb
	[ "/proc/$(main_pid lockerd)/exe" -ef /usr/bin/lockerd ]
	prints enabled systemctl is-enabled lockerd
	state pidstatd inactive
	await lockctl status
	shows edited lockctl status
	busy kept
	lives kept
	runs kept 1
	busy killed
	systemctl kill --signal KILL killed
	await free killed
	finish kept
	await runs kept 2
	await state kept inactive
	await state waiter inactive

	pidstat exists 1
	packages -i sysstat.deb
	shows sysstat pidstat -V
	lockerd-pidstat exists 1
}

step_purge() {
	packages --purge lockerd lockerd-client lockerd-tools
	not pgrep -x lockerd
	prints '' find /usr/bin /usr/lib/systemd $units /var/lib/systemd ! -type d '(' -name 'lockerd*' -o -lname 'lockerd*' -o -name 'pidstatd*' ')'
	[ ! -e /usr/bin/iostat ] || shows sysstat pidstat -V
	shows . ls /var/lib/lockerd
	forget_node
}

step_install() {
	packages -i /media/new/*.deb
	shows sysstat pidstat -V
	lockerd-pidstat exists 1
	state lockerd inactive
	prints disabled systemctl is-enabled lockerd
	prints '' sh -c 'systemd-analyze verify --man=no lockerd.service pidstatd.service 2>&1'
	packages --remove sysstat
	pidstat exists 1
}

step_pidstatd() {
	systemctl start pidstatd
	await prints '192.0.2.2:1 up' lockerd-pidstat exists 192.0.2.2:1
	prints '192.0.2.2:999999 down' lockerd-pidstat exists 192.0.2.2:999999
	systemctl stop pidstatd
	state pidstatd inactive
}

# The server of --local ends with the service "first", while other services hold a lock and wait for it.
step_local() {
	hold first --local
	local server
	server=$(pgrep -u batch -x lockerd)
	grep -q first.service "/proc/$server/cgroup"
	hold second --local --lease 60
	service third lockersh --local --lock second -- job
	await shows '"ticket"' runuser -u batch -- lockctl --local locks --json
	touch /srv/first.end
	await state first inactive
	[ ! -e "/proc/$server" ]
	await pgrep -u batch -x lockerd
	await shows '"ticket"' runuser -u batch -- lockctl --local locks --json
	lives second
	runs second 1
	touch /srv/second.end
	await state second inactive
	await state third inactive
	runs second 2
}

as_batch() { runuser -u batch -- env -C /home/batch "$@"; }

# saved_job UNIT starts the job "saved", or continues it.
saved_job() {
	service "$1" -p KillMode=mixed -p TimeoutStopSec=600 --working-directory /home/batch \
		sh -c 'exec lockersh --local --lease 600 --lock saved --checkpoint ckpt -- job >>saved.log 2>&1'
}

step_rootless() {
	local yama=/proc/sys/kernel/yama/ptrace_scope pid
	shows '^capability .* missing .*allow-checkpoints' as_batch lockctl doctor checkpoint
	lockctl allow-checkpoints batch
	shows '^capability .* missing .*only the group' runuser -u nobody -- lockctl doctor checkpoint
	echo 1 >$yama
	shows '^yama .* missing .*ptrace_scope=0' as_batch lockctl doctor checkpoint
	echo 0 >$yama
	as_batch lockctl doctor checkpoint

	fresh saved
	as_batch mkdir -m 700 ckpt
	saved_job saving
	await runs saved 1
	systemctl stop saving
	not lives saved
	saved_job continuing
	await grep 'continues from its checkpoint' /home/batch/saved.log
	pid=$(pgrep -u batch -x job)
	shows "^NSpid:\s$pid\s$(pid_of saved)$" cat "/proc/$pid/status"
	prints 4 grep -cE '^Cap(Inh|Prm|Eff|Amb):\s0+$' "/proc/$pid/status"
	touch /srv/saved.end
	await state continuing inactive
	runs saved 1
	prints saved.done ls /home/batch/ckpt

	lockctl allow-checkpoints --revoke
	shows '^capability .* missing' as_batch lockctl doctor checkpoint
}

step_server() {
	not systemctl start lockerd
	await shows 'lockctl init' journalctl -u lockerd
	state lockerd failed
	lockctl init --dir alone guest >/dev/null
	sh alone/server/install
	systemctl start lockerd
	await lockctl status
	systemctl reload lockerd
	runuser -u batch -- lockersh --lock hello true
	systemctl stop lockerd
	state lockerd inactive
	forget_node
}

join_as_agent() {
	sh lockerd-cluster/agent/install
	systemctl enable --now lockerd
	hold watched --failover off
	systemctl restart lockerd
	lives watched
	await busy watched
	systemctl kill --signal KILL watched
	await free watched
}

# nfs_calls NUMBER prints how often the server has run this procedure of NFS 3.
nfs_calls() { awk -v column=$(($1 + 3)) '$1 == "proc3" { print $column }' /proc/net/rpc/nfsd; }

# kill_whole UNIT leaves lockersh no time to flush.
kill_whole() {
	systemctl kill --signal STOP "$1"
	systemctl kill --signal KILL "$1"
}

# kill_causes_call LOCK NUMBER kills a job with --files, whose lock must move after a call of that procedure.
kill_causes_call() {
	local before
	hold "$1" --files /home/project
	before=$(nfs_calls "$2")
	kill_whole "$1"
	patience=100 await free "$1"
	[ "$(nfs_calls "$2")" -gt "$before" ]
}

# The guest is its own file server.
step_nfs() {
	local null=0 fsstat=18 choice=$units/lockerd.service.d/home.conf
	install -d -o batch /srv/export /home/project
	echo '127.0.0.2 filer' >>/etc/hosts
	echo '/srv/export 127.0.0.0/8(rw,no_subtree_check)' >/etc/exports
	systemctl start nfs-server
	mount -t nfs -o vers=3,nolock,proto=tcp filer:/srv/export /home/project
	systemctl restart lockerd
	await free healthy
	not nsenter -t "$(main_pid lockerd)" -m test -e /home/project
	kill_causes_call healthy $null

	hold outage --files /home/project
	rpc.nfsd 0
	service pending touch /home/project/late
	await shows '^queue_len=[1-9]' sh -c 'cat /sys/kernel/sunrpc/xprt-switches/*/xprt_switch_info'
	kill_whole outage
	patience=100 await shows 'kept by writes.* filer' lockctl why outage
	rpc.nfsd 8
	await shows 'filer answers again' lockctl why outage
	await free outage
	[ -e /srv/export/late ]

	printf '[Service]\nProtectHome=read-only\n' | install -D -m 644 /dev/stdin $choice
	systemctl daemon-reload
	systemctl restart lockerd
	await free readable
	kill_causes_call readable $fsstat

	rm $choice
	umount /home/project
	systemctl stop nfs-server
	systemctl daemon-reload
	systemctl restart lockerd
	systemctl reset-failed healthy outage readable
	await free healthy
}

# Two lines stand for two hosts. As after make install, lockersh is not in cron's own PATH.
# The job fails in silence, and a file stands for the mailbox.
step_cron() {
	fresh cron
	touch /srv/cron.end
	ln -sf /usr/bin/lockersh /usr/local/bin/local-lockersh
	printf '#!/bin/sh\n/usr/local/bin/nightly\nexit 3\n' | install /dev/stdin /usr/local/bin/failing
	printf '#!/bin/sh\ncat >>/srv/cron.mail\n' | install /dev/stdin /usr/sbin/sendmail
	recipe MAILTO= |
		sed '/^0 3/ { s/^0 3/* */; s/lockersh/local-&/; s,bin/nightly,bin/failing,; s/nightly/cron/g; s,$,; echo >>/srv/cron.ended,; p }' |
		crontab -u batch -
	await awk 'END { exit NR < 2 }' /srv/cron.ended
	crontab -u batch -r
	runs cron 1
	await grep 'on guest: exit 3' /srv/cron.mail
	await prints 2 grep -c '^To: ops@example.com' /srv/cron.mail # the skipped call reports the failure too
	rm /usr/sbin/sendmail
}

step_timer() {
	fresh nightly
	unit_from_manual nightly.service
	unit_from_manual nightly.timer
	sed -i 's/^OnCalendar=.*/OnCalendar=*:*:0\/5/' $units/nightly.timer
	systemctl daemon-reload
	systemctl start nightly.timer
	await runs nightly 1
	systemctl stop nightly.timer
	finish nightly
	await state nightly inactive
	systemctl start nightly # as on a second host
	runs nightly 1
}

# check_service STATE: the unit has this state while another holder has its lock.
check_service() {
	fresh scheduler
	systemctl daemon-reload
	service other lockersh --lock scheduler 'LOCKER_LOCK=scheduler.other job'
	await runs scheduler.other 1
	systemctl start --no-block scheduler
	await queued scheduler
	state scheduler "$1"
	systemctl stop scheduler
	state scheduler inactive

	systemctl start --no-block scheduler
	await queued scheduler
	[ ! -e /srv/scheduler.runs ]
	touch /srv/scheduler.other.end
	await runs scheduler 1
	await state scheduler active
	lockctl break scheduler
	await runs scheduler 2
	await state scheduler active
	systemctl stop scheduler
	state scheduler inactive
	not lives scheduler
	await free scheduler
}

step_service() {
	unit_from_manual scheduler.service
	check_service active
}

step_notify() {
	unit_from_manual scheduler.service
	unit_from_manual scheduler.service.d/notify.conf
	check_service activating
	prints infinity systemctl show --value -p TimeoutStartUSec scheduler
	rm -r $units/scheduler.service.d # with it, a boot on standby never counts as finished
}

start_slurm() {
	cp scripts/vmtest/slurm.conf /etc/slurm/
	echo CgroupPlugin=autodetect >/etc/slurm/cgroup.conf
	systemctl start munge slurmctld slurmd
	await prints idle sinfo -h -o %t
}

step_slurm() {
	start_slurm
	fresh report
	recipe '#SBATCH --requeue' | sed 's,\./report,job,; s/lockersh/& --failover 20/' >/srv/report.sh
	local id submit=(runuser -u batch -- sbatch --parsable --chdir /srv /srv/report.sh)

	id=$("${submit[@]}")
	await runs report 1
	scancel "$id"
	await free report
	not lives report

	id=$("${submit[@]}")
	await runs report 2
	scontrol suspend "$id"
	prints '' lockersh --lock report --timeout 35 --quiet echo overlap # longer than --failover
	scontrol resume "$id"
	busy report
	prints RUNNING squeue -h -j "$id" -o %T
	lives report

	scontrol requeue "$id"
	await runs report 3
	finish report
	await shows JobState=COMPLETED scontrol show job "$id"
	id=$("${submit[@]}")
	await shows JobState=COMPLETED scontrol show job "$id"
	runs report 3
	systemctl stop slurmd slurmctld munge
}

# Slurm's signal before the time limit saves the job, and the next submission continues it.
step_timelimit() {
	local id log=/home/batch/sim.log
	start_slurm
	lockctl allow-checkpoints batch
	fresh ticking
	as_batch mkdir -p -m 700 ckpt
	install scripts/vmtest/ticking /home/batch/sim
	recipe '#SBATCH --signal' >/srv/sim.sh

	id=$(as_batch sbatch --parsable /srv/sim.sh)
	await shows '^sim.*ckpt$' ls /home/batch/ckpt
	await ticks_after 0 $log
	scontrol update JobId="$id" TimeLimit=2
	await shows JobState=FAILED scontrol show job "$id"
	shows ExitCode=143:0 scontrol show job "$id"
	free sim

	id=$(as_batch sbatch --parsable /srv/sim.sh)
	await ticks_after 1 $log
	touch /srv/ticking.end
	await shows JobState=COMPLETED scontrol show job "$id"
	each_step_once $log
	fresh ticking
	rm /home/batch/ckpt/sim.done
	lockctl allow-checkpoints --revoke
	systemctl stop slurmd slurmctld munge
}

# reinstall OPTION... gives the agent new files from lockctl init, with the same key.
reinstall() {
	rm -rf again
	lockctl init --dir again --key-file lockerd-cluster/server/server.key "$@" lock1 lock2 lock3 >/dev/null
	sh again/agent/install
}

# restart_as USER restarts the agent, which must then run as this user.
restart_as() {
	systemctl restart lockerd
	await lockctl status --admin /run/lockerd/admin.sock
	prints "$1" ps -o user= -p "$(main_pid lockerd)"
}

use_executors() {
	reinstall --executors "$1"
	mkdir -p /etc/lockerd/hooks.d
	echo 'hooks = "/etc/lockerd/hooks.d"' >>/etc/lockerd.toml
	restart_as root
}

drop_executors() {
	reinstall
	rm -r /etc/lockerd/hooks.d
	restart_as lockerd
	rm -r $units/lockerd.service.d # only backups are left
}

# The network of a rootless container needs /dev/net/tun with the mode that udev gives it.
step_podman() {
	local podman=(env XDG_RUNTIME_DIR=/run/batch podman --storage-driver vfs --cgroup-manager cgroupfs --events-backend none)
	install -d -o batch -m 700 /run/batch
	install -D /bin/busybox image/bin/sleep
	tar c -C image . | as_batch "${podman[@]}" import -q - service
	fresh deploy
	service deploy -p KillMode=process --working-directory /home/batch lockersh --lock deploy -- \
		sh -c '"$@" run -d --name service --pull never --cgroups disabled service /bin/sleep 1000 && exec job' - "${podman[@]}"
	await runs deploy 1
	sleep 6 # the age at which lockersh takes a process for a daemon
	systemctl stop deploy
	await free deploy
	not lives deploy
	pgrep -u batch -x slirp4netns
	prints running as_batch "${podman[@]}" inspect -f '{{.State.Status}}' service
	as_batch "${podman[@]}" rm -f -t 0 service
}

step_freeze() {
	mount -o loop /media/volume /mnt
	use_executors procs,fs
	printf '#!/bin/sh\nenv >/run/lockerd/hook.$1\n' >/etc/lockerd/hooks.d/record
	chmod 755 /etc/lockerd/hooks.d/record
	hold frozen
	local group=/sys/fs/cgroup/system.slice/frozen.service
	lockctl freeze --node guest --cgroup $group -- grep -q 'frozen 1' $group/cgroup.events
	grep -q 'frozen 0' $group/cgroup.events
	await grep -q LOCKERD_ORDER /run/lockerd/hook.thaw
	not grep NOTIFY_SOCKET /run/lockerd/hook.*
	lockctl freeze --node guest --tree "$(pid_of frozen)" -- grep -q '^State:.T' "/proc/$(pid_of frozen)/status"
	finish frozen

	lockctl fsfreeze --node guest --timeout 3600 /mnt
	prints 1 sh -c 'freezefs -q /mnt >&2; echo $?'
	drop_executors # the stop thaws
	freezefs -q /mnt
	umount /mnt
}

# The restarted job outlives a restart of lockerd. It still runs in the step "reboot".
step_checkpoint() {
	use_executors checkpoint
	fresh moved
	setsid -f lockersh --lock moved --checkpointable -- job </dev/null >>/srv/moved.log 2>&1
	await runs moved 1
	lockctl checkpoint --lock moved --suspend --file /root/moved.ckpt
	await not lives moved
	lockctl restart --node guest --file /root/moved.ckpt
	systemctl restart lockerd
	lives moved
	await busy moved
}

# None of these jobs has a failover, and the two services know nothing of lockerd.service.
hold_in_every_way() {
	local take='lockersh --failover off --lock' name
	echo "@reboot batch $take by-cron -- /usr/local/bin/job" >/etc/cron.d/held
	echo "@reboot batch $take by-script --for \$\$ && LOCKER_LOCK=by-script /usr/local/bin/job" >>/etc/cron.d/held
	rm /run/crond.reboot
	systemctl restart cron
	setsid -f $take by-login -- job </dev/null >/dev/null 2>&1
	service killed-late -p 'ExecStop=sleep 15' -p KillSignal=KILL $take killed-late -- job
	service slow $take slow 'trap "sleep 10; touch /srv/slow.clean; exit" TERM; job'
	for name in by-cron by-script by-login killed-late slow; do await runs $name 1; done
}

# The unit has the settings of "Under systemd" in docs/reference/checkpoint.md. CRIU is in /media.
start_ticking() {
	lockctl allow-checkpoints batch
	shows '^clock .* ok' as_batch lockctl doctor checkpoint
	install scripts/vmtest/ticking /usr/local/bin/
	as_batch mkdir -m 700 ticking
	cat >$units/ticking.service <<-END
		[Unit]
		After=lockerd.service
		RequiresMountsFor=/media
		[Service]
		User=batch
		WorkingDirectory=~
		ExecStart=sh -c 'exec lockersh --lock ticking --checkpoint ticking -- ticking >>ticking.log 2>&1'
		Restart=on-failure
		KillMode=mixed
		TimeoutStopSec=600
		[Install]
		WantedBy=multi-user.target
	END
	systemctl enable --now ticking
	await ticks_after 0
}

# ticks_after N [LOG] succeeds if the job has taken a step after its Nth restore.
ticks_after() { awk -v n="$1" '/continues from its checkpoint/ { n-- } /^step/ && n == 0 { found = 1 } END { exit !found }' "${2:-/home/batch/ticking.log}"; }

# each_step_once LOG succeeds if no step is lost or repeated, and the clock never goes back.
each_step_once() { awk '/^step/ { if ($2 != ++steps || $4 < last) exit 1; last = $4 }' "$1"; }

check_ticking() {
	local log=/home/batch/ticking.log uptime clock
	await ticks_after 1
	read -r uptime _ </proc/uptime
	clock=$(awk '/^step/ { last = $4 } END { print last }' $log)
	[ "$clock" -gt "${uptime%.*}" ] # the job's clock has been running since the former boot
	systemctl restart ticking       # this checkpoint is made inside the job's namespaces
	await ticks_after 2
	touch /srv/ticking.end
	await state ticking inactive
	each_step_once $log
	not grep clock $log
	prints ticking.done ls /home/batch/ticking
	systemctl disable ticking
	lockctl allow-checkpoints --revoke
}

check_reboot() {
	[ -e /srv/slow.clean ]
	not shows 'ordering cycle' journalctl -b _PID=1 2>/dev/null
	local ready name
	ready=$(systemctl show --value -p ActiveEnterTimestampMonotonic lockerd)
	[ "$ready" -gt 0 ]
	for name in cron systemd-user-sessions; do
		[ "$ready" -le "$(systemctl show --value -p InactiveExitTimestampMonotonic $name)" ]
	done
	for name in by-cron by-script; do
		await runs $name 2
		finish $name
	done
	rm /etc/cron.d/held
	[ ! -e $units/lockerd.service.d ] || drop_executors
}

hold_until_power_loss() {
	fresh scheduler
	unit_from_manual scheduler.service
	systemctl enable --now scheduler
	await runs scheduler 1
	hold pinned --failover off
	sync
}
