package proc

import (
	"path/filepath"
	"syscall"
	"testing"
	"time"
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

func TestEndAfterAWithdrawnExcuseIsReported(t *testing.T) {
	for _, c := range []struct {
		name string
		then func(*Proc)
		want int
	}{
		{"withdrawn", func(p *Proc) { p.WithdrawExcuse(0) }, 1},
		{"still valid", func(p *Proc) { p.WithdrawExcuse(time.Hour) }, 0},
		{"given again", func(p *Proc) { p.WithdrawExcuse(0); p.Excuse() }, 0},
		{"not given by a withdrawal", func(p *Proc) { p.WithdrawExcuse(0); p.WithdrawExcuse(time.Hour) }, 1},
		{"ended before", func(p *Proc) { p.Kill(); p.WithdrawExcuse(0) }, 0},
	} {
		p := &Proc{Name: "sleeper", Path: "/bin/sleep", Args: []string{"60"}, Log: filepath.Join(t.TempDir(), "log")}
		if err := p.StartExcused(func(f func() error) error { return f() }); err != nil {
			t.Fatal(err)
		}
		c.then(p)
		_ = p.Signal(syscall.SIGKILL)
		<-p.Ended()
		if got := p.EndedAlone(); len(got) != c.want {
			t.Errorf("%s: EndedAlone is %q, want %d processes", c.name, got, c.want)
		}
	}
}
