package checkpoint

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

func TestHangingRestoreEndsAndKeepsTheFile(t *testing.T) {
	criu := needCRIU(t)
	j := startRole(t, "count", "600")
	file, _ := j.save(t)
	j.kill()
	hangs := filepath.Join(t.TempDir(), "criu")
	if err := os.WriteFile(hangs, []byte("#!/bin/sh\nexec sleep 600\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	_, err := Restart(t.Context(), Plan{File: file, CRIU: &CRIU{Path: hangs}, Timeout: 100 * time.Millisecond})
	if e, ok := errors.AsType[*Error](err); !ok || e.Class != Temp || e.Errno != syscall.ETIMEDOUT {
		t.Fatalf("got %v, want a timeout of the class temp", err)
	}
	checkNoPrivateDirs(t, filepath.Dir(file))
	restart(t, Plan{File: file, CRIU: criu})
	j.awaitProgress(t)
}
