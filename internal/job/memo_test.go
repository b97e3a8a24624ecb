package job

import (
	"context"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"
	"testing"
	"time"
)

// leaveMemo is the stand-in for stopForMemo.
func leaveMemo(_ context.Context, j *Job, _ []byte) {
	if text := os.Getenv("WRAP_MEMO"); text != "" {
		j.SetMemo(text)
		j.SetMemo("a later text")
		_ = syscall.Kill(os.Getppid(), syscall.SIGCONT)
	}
}

// stopForMemo is a wrapper that stops until its stand-in has run. It returns the memo or an error's text.
func stopForMemo() string {
	j, err := Prepare(Options{Argv: []string{"sleep", "60"}, Shepherd: true, Pause: func(bool) {}})
	if err == nil {
		err = j.Open(nil, nil)
	}
	if err != nil {
		return err.Error()
	}
	defer KillBelow()
	continued := make(chan os.Signal, 1)
	signal.Notify(continued, syscall.SIGCONT)
	_ = syscall.Kill(os.Getpid(), syscall.SIGSTOP)
	<-continued
	return j.Memo()
}

func TestContinuedWrapperHasTheMemoOfItsStandIn(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("shepherds run only on Linux")
	}
	const path = "/nfs/caf\xe9"
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	wrapper := exec.CommandContext(ctx, os.Args[0])
	wrapper.Env = append(os.Environ(), "WRAP_MEMO="+path)
	got, err := wrapper.Output()
	if err != nil || string(got) != path {
		t.Errorf("got %q and %v, want %q", got, err, path)
	}
}
