// Package holders compares lockersh with "etcdctl lock" in two tests, which stop and kill the holders
// of a lock. The caller starts the clusters. The tests run the programs of the two systems, and use
// none of their Go packages.
//
// In this package, a "lock client" is a lockersh or etcdctl process, and its "command" is the
// program that it runs under the lock. A "locker" is one system under test: a kind of lock client,
// together with the servers that it uses.
//
// [Counter] lets many processes add 1 to a number in a file, under the lock, and counts the lost
// additions. Some holders are stopped between their read and their write, for longer than any
// lease. The test stops the command together with its lock client. A closed laptop lid, the
// migration of a virtual machine, a frozen cgroup or SIGSTOP to a job has the same effect. If only
// the command stops, the lock client keeps the lease alive, and neither system loses anything.
//
// [Death] kills holders, and measures the time until the next command runs.
//
// Invariants:
//
//   - Only lock clients and their descendants get signals. SIGSTOP and SIGKILL go through a pidfd
//     where the kernel has that, so they cannot reach a later process with the same pid.
//   - No process stays stopped, however this one ends.
//   - All times come from CLOCK_MONOTONIC. [Death] measures from just before it kills the holder
//     to the very start of the next command.
//   - A test passes only if it has measured something, and could have found a fault. For
//     example, the processes of [Counter] must lose additions when they use no lock.
package holders
