package work

import (
	"reflect"
	"testing"

	"github.com/lockerd/lockerd/cmd/internal/docker"
)

// The scripts of package holder set these fields themselves, so they cannot notice one that is left out here.
func TestTheRelaysReportFillsEachFieldOfTheEvent(t *testing.T) {
	event := reportOf(docker.Report{Work: []string{"db"}, Stays: true, Trouble: "no answer", Pin: "db", Unpaused: "db"})
	event.Outside, event.Asking = true, true // these describe only containers that have no relay
	report := reflect.ValueOf(event)
	for _, field := range reflect.VisibleFields(report.Type()) {
		if report.FieldByIndex(field.Index).IsZero() {
			t.Errorf("holder.RelayReport.%s is not taken from the report", field.Name)
		}
	}
}
