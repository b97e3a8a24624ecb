// Package jepsen breaks real lockerd clusters on purpose, and checks what their clients were
// told. Its command is jepsen/cmd/jx.
//
// Its names may change with each release.
//
// A run starts lockerd processes. Each has its own virtual host: a network namespace, and a file
// system on a loop device. Clients work on locks, while the run injects faults. A seed determines
// the schedule of the faults. At the end, the run heals all faults and checks the history.
//
// # What a verdict is based on
//
// Each operation gets two time stamps, one before it is sent, and one after it has returned.
// All time stamps are from one clock of one process. An operation has one of these outcomes:
//
//	ok    the cluster confirmed it
//	fail  it certainly had no effect
//	info  unknown; it may take effect at any later time, or never
//
// The checks use each ok and each fail exactly as the client recorded it, with one exception.
// IPC::Locker's original protocol has no fences, so the checks take the fences from the servers'
// event streams (/v1/events). If the streams have gaps and do not show the fence, the operation
// counts as info.
//
// The streams also show what became of info operations. The checks also compare the streams with
// each other and with what clients were told, and look for missing fences. A stream with gaps
// cannot prove that something did not happen.
//
// A verdict is pass, fail or undecided. Undecided is not a pass, and has its own exit status.
//
// # What a run leaves behind
//
// Nothing but its results. A run has its own network, mount and pid namespaces. Its disks are files
// in memory without a directory entry. Its other temporary files are on a tmpfs that only the run
// has mounted. So the kernel removes everything when the run's process ends. Only a frozen file
// system could survive. The jx process that started the run thaws it. If that process was killed too,
// "jx sweep" does.
package jepsen
