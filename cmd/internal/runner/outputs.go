package runner

import (
	"io/fs"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/holding/batch"
)

// outputs are the files that the command has inherited from the caller of lockersh, on this host or on an earlier one.
type outputs struct {
	inherited []fs.FileInfo // see checkpoint.Order.Inherited
	mixedLog  string        // the path of our standard error, if the command repeats work into it
}

// inheritOutputs notes our own outputs, which a new command gets.
func (r *runner) inheritOutputs() {
	for _, f := range []*os.File{os.Stdout, os.Stderr} {
		info, err := f.Stat()
		if err == nil {
			r.outputs.inherited = append(r.outputs.inherited, info)
		}
	}
}

// continueOutputs notes the inherited outputs of a restored command, and names those into which it repeats work.
func (r *runner) continueOutputs(m *checkpoint.Manifest, repeats bool) {
	log, _ := os.Stderr.Stat() // nil is the same as no file
	for _, p := range m.Positions {
		if !p.Inherited {
			continue
		}
		info, err := os.Stat(string(p.Path))
		if err != nil || slices.ContainsFunc(r.outputs.inherited, func(known fs.FileInfo) bool { return os.SameFile(known, info) }) {
			continue
		}
		r.outputs.inherited = append(r.outputs.inherited, info)
		if repeats {
			r.warnOfMixedOutput(string(p.Path))
		}
		if repeats && os.SameFile(info, log) {
			r.outputs.mixedLog = string(p.Path)
		}
	}
	for _, path := range m.Logs {
		info, err := os.Stat(string(path))
		if err == nil {
			r.outputs.inherited = append(r.outputs.inherited, info)
		}
	}
	r.inheritOutputs()
}

func (r *runner) warnOfMixedOutput(path string) {
	r.say("%s may have lines of both runs, and may lack lines of other programs, because the job repeats work there and inherited output is never cut; "+
		"for an exact result, redirect it inside the command", quote(path))
}

// repeatWarning is for the command's end. A command that repeats work may have overwritten our lines in the log.
func (r *runner) repeatWarning() {
	if r.outputs.mixedLog != "" {
		r.say("the job has repeated work after a checkpoint, and " + filesStay)
		r.warnOfMixedOutput(r.outputs.mixedLog)
	}
}

// leaveOutputs lets the caller's next command write behind the job's output. lockersh does that too, but does not wait
// for a slow file server.
func (r *runner) leaveOutputs() {
	if r.Dir != "" {
		batch.CatchUp(unix.Stdout)
		batch.CatchUp(unix.Stderr)
	}
}
