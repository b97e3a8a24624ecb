package work

import (
	"reflect"
	"testing"

	"github.com/lockerd/lockerd/cmd/internal/docker"
)

// The scripts of package holder set these fields themselves, so they cannot notice one that is left out here.
func TestTheRelaysReportFillsEachFieldOfTheEvent(t *testing.T) {
	report := reflect.ValueOf(reportOf(docker.Report{Work: []string{"db"}, Stays: true, Trouble: "no answer", Pin: "db", Unpaused: "db"}))
	for _, field := range reflect.VisibleFields(report.Type()) {
		if report.FieldByIndex(field.Index).IsZero() {
			t.Errorf("holder.RelayReport.%s is not taken from the report", field.Name)
		}
	}
}
