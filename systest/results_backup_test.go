package systest

import (
	"testing"

	"github.com/lockerd/lockerd/systest/farm"
)

func TestResultsOfJobsSurviveABackupAndItsRestore(t *testing.T) {
	t.Parallel()
	v := newVault(t, farm.Options{})
	awaitLatestFormat(t, v.farm)
	v.expect(0, "", "lockersh --lock night/backup true; lockersh --lock night/noisy false || lockctl dismiss night/noisy --for 1h")
	v.expect(1, "", "lockersh --lock night/report false || lockersh --lock night/report true; lockersh --lock night/noisy false")
	v.contents("save 0.backup")
	v.wipe()
	v.contents("restore 0.backup --data-dir $DATA")
	v.startAndSave("1.backup")
	v.expect(1, `NOT OK: 1 of 3(?s:.*)night/report: \S+ false has failed`, "lockctl jobs night/ --check")
	v.expect(0, "OK: 0 of 1", "lockctl jobs night/backup --check --within 1h")
	v.expect(0, "OK: 0 of 3 .* Silenced: 1", "lockctl dismiss night/report; lockctl jobs night/ --check")
}
