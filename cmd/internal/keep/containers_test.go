package keep

import (
	"reflect"
	"testing"

	"github.com/lockerd/lockerd/cmd/internal/docker"
)

// The scripts of package holder set these fields themselves, so they cannot notice one that the driver leaves out.
func TestTheRelaysReportFillsEachFieldOfTheEvent(t *testing.T) {
	event := reflect.ValueOf(containersOf(docker.Report{Work: []string{"db"}, Stays: true, Trouble: "no answer"}))
	for i := range event.NumField() {
		if event.Field(i).IsZero() {
			t.Errorf("holder.Containers.%s is not taken from the report", event.Type().Field(i).Name)
		}
	}
}
