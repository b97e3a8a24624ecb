// Package filelock takes the kernel's locks of files, and finds out when one has ended.
//
// Both kinds of lock here belong to an open file description. They end at an unlock, or when the last descriptor of that
// description is closed, in whatever process. So an observer must not keep such a descriptor, and needs other evidence:
//
//   - A probe is another description of the file. If it gets an exclusive lock, all other locks have ended.
//   - /proc/locks lists each lock of flock(2) with the process that has taken it. That tells shared locks apart.
//     Outside the host's pid namespace, the list leaves out the locks of processes that have ended.
//   - /proc/PID/fdinfo lists the locks of each description that a process has open.
package filelock
