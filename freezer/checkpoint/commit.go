package checkpoint

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
)

// A restart changes the contents of the job's files only at its commit: when CRIU has restored the processes, and before their
// first step. CRIU waits in its hook meanwhile. The job would notice SIGSTOP and SIGCONT, and anybody could end such a stop too early.

// awaitCommit adds the hook to the order, if the commit has anything to do. The caller must pass the result of the
// restore through finish.
func (p *Plan) awaitCommit(o *restoreOrder, private *privateDir, outputs []Position, widened *widenedFiles) (finish func(error) error, err error) {
	if p.Commit == nil && len(outputs) == 0 && len(*widened) == 0 {
		return func(err error) error { return err }, nil
	}
	dir, removeDir, err := hookDir(private, p.File)
	if err != nil {
		return nil, err
	}
	var h hook
	err = h.prepare(dir)
	if err != nil {
		closeAll(h.frozen, h.verdict)
		removeDir()
		return nil, err
	}
	o.Args = append(o.Args, h.arguments()...)
	var undo func()
	var failure error
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer closeAll(h.verdict)
		err := h.await()
		if err != nil { // the restore has failed earlier
			return
		}
		if p.Commit != nil {
			undo, failure = p.Commit()
		}
		if failure == nil {
			failure = cutBack(outputs)
		}
		if failure == nil {
			failure = widened.narrow()
		}
		if failure == nil {
			failure = h.release()
		}
	}()
	return func(err error) error {
		closeAll(h.frozen)
		<-done
		removeDir()
		if err == nil {
			return nil
		}
		neverRan := failure != nil || errors.Is(err, errCRIU)
		if neverRan && undo != nil {
			undo()
		}
		if failure != nil {
			return failure
		}
		return err
	}, nil
}

// hookDir returns a directory from which CRIU can run the hook. The images may be on a file system with noexec.
func hookDir(private *privateDir, file string) (dir *privateDir, remove func(), err error) {
	if allowsPrograms(private.dir) {
		return private, func() {}, nil
	}
	places := append(slices.Clone(tempDirs), os.TempDir(), filepath.Dir(file))
	i := slices.IndexFunc(places, allowsPrograms)
	if i < 0 {
		return nil, nil, errors.New("there is no place for a script that CRIU must run: set TMPDIR to a directory that allows programs")
	}
	dir, err = newPrivateDir(places[i])
	if err != nil {
		return nil, nil, err
	}
	dir.prefix = dir.dir // as in Restart
	return dir, dir.remove, nil
}

// repeats reports whether the job has run since its checkpoint.
func (p *Plan) repeats(m *Manifest) bool { return m.RanOn || p.Repeats }

// outputsToCut returns the positions, with their present paths, in the files of its own that a job which repeats work only overwrites.
// If the job has not run since its checkpoint, further bytes are those of another program, and stay.
func (p *Plan) outputsToCut(images string, m *Manifest, relocations []Relocation) (outputs []Position, err error) {
	if !p.repeats(m) || len(m.Positions) == 0 {
		return nil, nil
	}
	uses, err := readFileUses(images)
	for _, then := range m.Positions {
		use, path := uses[string(then.Path)], relocate(string(then.Path), relocations)
		isOutput := !then.Inherited && use.overwritten && !use.appended
		if isOutput && !use.read && !p.accepts(path) {
			then.Path = Path(path)
			outputs = append(outputs, then)
		}
	}
	return outputs, err
}

// cutBack gives the files their saved sizes. The job may write less this time, and would leave a tail of its earlier run.
func cutBack(outputs []Position) error {
	for _, then := range outputs {
		info, err := os.Stat(string(then.Path))
		if err == nil && info.Size() > then.Size {
			err = os.Truncate(string(then.Path), then.Size)
		}
		if err != nil {
			return fmt.Errorf("cut the job's output back to its saved size: %w", err)
		}
	}
	return nil
}
