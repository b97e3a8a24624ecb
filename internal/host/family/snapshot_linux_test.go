package family

import (
	"os"
	"os/exec"
	"slices"
	"syscall"
	"testing"
)

// startChild returns a child of this process that lasts as long as the test.
func startChild(t *testing.T, place syscall.SysProcAttr) *Holder {
	c := exec.Command("cat")
	c.SysProcAttr = &place
	input, err := c.StdinPipe()
	if err == nil {
		err = c.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = input.Close(); _ = c.Wait() })
	h := Find(ID{PID: int32(c.Process.Pid)})
	if h == nil {
		t.Fatal("the child is not found")
	}
	return h
}

// firstLook returns the keepers of the first claim in a new picture.
func firstLook(t *testing.T, prepare func(*Snapshot), claims ...*Claim) (pids []int32) {
	var picture Picture
	s, err := picture.Look(claims)
	if err != nil {
		t.Fatal(err)
	}
	prepare(s)
	picture.Update(s, claims)
	for p := range picture.Keepers(claims[0]) {
		pids = append(pids, p.PID)
	}
	return pids
}

func TestSiblingIsNoOrphanBesideHoldersInSessionsOfTheirOwn(t *testing.T) {
	if os.Getpid() == 1 {
		t.Skip("this process is a reaper")
	}
	holder := startChild(t, syscall.SysProcAttr{Setpgid: true})
	startChild(t, syscall.SysProcAttr{Setpgid: true, Pgid: int(holder.PID)})
	claims := []*Claim{{Holder: holder}}
	for range 8 {
		claims = append(claims, &Claim{Holder: startChild(t, syscall.SysProcAttr{Setsid: true})})
	}
	for range 10 { // the order of a map must not matter
		if got := firstLook(t, func(*Snapshot) {}, claims...); got != nil {
			t.Fatalf("the claim is kept by %v", got)
		}
	}
}

// The second child is where an orphan of the holder would be if this process were a subreaper.
func TestSingleLookMissesNoOrphanBelowASubreaperOfTheSameSession(t *testing.T) {
	holder := startChild(t, syscall.SysProcAttr{Setpgid: true})
	orphan := startChild(t, syscall.SysProcAttr{Setpgid: true, Pgid: int(holder.PID)})
	got := firstLook(t, func(s *Snapshot) { s.AssumeReapers(holder) }, &Claim{Holder: holder})
	if !slices.Equal(got, []int32{orphan.PID}) {
		t.Errorf("the claim is kept by %v, want %d", got, orphan.PID)
	}
}
