package waitnews

import (
	"bufio"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/creack/pty"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// Two jobs wait for a lock. The first one has no terminal, and stays silent.
func TestLongWaitIsExplainedOnATerminal(t *testing.T) {
	testenv.Slow(t)
	cmd := shtest.StartNode(t)(t, "sh", `lockersh --lock $A true; take
		lockersh --lock $A true 2>mail & await queued
		lockersh --lock $A true & read line; drop; wait; cat mail; echo end`)
	terminal, err := pty.Start(cmd)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { terminal.Close(); _ = cmd.Wait() }()
	screen := bufio.NewReader(terminal)
	want := regexp.MustCompile(fmt.Sprintf(`^lockersh: waiting: \S+ is held by \S+_%d_\S* \(for .*\); your place is 2 of 2; a run usually takes \d`, cmd.Process.Pid))
	if line, err := screen.ReadString('\n'); !want.MatchString(line) {
		t.Fatalf("got %q, %v; want %v", line, err, want)
	}
	fmt.Fprintln(terminal)
	if rest, _ := screen.ReadString(0); strings.TrimSpace(rest) != "end" {
		t.Errorf("got %q, want no further message", rest)
	}
}
