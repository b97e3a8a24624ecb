# Runs as a child of a holder. It drains its host and pauses all locks, and then takes a lock.
lockctl drain --host "$(uname -n)" >/dev/null 2>&1
lockctl pause '*' >/dev/null 2>&1
lockersh --lock a --try echo child
