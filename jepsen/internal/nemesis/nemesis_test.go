package nemesis

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/jepsen/internal/db"
	"github.com/lockerd/lockerd/jepsen/internal/proc"
)

func TestNodesAreRestartedAsByTheUnit(t *testing.T) {
	unit, err := os.ReadFile("../../../deploy/lockerd.service")
	if err != nil {
		t.Fatal(err)
	}
	final := strings.Fields(regexp.MustCompile(`(?m)^RestartPreventExitStatus=(.*)`).FindStringSubmatch(string(unit))[1])
	for _, status := range slices.Concat(final, []string{"0", "2", "64", "69", "70", "74", "78", "98"}) {
		n := &db.Node{Proc: &proc.Proc{Path: "sh", Args: []string{"-c", fmt.Sprint("exit ", status)}, Log: os.DevNull}}
		err := n.Proc.Start(func(start func() error) error { return start() })
		if err != nil {
			t.Fatal(err)
		}
		<-n.Ended()
		if want := status == "0" || slices.Contains(final, status); staysDown(n) != want {
			t.Errorf("status %s: the node stays down: %v, want %v", status, !want, want)
		}
	}
}
