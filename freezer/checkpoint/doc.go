// Package checkpoint writes running processes to a file, and starts them from it again.
//
//	report, err := checkpoint.Checkpoint(ctx, checkpoint.Order{
//		Target: checkpoint.Tree(4711), File: "/var/jobs/render.ckpt"})
//	...
//	job, err := checkpoint.Restart(ctx, checkpoint.Plan{File: "/var/jobs/render.ckpt"})
//	status, err := job.Wait()
//
// [AtStage] must be called at the beginning of the program's main function. CRIU
// (https://criu.org) saves and restores the processes, and writes a directory of images. This
// package makes one safe file of that directory. Its restart follows the rules of cr_restart(1)
// of Berkeley Lab Checkpoint/Restart (BLCR).
//
// # The file
//
// A checkpoint is stored in a context file: a tar archive, optionally compressed with zstd. Its
// first member is the manifest ([Manifest]). The manifest says what was checkpointed, where and
// when. It also has the size and the CRC-32C of every other member. The other members are
// CRIU's images. A context file can be written to a pipe, and read from one.
//
// By default, CRIU's images and the unfinished file are in a private directory beside the
// context file. So there has to be room for twice the processes' memory. When all data is on
// the disk, the file gets its name. Then its directory is synced too.
//
// # What becomes of the processes
//
// If the processes are to run on, they do so as soon as CRIU has their images; the file is
// written afterwards. If they are to get a signal other than SIGCONT, they stay frozen until
// the file is on the disk. CRIU freezes them with ptrace(2), never with SIGSTOP. So the kernel
// lets them run on if CRIU is killed. But they may die then: CRIU changes their registers to
// run code inside them, and only CRIU can restore the registers.
//
// While the processes stay frozen, CRIU waits for a file lock that the calling program holds.
// If that program ends, the kernel releases the lock, and CRIU lets the processes run on (see
// [Checkpoint] and criuprocess.go).
//
// CRIU's parent is a shell in its own session. The shell removes the private directory if the
// calling program has ended. If the shell is killed too, the next checkpoint into the same
// place removes the directory.
//
// # Restart
//
// Every member is read and compared with the manifest before CRIU is started. The eldest
// process is the one from which all other saved processes descend. By default it is our child,
// has its old pid, and joins our session and process group. Other settings may need one or more
// helper processes between us and the eldest process. The helpers run this program (see
// stage.go). A helper is the first process of a new pid namespace, or it replaces a session or
// group leader that was not checkpointed.
//
// # Invariants
//
// A context file is complete, or it does not exist. A checkpoint that fails, or is killed at
// any moment, leaves the processes as they were: those that ran run on. There is one
// exception: if CRIU itself is killed, the processes may die. A file that was truncated or
// changed is not restarted, and the error names the damaged member. The class of an [Error]
// tells what has to change before a retry can succeed: the arguments, a temporary condition,
// the file or the host.
//
// File contents are not saved. A restart opens the files again by their names. Process numbers
// are those of our pid namespace. Checkpoints and restarts need root.
//
// A restart runs, as root, what the file contains. So a file that other users could have
// written is refused, unless [Plan].Trusted is set (see [Trust]). The checksums detect damage,
// but not a deliberate change.
package checkpoint
