// Package history keeps a server's record of ended holds, of waits that got no lock, and of
// administrators' actions.
//
// Every server derives the same records from the log. [Store.Apply] appends them to a block in memory,
// and a goroutine writes whole blocks to small bbolt files, the segments. Each block says which span of
// the log it covers. A span without a readable block is a gap, so no failure has to be recorded.
// A [Reader] asks the other servers for such spans, and [Reader.Fetch] copies them for good.
//
// A run's output is a record of its own. The list of jobs takes the open failures from the table, and the recent
// runs from an index in memory, which reads the records as a query does.
//
// # Invariants
//
//   - Store.Apply never waits for the disk, and no error of this package stops a server.
//   - bbolt only writes, and only to undamaged files of this process. Reads check every length.
//   - A record has the same [Position] on all servers, and after a replay of the log.
//   - A query moves through the positions in one direction. So it returns no record twice, even where
//     blocks overlap.
//   - Only Source.Output shows the records with output, and only after its caller has accepted the run.
//   - A hold that exists when a query begins is returned once, as running or as ended.
package history
