package options

import (
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/settings/clientconfig"
)

func TestDefaultFailoverAppliesWhereItCan(t *testing.T) {
	at := site{goos: "linux", Config: clientconfig.Config{Lockersh: []clientconfig.Default{{Name: "failover", Value: "1m"}}}}
	for line, want := range map[string][2]time.Duration{ // the failover and the lease
		"c":                               {time.Minute, 0},
		"--fail c":                        {time.Minute, 0}, // this is --fail-on-deadlock
		"--failover 10 c":                 {10 * time.Second, 0},
		"--failover OFF c":                {0, 0},
		"--exec c":                        {0, 0},
		"--for 1":                         {0, 0},
		"--lease 5 c":                     {0, 5 * time.Second},
		"--checkpoint d c":                {time.Minute, 0},
		"--checkpoint d --failover off c": {0, 0},
	} {
		args := strings.Fields("--lock x " + line)
		s, err := at.parse(args)
		if err == nil {
			s, err = at.addDefaults(s, args)
		}
		if err != nil {
			t.Errorf("%s: %v", line, err)
		} else if got := [2]time.Duration{s.locker.Failover, s.locker.Lease}; got != want {
			t.Errorf("%s: got the failover and lease %v, want %v", line, got, want)
		}
	}
}

func TestJobWithCheckpointsGetsAFailoverTimeAndNoLease(t *testing.T) {
	for line, want := range map[string][2]time.Duration{ // the failover and the lease
		"--checkpoint d c":                {batchFailover, 0},
		"--checkpoint d --failover 10 c":  {10 * time.Second, 0},
		"--checkpoint d --failover off c": {0, 0},
		"--checkpoint d --lease 5 c":      {0, 5 * time.Second},
		"--checkpointable c":              {0, 0},
	} {
		s, err := Parse(strings.Fields("--lock x "+line), false)
		if got := [2]time.Duration{s.locker.Failover, s.locker.Lease}; err != nil || got != want {
			t.Errorf("%s: got the failover and lease %v, %v; want %v", line, got, err, want)
		}
	}
}
