package job

import (
	"os"
	"strings"
)

// markName is the environment variable with the marks of all jobs that a process is part of,
// separated by commas.
const markName = "LOCKER_ID"

// Mark returns an environment variable (NAME=VALUE) to pass to [Job.Open]. The variable marks the
// command and its descendants with the ids, so that other processes can find them. It keeps the
// marks of outer jobs. The ids are words without commas.
func Mark(ids ...string) string {
	id := strings.Join(ids, ",")
	if outer := os.Getenv(markName); outer != "" {
		return markName + "=" + outer + "," + id
	}
	return markName + "=" + id
}

// Unmarked returns an environment without the marks, for a process that is part of no job.
func Unmarked(env []string) []string { return changeEnviron(env, []string{markName}) }
