// Package self lets a program ask for its own checkpoint at a moment that suits it. It also
// contains the server that makes such checkpoints.
//
//	restored, err := self.Checkpoint(ctx, "/var/jobs/state.ckpt", self.Stay)
//	switch {
//	case err != nil: // the program continues, and there is no new file
//	case restored: // a restart: open connections again, look at the time
//	default: // the file is safe
//	}
//
// The file is a context file of package checkpoint. cr_restart(1) starts the program from it.
// The program continues in the same call, which returns a second time. The program can be
// restarted from the same file several times, and the call returns in each copy. To tell the
// copies apart, use [Ask]: the field Restart of its result differs for each restart.
//
// # Protocol
//
// A server that runs as root makes the checkpoint. It listens at the UNIX stream socket that
// the environment names in [SocketVariable]. A process with a connection to the outside cannot
// be checkpointed, so the answer comes by a pipe (pipe(2)) that the program makes for it:
//
//	program                                    server
//	pipe, connect
//	"ckpt [exit] PIPE PATH\n"             ->
//	                                      <-   "ok\n", or "failed ERRNO TEXT\n"
//	close                                      waits for the end of the connection
//	reads from the pipe                        checkpoints
//	                                           opens /proc/PID/fd/PIPE:
//	                                      <-   "running\n", "restored WORD\n", or "failed ERRNO TEXT\n"
//
// PIPE is the decimal descriptor number of either end of the pipe, in the process that made the
// connection. PATH is the rest of the line: an absolute path of at most [MaxPath] bytes. If the
// request has the word "exit", all processes of the job are killed when the file is safe.
//
// The program must keep both ends of the pipe open until it has read an answer. It may give up
// waiting, since a killed server never answers, but it must still not close the pipe. Suppose that
// it did, and that a new pipe got the same descriptor number. A slow server would then write its
// late answer into the new pipe.
//
// The line "restored" is written by the process that restarts the program. WORD differs for each
// restart. The server is not saved in the file, and a restart needs no server.
//
// # Permissions
//
// The server checkpoints the whole process tree of the job. The caller must be in that tree. The
// server identifies the caller by the socket (SO_PEERCRED in unix(7)). Root may checkpoint any
// job. Another user may checkpoint a job if all its processes belong to this user, have no
// capabilities, and can be traced. The file is written with the user's rights.
//
// # Signals
//
// [SIGCKPT] and [SIGCKPTEXIT] ask a program to checkpoint itself at a moment that suits the
// program. Their default action kills a process. So send them only to a process for which
// [Catches] returns true. A Go program gets them with [Notify].
//
// # Invariants
//
// The server drops a caller that does not send its request and close the connection within
// [Options.Patience]. A server makes one checkpoint at a time. It opens files and writes into pipes
// only for a caller that belongs to the job. That caller must also be root, or own the first
// process of the job, from which all its other processes descend.
package self
