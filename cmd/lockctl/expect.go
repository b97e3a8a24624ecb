package main

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/settings/timespan"
	"github.com/lockerd/lockerd/transport"
)

// expectation is the JSON of lockctl expect.
type expectation struct {
	OK bool `json:"ok"`
	api.Service
	ExpectedRunning  int `json:"expected_running"`
	ExpectedStandbys int `json:"expected_standbys"`
}

func (e *expectation) lacksHolders() bool  { return e.Running < e.ExpectedRunning }
func (e *expectation) lacksStandbys() bool { return e.Standbys < e.ExpectedStandbys }

func (p *program) expectCommand() *cobra.Command {
	var q admin.ServiceQuery
	var e expectation
	var lock, minAge string
	var quiet bool
	c := &cobra.Command{
		Use:   "expect LOCK",
		Short: "Check that a service runs now, and has its standbys",
		Long: `expect is the check for a service that holds a lock under a job name. The exit status is 0 if enough of its
holders are known to run, and enough of its standbys could take over. It is 1 if something is missing, and 69
if the cluster cannot tell. Past failures make no difference, so the check passes again when the service has
recovered. It cannot see that a running program hangs. For scheduled jobs, use lockctl jobs --check --within.`,
		Example: `  lockctl expect scheduler --standbys 1 --min-age 1m
  lockctl expect gpu --job inference --running 4`,
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if lock != "" {
				args = append(args, lock)
			}
			q.MinAge, err = timespan.Parse(cmp.Or(minAge, "0s"))
			switch {
			case err != nil:
				return fmt.Errorf("--min-age: %w", err)
			case q.MinAge < 0:
				return errors.New("--min-age cannot be negative")
			case len(args) != 1:
				return errors.New("expect takes the name of one lock, as in: lockctl expect scheduler")
			case args[0] == "":
				return errors.New("the name of the lock is empty; is a variable not set?")
			case e.ExpectedRunning < 0 || e.ExpectedStandbys < 0:
				return errors.New("--running and --standbys cannot be negative")
			case e.ExpectedRunning == 0 && e.ExpectedStandbys == 0:
				return errors.New("--running 0 would always pass, because the number is a minimum; add --standbys, or expect a holder")
			}
			q.Lock, q.User = transport.ToUTF8(args[0]), transport.ToUTF8(q.User)
			p.chooseAdminSocket(cmd.Context(), sameNode) // the admin socket also shows the locks that lock rules hide
			e.Service, err = ask(cmd.Context(), p, with((*admin.Client).Service, q))
			if err != nil {
				return p.demotion.checkError(err)
			}
			e.OK = !e.lacksHolders() && !e.lacksStandbys()
			switch {
			case e.OK && quiet:
			case p.json:
				err = p.printJSON(e)
			default:
				p.printExpectation(e, q)
			}
			if e.Holds+e.Queue == 0 {
				p.noteNoPrefix("expect", args...)
			}
			if err == nil && !e.OK {
				return exitStatus(exitRefused)
			}
			return err
		},
	}
	f := c.Flags()
	f.StringVar(&lock, "lock", "", "the `name` of the lock, in place of the argument")
	f.Var((*jobName)(&q.Job), "job", "the service's `name` of lockersh --job (default: the name of the lock)")
	f.StringVar(&q.User, "user", "", "count only the holders and standbys of the user with this `name`")
	f.IntVar(&e.ExpectedRunning, "running", 1, "expect at least this `number` of holders that are known to run")
	f.IntVar(&e.ExpectedStandbys, "standbys", 0, "expect at least this `number` of standbys that could take over")
	f.StringVar(&minAge, "min-age", "", "count only the holds that have lasted this `time`, such as 1m; this finds a crash loop")
	f.BoolVar(&quiet, "quiet", false, "print nothing if all is well, as cron wants it")
	return c
}

// printExpectation prints one line for the monitor, and then the reasons for what is missing.
func (p *program) printExpectation(e expectation, q admin.ServiceQuery) {
	name, running := plain(e.Lock), "running"
	if e.Job != e.Lock {
		name = plain(e.Job) + " under " + name
	}
	if q.MinAge != 0 {
		running += " for at least " + duration(q.MinAge.Milliseconds())
	}
	if e.OK {
		fmt.Fprintf(p.out, "OK: %s has %d %s, and %d on standby.\n", name, e.Running, running, e.Standbys)
		return
	}
	var missing, reasons []string
	if e.lacksHolders() {
		missing = append(missing, fmt.Sprintf("%d of %d %s", e.Running, e.ExpectedRunning, running))
		reasons = appendUncounted(reasons, "holder", e.OtherHolds, e.Holds-e.Running)
	}
	if e.lacksStandbys() {
		missing = append(missing, fmt.Sprintf("%d of %d on standby", e.Standbys, e.ExpectedStandbys))
	}
	if e.lacksStandbys() || e.Holds == 0 { // the waiters of a free lock show why it has no holder
		reasons = appendUncounted(reasons, "waiter", e.OtherWaiters, e.Queue-e.Standbys)
	}
	if e.Holds+e.Queue == 0 {
		reasons = append(reasons, "nobody holds this lock or waits for it; start the service, or check the name with lockctl locks")
	}
	fmt.Fprintf(p.out, "NOT OK: %s has %s.\n", name, strings.Join(missing, ", and "))
	for _, reason := range reasons {
		fmt.Fprintln(p.out, " ", reason)
	}
}

func appendUncounted(lines []string, kind string, listed []api.Uncounted, total int) []string {
	for _, u := range listed {
		lines = append(lines, fmt.Sprintf("the %s %s does not count: %s", kind, plain(u.Owner), transport.Printable(u.Why)))
	}
	if total > len(listed) {
		lines = append(lines, fmt.Sprintf("and %d more: see lockctl locks", total-len(listed)))
	}
	return lines
}
