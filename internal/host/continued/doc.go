// Package continued finds the processes of continued jobs by the pids that they know.
//
// Such a job may have a pid namespace of its own, but it keeps the name of its host. So a host name and a bare
// pid, which is all that a client of IPC::Locker sends, may mean one of its processes.
//
// A search of /proc after every death would delay all hand-overs. So the first process of such a namespace
// announces itself with a shared lock (fcntl(2)) on one byte of its network namespace's file. A node reaches that
// file from every sandbox, the kernel translates the owner's pid, and the lock ends with the namespace.
//
// # Invariant
//
// On a host without a continued job, [Find] reads no process.
package continued
