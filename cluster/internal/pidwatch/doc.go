// Package pidwatch tells clients when processes of any host have ended.
//
// A watch passes through a chain of [Source] values, and its reports come back the same way:
//
//	client's node          leader                      node of the process's host
//	Dispatcher ─ Channel ► Dispatcher ─── Channel ───► Local
//	(finds the leader)     (finds the host: Directory)
//
// Watches exist only in memory, and end with the connection that brought them. When a connection has
// ended or the leader has changed, the [Dispatcher] before the gap starts them again.
//
// # Invariants
//
//   - A process has ended only if its own node says so, or the table says that its boot is over.
//   - The first report "alive" has a birth, which names the boot and the start time. From then on, the
//     watch is for that process alone, whatever becomes of its pid and its host's name.
//   - Before that, a watch carries its age. A process that is younger has reused the pid, and does not count.
//   - A name and a pid with which a process in a container holds or waits mean that process (containers.go).
//   - A watch writes nothing to the log, and an idle one sends nothing.
//   - Reports are passed on with mutexes held, so no part holds its mutex while it calls a Source.
package pidwatch
