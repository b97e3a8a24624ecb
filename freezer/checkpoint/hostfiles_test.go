package checkpoint

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"testing"
)

func TestFilesAboutAnotherProcessAreNoObstacle(t *testing.T) {
	needCRIU(t)
	other := exec.Command("sleep", "600")
	err := other.Start()
	if err != nil {
		t.Fatal(err)
	}
	endOther := func() {
		_ = other.Process.Kill()
		_ = other.Wait()
	}
	defer endOther()
	j := startScript(t, fmt.Sprintf(`exec 3</proc/%d/status 4</proc/%[1]d/task 5</proc/$$/comm 6</proc/sys/kernel/ostype; echo begun
		until [ -e end ]; do :; done; echo "[$(cat <&3)] [$(cat <&5)] [$(cat <&6)]"`, other.Process.Pid))
	file, _ := j.save(t)
	endOther()
	restart(t, Plan{File: file})
	err = os.WriteFile(j.path("end"), nil, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	j.await(t, "the job's result", func() bool { return len(j.lines()) > 1 })
	if !slices.Contains(j.lines(), "[] [sh] [Linux]") {
		t.Errorf("got %q, want only the other process's file to be empty", j.lines())
	}
}

func TestThreadOfAZombieInAnOlderFileIsIgnored(t *testing.T) {
	old := &Manifest{Root: 7, Processes: []Process{{PID: 7, Threads: []int{8}}, {PID: 9, Ended: true, Threads: []int{0}}}}
	text, err := old.encode()
	if err != nil {
		t.Fatal(err)
	}
	m, err := decodeManifest(text)
	if err != nil || len(m.Processes[0].Threads) != 1 || len(m.Processes[1].Threads) != 0 {
		t.Errorf("got %+v and the error %v, want a thread only in the living process", m, err)
	}
}
