# run.sh LINE MODE LOCK runs one line of the corpus in a new directory. It prints all that a user could notice.
line=$1 mode=$2 lock=$3
corpus=${0%/*} top=/run/corpus-work/$lock
log=$top/log
export HOME=/run/corpus-work LC_ALL=C TMPDIR=$top/tmp NODE_PATH=/run/dockerode/node_modules PYTHONDONTWRITEBYTECODE=1
rm -rf "$top"
mkdir -p "$top/work" "$TMPDIR"
cd "$top/work" || exit
sh "$corpus/prepare.sh"
echo 'an earlier run' >"$log"

# collect is what --log promises: it appends both outputs to the log, however the command writes them.
collect() {
	local status
	exec 9> >(exec cat >>"$log" 3<&- 4>&-)
	"$@" >&9 2>&1 9>&-
	status=$?
	exec 9>&-
	return $status
}
case $mode in
alone) front= ;;
plain) front="lockersh --lock $lock --" ;;
joined) front="lockersh --lock $lock" ;;
collected) front=collect ;;
log) front="lockersh --lock $lock --log $log --" ;;
docker) front="lockersh --lock $lock --docker --" ;;
esac

# The outputs are pipes, as under cron and CI runners. Descriptor 8 ends with the last process that writes the log.
{
	{
		(eval "${line/@ /$front }") 8>&7 7>&- </dev/null
		echo "status $?" >"$top/status"
	} 2>&1 >&5 5>&- | cat >"$top/errors" 5>&- 7>&-
} 7>&1 5> >(cat >"$top/output"; touch "$top/ended") | cat
until [ -e "$top/ended" ]; do sleep 0.01; done

show() { echo "-- $1"; if [ "$(wc -c <"$top/$1")" -gt 4000 ]; then cksum <"$top/$1"; else cat "$top/$1"; fi; }
# Only a daemon can write after lockersh has ended.
[ ! -e gone ] || [ "$mode" != log ] || timeout 10 sh -c 'until grep -q late "$0"; do sleep 0.01; done' "$log"
cat "$top/status"
show output
show errors
show log
echo '-- files'
find . "$TMPDIR" -printf '%p %m\n' -type f -exec cksum {} \; | sort
case $line in *docker-case*)
	echo '-- containers'
	for id in $(docker ps -aq); do
		docker inspect -f '{{.Name}} {{.State.Status}} {{.State.ExitCode}} restart={{.HostConfig.RestartPolicy.Name}}' "$id"
	done | sort
	docker ps -aq | xargs -r docker rm -f >/dev/null
	;;
esac
