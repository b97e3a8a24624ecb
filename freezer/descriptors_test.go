package freezer

import (
	"context"
	"errors"
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// startDetachedFreeze freezes four processes until the test ends, and returns the freeze's ID.
func startDetachedFreeze(t *testing.T) (id string) {
	t.Helper()
	v := startTreeOfFour(t)
	r := startRole(t, fmt.Sprintf("requester %d 10m true", v.pid()))
	if _, err := fmt.Sscanf(r.line(t), "frozen %d %s", new(int), &id); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := ThawID(context.Background(), id); err != nil {
			t.Error(err)
		}
		awaitThaw(t)
	})
	return id
}

// withFreeDescriptors calls f while this process can open only n more descriptors.
func withFreeDescriptors(t *testing.T, n int, f func()) {
	t.Helper()
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 1000, Max: limit.Max}); err != nil {
		t.Fatal(err)
	}
	var taken []int
	defer func() {
		for _, fd := range taken {
			_ = unix.Close(fd)
		}
		_ = unix.Setrlimit(unix.RLIMIT_NOFILE, &limit)
	}()
	for {
		fd, err := unix.Open(os.DevNull, unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			break
		}
		taken = append(taken, fd)
	}
	for ; n > 0 && len(taken) > 0; n-- {
		_ = unix.Close(taken[0])
		taken = taken[1:]
	}
	f()
}

// A program that has run out of descriptors gets an error, and not the answer that nothing is frozen.
func TestLackOfDescriptorsDoesNotHideAFreeze(t *testing.T) {
	needIsolation(t)
	id := startDetachedFreeze(t)
	for free := range 4 {
		withFreeDescriptors(t, free, func() {
			if states, err := List(""); len(states) != 1 && !errors.Is(err, unix.EMFILE) {
				t.Errorf("List with %d free descriptors: got %v, %v; want the freeze or %v", free, states, err, unix.EMFILE)
			}
			if g, err := Adopt("", id); err == nil {
				g.Close()
				<-g.Done()
			} else if !errors.Is(err, unix.EMFILE) {
				t.Errorf("Adopt with %d free descriptors: got %v, want success or %v", free, err, unix.EMFILE)
			}
		})
	}
}

func TestClosedGuardKeepsNoDescriptor(t *testing.T) {
	needIsolation(t)
	id := startDetachedFreeze(t)
	var guards []*Guard // keeps the garbage collector from closing their sockets
	withFreeDescriptors(t, 10, func() {
		for range 20 {
			g, err := Adopt("", id)
			if err != nil {
				t.Fatalf("after %d closed connections: %v", len(guards), err)
			}
			guards = append(guards, g)
			g.Close()
			<-g.Done()
		}
	})
}
