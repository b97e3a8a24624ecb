package testjob

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
)

const (
	// mountPoint is where hosts see the directory of a Site. The file scripts/sudoers names it too.
	mountPoint = "/run/jobs"
	binDir     = mountPoint + "/bin"
	systemPath = "/usr/local/bin:/usr/bin:/bin"
)

// A Shape is one way in which a command starts its workers.
type Shape struct {
	Name    string
	Command []string
	Workers int
	Root    bool // root runs lockersh; otherwise an ordinary user does
	Closes  bool // the workers inherit no descriptors but the standard ones
}

// Shapes lists the shapes of jobs that users run.
var Shapes = []Shape{
	{Name: "plain", Workers: 1, Command: []string{"worker", "1"}},
	// The status 1 does not show that a signal was the cause.
	{Name: "trap", Workers: 1, Command: []string{"bash", "-c", "trap 'exit 1' TERM; worker 1 & wait"}},
	{Name: "make", Workers: 2, Command: []string{"make", "-j2", "-f", binDir + "/Makefile"}},
	{Name: "python", Workers: 1, Closes: true, Command: []string{"python3", "-c", "import subprocess; subprocess.run(['worker', '1'])"}},
	{Name: "setsid", Workers: 1, Command: []string{"sh", "-c", "setsid -w worker 1 stubborn; true"}},
	{Name: "sudo", Workers: 1, Closes: true, Command: []string{"sudo", "-n", binDir + "/worker", "1"}},
	{Name: "su", Workers: 1, Root: true, Command: []string{"su", "-s", "/bin/sh", "-c", binDir + "/worker 1; true", "nobody"}},
}

// Probe is a job that ends as soon as the judge has seen its start.
var Probe = Shape{Name: "probe", Command: []string{"true"}}

// CheckPrograms returns an error if a program is missing that the shapes need.
func CheckPrograms() error {
	for _, name := range []string{"bash", "flock", "make", "python3", "setsid", "su", "sudo"} {
		has := func(dir string) bool {
			_, err := exec.LookPath(filepath.Join(dir, name))
			return err == nil
		}
		if !slices.ContainsFunc(filepath.SplitList(systemPath), has) {
			return fmt.Errorf("the jobs need %s in %s: install it", name, systemPath)
		}
	}
	return nil
}
