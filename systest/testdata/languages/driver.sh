# Runs the commands of languages_test.go with the shell client. The client must work with
# these options and with any IFS.
set -euC
IFS=:
. "$CLIENT"
ld_system_config=/dev/null
ld_repeat_time=${REPEAT:-$ld_repeat_time}

lost=''
trap 'lost=1 trapped=1' USR1
while :; do
	trapped=''
	if ! IFS=' ' read -r command wait; then
		[ -n "$trapped" ] || exit 0
		continue
	fi
	case $command in
	lock)
		lost=''
		case $wait in
		'') set -- ;;
		0) set -- -n ;;
		*) set -- -w "$wait" ;;
		esac
		if lockerd_lock "$@" -s USR1 -- "$NAME"; then echo "locked $lockerd_fence"; else echo "failed $?"; fi
		wait # must not wait for the client's background process
		;;
	await-loss)
		until [ -n "$lost" ]; do sleep 0.05; done
		echo lost
		;;
	held) if lockerd_held; then echo "${lost:+signalled, }yes"; else echo no; fi ;;
	unlock-in-subshell) (lockerd_unlock) && echo done ;;
	unlock) if lockerd_unlock; then echo unlocked; else echo "failed $?"; fi ;;
	esac
done
