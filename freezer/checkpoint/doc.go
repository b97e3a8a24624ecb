// Package checkpoint writes running processes to a file, and starts them from it again.
//
// Its names may change with each release.
//
//	report, err := checkpoint.Checkpoint(ctx, checkpoint.Order{
//		Target: checkpoint.Tree(4711), File: "/var/jobs/render.ckpt"})
//	...
//	job, err := checkpoint.Restart(ctx, checkpoint.Plan{File: "/var/jobs/render.ckpt"})
//	status, err := job.Wait()
//
// [AtStage] must be called at the beginning of the program's main function.
//
// CRIU (https://criu.org) saves and restores the processes. It stores their state as a directory of
// files, called images. This package packs the images into one file, and writes that file
// atomically. A restart follows the rules of cr_restart(1) of Berkeley Lab Checkpoint/Restart
// (BLCR).
//
// The saved processes are called the job. They form one tree, whose root is called the eldest
// process.
//
// # The file
//
// A checkpoint is stored in a context file: a tar archive, optionally compressed with zstd. Its
// first member is the manifest ([Manifest]). The manifest says what was checkpointed, where and
// when. It also lists the size and the CRC-32C of every other member. The other members, called
// parts, are CRIU's images. A context file can be written to a pipe, and read from one.
//
// By default, CRIU's images and the unfinished file are in a private directory beside the context
// file. The file system therefore needs room for twice the processes' memory. The unfinished file
// is synced and renamed to its final name, and then its directory is synced.
//
// # What becomes of the processes
//
// By default, the processes run on as soon as CRIU has written their images; the file is written
// afterwards. If [Order].Signal names a signal other than SIGCONT, they stay frozen until the file is
// on the disk, and then get that signal.
//
// CRIU freezes the processes with ptrace(2), never with SIGSTOP, so the kernel resumes them if CRIU
// is killed. They may then crash, however: CRIU changes their registers to run code inside them,
// and only CRIU can restore the registers.
//
// While the processes stay frozen, CRIU waits for a file lock that the calling program holds.
// If that program ends, the kernel releases the lock, and CRIU lets the processes run on (see
// [Checkpoint] and criuprocess.go).
//
// CRIU's parent is a shell in its own session. The shell removes the private directory if the
// calling program has ended. If the shell is killed too, the next checkpoint into the same parent
// directory removes the private directory.
//
// # Restart
//
// Every member is read and compared with the manifest before CRIU is started. By default the eldest
// process becomes a child of the calling program, has its old pid, and joins the caller's session
// and process group. Other settings may need helper processes, called stages, between the caller
// and the eldest process. A stage runs the caller's executable (see stage.go). A stage is needed as
// the first process of a new pid namespace, and in the place of a session or group leader that
// was not checkpointed.
//
// # Invariants
//
// A context file is complete, or it does not exist. A checkpoint that fails, or is killed at
// any moment, leaves the processes as they were, running or stopped. There is one
// exception: if CRIU itself is killed, the processes may die. A file that was truncated or
// changed is not restarted, and the error names the damaged member. The class of an [Error]
// tells what has to change before a retry can succeed: the arguments, a temporary condition,
// the file or the host.
//
// The contents of the job's open files are not saved. A restart opens these files again by their names.
// The exceptions are deleted files, runtime files ([RuntimeFile]) and the files of a [TempDir].
// A child that is not yet reaped keeps its status, or the checkpoint fails.
// All pids are as seen in the caller's pid namespace.
//
// Checkpoints and restarts need root, or a CRIU that has CAP_CHECKPOINT_RESTORE (see [Find]). With
// the latter, a user can save only that user's own processes, and they get no capability at a restart.
//
// A restart runs, with the caller's rights, what the context file contains. So a file that other users
// could have written is refused, unless [Plan].Trusted is set (see [Trust]). The checksums detect damage,
// but not a deliberate change.
package checkpoint
