// Package netfs has what lockerd knows about network file systems. A lock orders processes, but the
// kernel of each host has a cache between its processes and the file server. That cache has three effects
// (nfs(5), "Data and metadata coherence"):
//
//   - Names and sizes may be a minute old. So a new holder refreshes its view: see [Refresh] and [Files.Refresh].
//   - A write reaches the server some time after write(2). So a holder flushes before its release: see [Files.Flush].
//   - A host that is cut off sends its pending writes when it returns, even for a killed process. So the
//     lock of such a job must not fail over: see [Writers].
//
// The refresh and the flush must cost other jobs nothing. They take no delegations, and spare [Neighbours].
//
// A call on such a file system may block for as long as its server is away. Only a function that says
// "never asks a server" is safe in a goroutine that has other duties. A [Task] runs the others.
//
// Only NFS was measured. On other systems than Linux, the package finds no network file system.
package netfs
