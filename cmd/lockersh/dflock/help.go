package dflock

const helpText = `dflock - flock for many hosts

Usage: dflock [OPTION]... FILE COMMAND [ARGUMENT]...
       dflock [OPTION]... FILE -c TEXT
       dflock [OPTION]... DESCRIPTOR

dflock has the command line of flock(1). It takes the lock of a lockerd cluster
whose name is the real path of the file, and then the kernel's lock of that
file. One path is one lock on all hosts, so keep flock for each host's own
files. FILE may be a directory, and is created if it does not exist.

With a command, the lock lasts as long as the command, and the processes that
inherit its descriptor. With a descriptor, the lock lasts until -u, or until
the last copy of that descriptor is closed.

While no server answers, a call with a descriptor waits, unless it has -n or
-w. Every other call fails. IPCLOCKER_HOST or client.toml names the servers.

Options:
  -x, --exclusive               exclude all other holders; this is the default,
                                and -e means the same
  -s, --shared                  share the lock with other holders that give -s
  -u, --unlock                  end the lock of the descriptor
  -n, --nonblocking             do not wait for a busy lock; --nb means the same
  -w, --timeout SECONDS         wait at most this long, such as 90 or 0.5; 0
                                means -n, and --wait means the same
  -E, --conflict-exit-code N    the status if -n or -w gives up (default 1)
  -o, --close                   do not pass the descriptor to the command, so
                                that the lock ends with the command itself
  -F, --no-fork                 run the command in the process of dflock
  -c, --command TEXT            after FILE: run TEXT with $SHELL -c
      --fcntl                   take an open file description lock of fcntl(2),
                                in place of a lock of flock(2)
      --start BYTES             like --fcntl, from this offset; the cluster's
                                lock always covers the whole file
      --length BYTES            like --fcntl, for this many bytes
      --verbose                 say how long the wait took, or that it failed
  -h, --help                    print this text
  -V, --version                 print the version

Examples:
  dflock -n /run/lock/report.lock ./report --all
  exec 9>/run/lock/deploy.lock; dflock -w 60 9 || exit

Exit status: that of the command, or 0 for a descriptor. Otherwise 1 or that of
-E for a busy lock, 64 for a wrong command line, 65, 66, 71 or 73 for trouble
with the file, 69 if the command cannot start or the cluster is unavailable, 75
if no server has answered within the time of -w, and 76 for a lost lock.
`
