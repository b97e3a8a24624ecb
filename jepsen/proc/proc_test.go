package proc

import (
	"path/filepath"
	"testing"
)

// StartExcused excuses its own process, however early that process ends. It excuses neither the
// process before it nor the one after it.
func TestStartExcusedCoversExactlyOneProcess(t *testing.T) {
	p := &Proc{Name: "brief", Path: "/bin/false", Log: filepath.Join(t.TempDir(), "log")}
	for i, c := range []struct {
		start func(func(func() error) error) error
		want  int
	}{{p.StartExcused, 0}, {p.Start, 1}, {p.StartExcused, 1}, {p.Start, 2}} {
		if err := c.start(func(f func() error) error { return f() }); err != nil {
			t.Fatal(err)
		}
		<-p.Ended()
		if i == 1 {
			continue // StartExcused itself has to record this end
		}
		if got := p.EndedAlone(); len(got) != c.want {
			t.Errorf("after start %d: EndedAlone is %q, want %d processes", i+1, got, c.want)
		}
	}
}
