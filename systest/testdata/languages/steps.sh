# Runs inside a job. It drains its host and pauses all locks, and then takes a lock with each client.
lockctl drain --host "$(uname -n)" >/dev/null 2>&1
lockctl pause '*' >/dev/null 2>&1
lockersh --lock a --try echo lockersh
node -e 'import("./lockerd.mjs").then(({ withLock }) => withLock("b", () => console.log("node"), { options: ["--try"] }))'
"$PYTHON" -c 'import lockerd; lockerd.Lock("c", 0)(print)("python")'
lockctl reserve f --reason test --try --for 1m >/dev/null
echo reserve
. ./lockerd.sh
lockerd_lock -n d
echo shell
unset LOCKER_HOLDS
(
	lockerd_lock -n e
	echo subshell
	lockerd_unlock
)
lockerd_unlock
