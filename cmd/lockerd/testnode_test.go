package main

import (
	"bufio"
	"errors"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

// testNodeCommand returns a shell's script, in which $0 is lockerd, and the directory for its temporary files.
func testNodeCommand(t *testing.T, script string) (cmd *exec.Cmd, tmp string) {
	cmd, tmp = exec.CommandContext(t.Context(), "sh", "-c", script, os.Args[0]), t.TempDir()
	cmd.Env = append(os.Environ(), "TEST_MAIN_OF_LOCKERD=1", "TMPDIR="+tmp, "LOCKERD_CONFIG=/dev/null/ignored")
	return cmd, tmp
}

func wantEmpty(t *testing.T, dir string) {
	t.Helper()
	left, err := os.ReadDir(dir)
	if err != nil || len(left) > 0 {
		t.Errorf("the node has left %v: %v", left, err)
	}
}

func TestTestNodeAnswersItsInput(t *testing.T) {
	const ready = `^IPCLOCKER_HOST=127\.0\.0\.1:\d+\n(\w+=.*\n)+ok\n`
	for _, c := range []struct {
		script, input string
		code          int
		want          string
	}{
		{`exec "$0" --test-node`, "break a\nstop\n", 0, ready + `error cannot break the lock "a": it is not held\nerror unknown command: .*\n$`},
		{`exec "$0" --test-node`, strings.Repeat("x", maxTestLine+1), 64, ready + `lockerd: a line of the input has more than .*\n$`},
		{`exec "$0" --test-node --port 0`, "", 64, `^lockerd: .*leave out the other options\n$`},
		{`TMPDIR=/dev/null exec "$0" --test-node`, "", 69, `^lockerd: start a lock server: .*/dev/null.*\n$`},
	} {
		cmd, tmp := testNodeCommand(t, c.script)
		cmd.Stdin = strings.NewReader(c.input)
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != c.code || !regexp.MustCompile(c.want).Match(out) {
			t.Errorf("%s: got %v and\n%swant %d and %q", c.script, err, out, c.code, c.want)
		}
		wantEmpty(t, tmp)
	}
}

// The input stays open, as it does if the killed test has forked.
func TestTestNodeEndsWithItsKilledTest(t *testing.T) {
	cmd, tmp := testNodeCommand(t, `"$0" --test-node; exit`)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	theirInput, input, err1 := os.Pipe()
	output, theirOutput, err2 := os.Pipe()
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	defer input.Close()
	defer output.Close()
	cmd.Stdin, cmd.Stdout = theirInput, theirOutput
	if err := errors.Join(cmd.Start(), theirInput.Close(), theirOutput.Close(), output.SetDeadline(time.Now().Add(time.Minute))); err != nil {
		t.Fatal(err)
	}
	if _, err := bufio.NewReader(output).ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait() // it was killed
	if _, err := io.ReadAll(output); err != nil {
		t.Fatal("the node has not ended: ", err)
	}
	wantEmpty(t, tmp)
}

func FuzzAnswerTest(f *testing.F) {
	f.Add("break a\nbreak \x00\r\n\nbreak")
	f.Fuzz(func(t *testing.T, input string) {
		var out strings.Builder
		err := answerTest(strings.NewReader(input), &out, errors.New)
		lines := 0
		for range strings.Lines(input) {
			lines++
		}
		if got := strings.Count(out.String(), "\n"); err == nil && got != lines {
			t.Errorf("%d lines got %d answers: %q", lines, got, out.String())
		}
	})
}
