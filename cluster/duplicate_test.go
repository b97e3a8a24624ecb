package cluster

import (
	"errors"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
)

// startSingle starts a server with the configuration of the single server s1.
func (l *lan) startSingle(ip string) *lanHost {
	return l.start(Config{Name: "s2", Advertise: "s1", DataDir: l.t.TempDir(), LogStore: LogStoreBolt, HistoryAge: -1, BootstrapExpect: 1}, ip)
}

func TestSimulatedCopyOfASingleServerStops(t *testing.T) {
	inLAN(t, 1, func(t *testing.T, l *lan) {
		second := l.startSingle("192.0.2.2")
		l.within(5*time.Second, "the copy stops", func() bool { return errors.Is(second.Err(), ErrRemoved) })
		got := l.all[0].try("db")
		if got.Code != schema.Granted {
			t.Errorf("the first server answers %+v, want a grant", got)
		}
	})
}

func TestSimulatedSingleServerWithJobsWarnsOfAnotherAtItsAddress(t *testing.T) {
	inLAN(t, 1, func(t *testing.T, l *lan) {
		l.setName("s1", "192.0.2.2")
		second := l.startSingle("192.0.2.2")
		second.awaitReady()
		second.try("db")
		for _, step := range []struct{ ip, severity string }{{"192.0.2.1", api.Warning}, {"192.0.2.2", ""}} {
			l.setName("s1", step.ip)
			time.Sleep(addressCheckEvery + time.Second)
			got := finding(t, second.Node, "another server answers")
			if got.Severity != step.severity || second.Err() != nil {
				t.Errorf("s1 is %s: got %+v, %v; want a running server, and the severity %q", step.ip, got, second.Err(), step.severity)
			}
		}
	})
}
