// Package simulation searches for a breach of the rule that a lock moves only on evidence. It consists of tests.
//
// Its names may change with each release.
//
// Real servers, agents and clients run in virtual time, and so do the rules and the driver of lockersh: packages
// holder, jobtree and keep. The kernels, the network, the container engines, the relay, the runner, package job and
// the authentication of clients are models.
//
// The judge is the checker of a run. A story is a reproducer, which the search has shrunk to a few jobs and faults.
// An excuse is an exception to a promise, and quotes the sentence that documents it. For an overlap, a loss or a stuck
// lock, that sentence must be in the manual. Other excuses may quote a comment in the code.
//
//	search_test.go             the seeds, the goals that they must reach, and the summary
//	search_commands_test.go    the commands of the table that are goals, and the others
//	search_stories_test.go     the stored stories that reach rare goals
//	revert_test.go             a search of its own, in which the only server restarts or goes back in time
//	repeat_test.go             what makes a seed repeat exactly
//	plan_test.go               the generator: a seed gives a plan, which can be printed, read and shortened
//	plan_options_test.go       the options of jobs
//	plan_faults_test.go        the primitive faults
//	plan_dense_test.go         more faults for half of the seeds
//	plan_overlaps_test.go      sequences of faults that chance seldom draws
//	plan_operator_test.go      the faults that are commands of lockctl
//	plan_run_test.go           one run of a plan, and the moments of its faults
//	check_safety_test.go       the promises about what must never happen
//	check_requests_test.go     the promises to a job that has not begun
//	check_progress_test.go     the promises about what must happen in time
//	check_alarms_test.go       what lockctl status --check and lockctl jobs --check must say of holds and waits
//	check_results_test.go      what they must say of the ends of jobs
//	check_calls_test.go        what must follow a sync, a power switch, a checkpoint or a look that fails
//	check_access_test.go       what the nodes must let a holder do, and must refuse a stranger
//	check_excuses_test.go      the exceptions from these promises
//	check_contact_test.go      the network, and when each job was out of contact
//	check_room_test.go         whether a lock has room for a request
//	check_stops_test.go        when hosts were drained, slots stopped and pools capped
//	check_operator_test.go     the promises of an operator's commands
//	check_views_test.go        what lockctl expect, lockctl locks and the servers' digests must say
//	check_turns_test.go        whose turn it is in a fair pool
//	check_timeline_test.go     the periods of such a history
//	near_*_test.go             for each excuse, a case that it covers, and similar ones that it must not
//	model_*_test.go            the models
//	testdata/stories           the stories of TestRareFates
//
// docs/develop/testing.md says how to run the search, and how to read a failure.
package simulation
