package main

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/internal/host/filelock"
)

// resolveTime limits the look at a path. People ask about a lock when a file server hangs.
const resolveTime = 2 * time.Second

// fileLockHint is for a name under which nothing is held. dflock names a lock after the file's real path, so a script
// that locks /var/lock/x usually holds /run/lock/x. The result names that lock if it is held, and is otherwise empty.
func (p *program) fileLockHint(ctx context.Context, typed string) string {
	found := make(chan string, 1)
	go func() { found <- lockOfFile(typed) }() // if the file system hangs, this ends with the program
	var name string
	select {
	case name = <-found:
	case <-time.After(resolveTime):
	case <-ctx.Done():
	}
	if name == "" || name == typed {
		return ""
	}
	t, _ := ask(ctx, p, with((*admin.Client).Locks, admin.LockQuery{Lock: name})) // without an answer, there is no hint
	if len(t.Holds) == 0 {
		return ""
	}
	return fmt.Sprintf("the file %s is locked under the name %s: give that name", plain(typed), plain(name))
}

// lockOfFile returns the name of dflock's lock for a path on this host, or "".
func lockOfFile(path string) string {
	whole, err := filepath.Abs(path)
	if err != nil {
		return ""
	}
	file, err := filepath.EvalSymlinks(whole)
	if err != nil && filepath.IsAbs(path) { // only the holder's host needs to have the file
		file, err = filepath.EvalSymlinks(filepath.Dir(whole))
		file = filepath.Join(file, filepath.Base(whole))
	}
	if err != nil {
		return ""
	}
	return filelock.NameOf(file)
}
