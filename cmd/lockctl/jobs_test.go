package main

import (
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
)

func TestOnlyASuccessInTheRecentPastIsWithinTheTime(t *testing.T) {
	for age, late := range map[time.Duration]bool{25 * time.Hour: true, time.Hour: false, -5 * time.Second: false, -time.Hour: true} {
		at := time.Now().Add(-age).UnixMilli()
		for _, j := range []api.Job{{Laggard: &api.Laggard{Succeeded: at}}, {LastSuccess: &api.Record{Ended: at}}} {
			if isLate(j, 24*time.Hour) != late {
				t.Errorf("a success of the age %v is late: %v", age, !late)
			}
		}
	}
}
