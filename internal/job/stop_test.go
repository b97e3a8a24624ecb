package job

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
)

// stopAndCount stops this process again and again, and writes one byte after each stop. The loop
// runs outside the main thread, because the kernel prefers the main thread for a signal to the
// process. On that thread, the test would pass even if stopSelf used kill(2).
func stopAndCount() {
	runtime.LockOSThread()
	go func() {
		for {
			stopSelf()
			_, _ = os.Stdout.WriteString(".")
		}
	}()
	select {}
}

func TestNothingRunsBetweenStopSelfAndTheStop(t *testing.T) {
	out, err := os.Create(filepath.Join(t.TempDir(), "out"))
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	cmd := exec.Command(os.Args[0], "stop")
	cmd.Stdout = out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }()
	for continued := range int64(100) {
		var status syscall.WaitStatus
		if _, err := syscall.Wait4(cmd.Process.Pid, &status, syscall.WUNTRACED, nil); err != nil || !status.Stopped() {
			t.Fatalf("got status %#x, %v; want a stop", status, err)
		}
		if info, err := out.Stat(); err != nil || info.Size() != continued {
			t.Fatalf("after %d SIGCONTs, stopSelf has not returned exactly as often (%v)", continued, err)
		}
		_ = cmd.Process.Signal(syscall.SIGCONT)
	}
}
