package simulation

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
)

const storyFolder = "testdata/stories"

// rareGoals has the goals that few seeds reach, by the stored story that reaches them. TestRareFates checks that it does.
var rareGoals = map[string][]string{
	"a-cap-closes-a-deadlock":                                            {"command FindDeadlocks"},
	"a-command-ends-while-its-worker-runs":                               {"step WorkStays"},
	"a-drain-spares-the-steps-of-a-job-while-slots-are-in-use-elsewhere": {sparedStep, "command NoteElsewhere", "fault drain-farm"},
	"a-step-on-a-drained-host-waits-for-its-own-job":                     {"site deadlock"},
	"a-flush-outlasts-the-notice-of-a-break":                             {"step NoticeOver"},
	"a-lock-rule-moves-the-lock-of-each-kind-of-holder":                  {"rule command", "rule program", "rule stdio", "rule for"},
	"a-program-dies-in-a-pod-that-its-node-has-found-late":               {"call locate-fails"},
	"a-program-dies-while-its-node-is-in-doubt":                          {"call watch-doubts"},
	"a-program-hangs-up-and-returns":                                     {"command HangUp"},
	"a-restarted-pod-syncs-for-its-killed-predecessor":                   {"command NoteGone", "command Synced", "fault restart-pod", "call waiter-syncs"},
	"a-saved-job-is-killed-at-its-restart":                               {"command Suspend", "command Resume", "cause resumed", "fault move"},
	"a-script-renews-its-limit-while-its-agent-is-down":                  {"access LOCK"},
	"a-shepherd-moves-its-hold-through-a-server":                         {"access MOVE"},
	"a-silent-host-is-switched-off-while-its-jobs-are-hard-to-pause":     {"cause power-switch", "fault continue", "fault hang-engine"},
	"an-operator-extends-one-reservation-and-shortens-another":           {"command Extend", "fault extend"},
	"an-operator-forgets-a-schedule":                                     {"command DropSchedules", "fault unschedule"},
	"the-checkpoint-of-a-drained-job-fails":                              {"command Stay"},
	"the-checkpoint-of-a-preemptible-job-fails":                          {"call checkpoint-fails"},
	"the-checkpoint-of-a-preempted-job-hangs":                            {"fault hang-checkpoint", "call checkpoint-hangs"},
	"the-power-switch-of-a-living-host-fails":                            {"call switch-fails", "fault cut-rack"},
	"the-sync-for-a-killed-writer-fails":                                 {"call sync-of-all-fails", "call sync-of-device-fails", "fault no-memory"},
}

func readStory(t *testing.T, name string) fatePlan {
	t.Helper()
	story, err := os.ReadFile(filepath.Join(storyFolder, name+".txt"))
	nodetest.Must(t, err)
	plan, err := parsePlan(string(story))
	nodetest.Must(t, err)
	return plan
}

// tryStoriesOfMissedGoals saves the many seeds that a rare goal would need.
func (s *fateSearch) tryStoriesOfMissedGoals(t *testing.T) {
	for _, name := range slices.Sorted(maps.Keys(rareGoals)) {
		plan := readStory(t, name)
		if overlap(rareGoals[name], s.missed()) {
			t.Run("story="+name, func(t *testing.T) { s.try(t, plan, "") })
		}
	}
}
