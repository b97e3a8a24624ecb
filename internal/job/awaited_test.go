package job

import (
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// awaitInit returns 0 as soon as the process with pid 1 waits for this process.
func awaitInit() int {
	for deadline := time.Now().Add(testTimeout); WaitsForUs(1) == ""; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			fmt.Println("WaitsForUs(1) is empty, although pid 1 waits for this process")
			return 1
		}
	}
	if state := WaitsForUs(1 << 30); state != "" {
		fmt.Printf("got %q for a pid that is not an ancestor, want an empty text\n", state)
		return 1
	}
	return 0
}

func TestFirstProcessOfAContainerWaitsForUs(t *testing.T) {
	testenv.Need(t, testenv.WaitChannels)
	if !ownPIDs {
		t.Skip("run this test as root: it needs a new pid namespace")
	}
	// The final exit keeps the shell from replacing itself with the program.
	cmd := exec.Command("unshare", "--pid", "--mount-proc", "--kill-child", "sh", "-c", `"$0" awaited; exit $?`, os.Args[0])
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}
