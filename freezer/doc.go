// Package freezer freezes processes and file systems of this host for a while. It thaws them
// again even if the program that asked for the freeze is killed.
//
//	err := freezer.FreezeThaw(ctx, freezer.Order{Targets: []freezer.Target{freezer.Machine()}},
//		func() error { return os.Rename("library.new", "library") })
//
// [AtGuard] must be the first call in the program's main function. Freezing requires root. An
// [Order] says what to freeze, and for how long. The program that gives the order is the
// requester. A separate process, the guard, freezes and thaws for it.
//
// # Processes
//
// The kernel freezes a cgroup of version 2 as a whole, including processes that join it later,
// and no process notices. If the target is not a cgroup, its processes get SIGSTOP at the
// freeze and SIGCONT at the thaw. Parents are stopped before their children and continued after
// them, so that a frozen parent does not see a child stop (waitpid(2) with WUNTRACED). A parent
// that is not frozen sees its child stop. A process that waits with WCONTINUED, or catches
// SIGCONT, notices the thaw. Processes may fork during the freeze, so the guard scans /proc
// repeatedly, until a whole pass finds no running process of the targets.
//
// Some processes are never stopped: init, kernel threads, guards and the requester. The
// requester's ancestors are stopped only if the order sets Ancestors. A process that was
// stopped before the freeze stays stopped after the thaw. A process in uninterruptible sleep
// cannot be stopped, and the freeze fails. If the order allows a partial freeze, the freeze
// succeeds, and the [Report] lists the process.
//
// # File systems
//
// The kernel freezes a file system (FIFREEZE, ioctl_fs(2)). All earlier writes are then on the
// disk, in a consistent state. A process that writes waits for the thaw in uninterruptible
// sleep. Reading goes on. Unlike Tru64 UNIX, Linux blocks every write, even if it does not make
// a file longer.
//
// All mounts of a file system are frozen together, including bind mounts and btrfs subvolumes.
// If an order names several file systems, they are frozen one after the other, the most recently
// mounted one first. If one cannot be frozen, none stays frozen. A file system cannot be
// unmounted while a guard keeps it frozen. The guard refuses to freeze a file system that the
// operating system needs, or that the program responsible for the thaw needs ([ErrProtected]).
// It recognises these file systems by their device number, so another mount point makes no
// difference.
//
// [FreezeFS], [ThawFS] and [QueryFS] are for freezes that outlive the requester. The kernel
// does not report which file systems are frozen. So QueryFS reads the journals of the guards
// (see below), and tries a remount that changes no options: the kernel refuses it if the file
// system is frozen. On file systems where such a remount has side effects, QueryFS does not try
// it.
//
// A file system freeze that has begun cannot be cancelled. A deadline or a thaw takes effect
// only after all writes are on the disk. Do not kill a guard while it thaws a btrfs: the file
// system would be thawed, but read-only until it is mounted again.
//
// # The guard
//
// A program that freezes could be killed before it thaws. So another process, the guard,
// freezes and thaws ([Start]). The guard runs the requester's program, is locked in memory, and has
// its own session. Before it freezes anything, it sets its timer and opens the cgroups and file
// systems of the order. It thaws at the deadline, when the requester calls [Guard.Thaw], or when the
// requester ends and so closes its socket to the guard. A requester that is stopped, or hangs, leaves
// that socket open. For this case an order can have a Lease: the guard then also thaws when the
// requester has not called [Guard.Renew] for that long. If the order sets Detach, the freeze is
// detached: it outlives the requester, up to its deadline. Other programs find a freeze with
// [List], and connect to its guard with [Adopt].
//
// A guard lists what it freezes in a journal, a write-ahead log in a directory on tmpfs. If the
// guard is killed, the requester thaws everything in the journal. If both are killed, the next
// program that calls [Start] or [Recover] does it.
//
// [Guard.Prepare] lets the guard check an order, and refuse it, before anything is frozen. So
// a caller can prepare several hosts first, and freeze them at the same time if none refuses.
//
// # The executor
//
// A daemon that freezes on behalf of other programs, such as lockerd, uses an [Executor]. The
// Executor starts a separate guard for each order. A companion of the guard runs the host's hooks:
// programs that prepare applications for the freeze, and let them go on afterwards. If any guard of the host is killed, the Executor thaws
// at once what that guard had frozen.
//
// # Invariants
//
// The thaw sends SIGCONT to exactly the processes that the freeze stopped. The guard first opens
// a pidfd for a process, then reads the process's start time, and sends signals only through
// that pidfd. So it never signals a reused pid. [Recover] does the same.
//
// The guard opens the mount point of each file system before the freeze, keeps it open, and uses
// it for the thaw. Recover has to open a mount point again. It thaws only if the device number,
// type and source of the file system match the journal.
//
// The guard writes each step to the journal before it takes the step. After an error nothing is
// frozen, unless the error is [ErrNotThawed].
//
// No two guards freeze the same target: the second one is refused with [ErrHeld], or with
// [ErrAlreadyFrozen] for a file system.
//
// If another program thaws a target, the whole freeze ends with [ErrBroken] as soon as the
// guard notices. For a cgroup, the guard notices this at once, because the kernel reports it.
// For ext2, ext3, ext4, xfs and btrfs it polls, and notices within about a second. For other
// file systems and for processes it notices at the thaw. If another program thaws a file system
// and freezes it again within that second, the guard takes the new freeze for its own, and later thaws it.
//
// Pids are those of our pid namespace, and /proc must show the same namespace. Guards in other
// pid namespaces, such as containers, may use the same journal directory. Each guard keeps a
// file lock on its journal, so every namespace can see whether the guard is alive. For file
// systems and cgroups, the guard's namespace does not matter: a second freeze is refused, and a
// program in any namespace can thaw and recover these targets. But stopped processes can be
// recognised and continued only from the guard's own namespace. When a pid namespace ends,
// its guards end too. Then an [Executor] that watches the directory thaws what they had frozen.
// Without an executor, the next program that starts a guard with the same journal directory does
// it.
package freezer
