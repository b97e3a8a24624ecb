package main

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestGroupGetsAccessAlthoughTheSocketCannotBeGivenAway(t *testing.T) {
	job := filepath.Join(t.TempDir(), "job")
	engine, err := os.CreateTemp("", "engine-") // t.TempDir may be closed to other users
	if err != nil {
		t.Fatal(err)
	}
	defer os.Remove(engine.Name())
	defer engine.Close()
	err = errors.Join(engine.Chmod(0o660), os.WriteFile(job, nil, 0o600))
	if err != nil {
		t.Fatal(err)
	}
	if copyAccess(engine.Name(), engine.Name()) != nil {
		t.Skip("other users cannot enter TMPDIR")
	}
	_ = engine.Chown(4711, os.Getegid()) // without the right to do so, the test has only one user
	testenv.WithoutCapabilities(t, func() { err = copyAccess(engine.Name(), job) })
	if info, _ := os.Stat(job); err != nil || info.Mode() != 0o660 {
		t.Errorf("got the error %v and the mode %v, want the mode of the engine's socket", err, info.Mode())
	}
}
