package main

import (
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestWhichContainersArePartOfTheJob(t *testing.T) {
	const cli, sdk = "Docker-Client/28.2.2 (linux)", "docker-sdk-python/7.1.0"
	for _, c := range []struct {
		name, agent, requests string // "foreign" is a start by somebody else
		want                  role
	}{
		{"docker run", cli, "attach wait:removed start", attached},
		{"docker run -d", cli, "wait:next-exit start", detached},
		{"docker run -d --rm", cli, "wait:removed start", detached},
		{"docker run -d; docker wait", cli, "wait:next-exit start wait", awaited},
		{"docker start; docker attach", cli, "start attach", awaited},
		{"the SDK's run", sdk, "start wait", awaited},
		{"a wait before the start", sdk, "wait:next-exit start", awaited},
		{"an attached run with a wait", sdk, "attach wait:next-exit start", attached},
		{"a wait for an earlier run", sdk, "wait start", detached},
		{"a restart of our own", cli, "attach start restart", attached},
		{"a detached run after an attached one", cli, "attach start kill start", detached},
		{"an attached run after a detached one", cli, "start kill attach start", attached},
		{"following a service", cli, "foreign attach wait", stranger},
		{"starting a service that runs", cli, "foreign start attach", stranger},
		{"restarting a service", cli, "foreign restart wait", stranger},
	} {
		got, running, followed := stranger, false, false
		for request := range strings.FieldsSeq(c.requests) {
			verb, condition, _ := strings.Cut(request, ":")
			interest := interestOf(verb, condition, c.agent, running)
			got = got.after(interest, running, followed)
			followed = interest.follows() || followed && verb != "kill"
			running = verb == "foreign" || verb == "start" || running && verb != "kill"
		}
		if got != c.want {
			t.Errorf("%s: got role %d, want %d", c.name, got, c.want)
		}
	}
}

func TestOnlyEvidenceEndsWork(t *testing.T) {
	for name, c := range map[string]struct {
		observation
		want fate
	}{
		"it has exited":                      {observation{}, ended},
		"it was removed":                     {observation{missing: true}, ended},
		"the engine hangs":                   {observation{silent: true, process: ended}, unknown},
		"its start is under way":             {observation{mayStart: true}, alive},
		"its process outlasts the record":    {observation{missing: true, process: alive}, alive},
		"its process outlasts the exit":      {observation{process: alive}, alive},
		"the engine is removing it":          {observation{removing: true}, alive},
		"the engine fails to remove it":      {observation{removing: true, downFor: removalTime}, ended},
		"its policy may start it again":      {observation{policy: true}, alive},
		"the job has stopped it":             {observation{policy: true, stopped: true}, ended},
		"its policy has let it go":           {observation{policy: true, downFor: settleTime}, ended},
		"a forgotten exec":                   {observation{exec: true, missing: true}, unknown},
		"a forgotten exec that runs":         {observation{exec: true, missing: true, process: alive}, alive},
		"a forgotten exec without a process": {observation{exec: true, missing: true, process: ended}, ended},
		"an exec in a container that ended":  {observation{exec: true, missing: true, outlived: true}, ended},
	} {
		if got := c.fate(); got != c.want {
			t.Errorf("%s: got fate %d, want %d", name, got, c.want)
		}
	}
}

func TestTheNextStep(t *testing.T) {
	var (
		runs       = observation{running: true}
		paused     = observation{running: true, paused: true}
		always     = observation{running: true, policy: true}
		restarting = observation{running: true, policy: true, restarting: true}
		fine       = moment{now: 2 * time.Second, grace: 10 * time.Second, pause: true}
		late       = moment{now: fine.now, grace: fine.grace, pause: true, late: true}
		expired    = moment{now: fine.now, grace: fine.grace, late: true}
		ending     = course{KillAt: 11 * time.Second, Signal: syscall.SIGTERM}
	)
	for name, c := range map[string]struct {
		course
		observation
		moment
		want step
	}{
		"all is well":                     {course{}, always, fine, rest},
		"the deadline":                    {course{}, runs, late, pause},
		"the deadline of a lease":         {course{}, runs, expired, kill},
		"the deadline between two runs":   {course{}, restarting, late, holdBack},
		"the deadline for an exec":        {course{}, observation{running: true, exec: true}, late, rest},
		"contact after our pause":         {course{Paused: true}, paused, fine, unpause},
		"contact after the job's pause":   {course{}, paused, fine, rest},
		"contact after holding back":      {course{HeldBack: true}, observation{policy: true}, fine, resume},
		"a loss after holding back":       {course{HeldBack: true, KillAt: 1, Disarmed: true}, observation{policy: true}, fine, rest},
		"the end":                         {ending, runs, fine, send},
		"the client may pass a signal on": {course{KillAt: 12 * time.Second, Signal: syscall.SIGTERM}, runs, fine, rest},
		"the end of the grace":            {course{KillAt: time.Second}, runs, fine, kill},
		"the end during a pause":          {course{KillAt: time.Hour, Paused: true}, paused, fine, kill},
		"the end of a halted container":   {course{KillAt: time.Hour, Signal: syscall.SIGTERM, Halted: true}, runs, fine, kill},
		"the end with a policy":           {ending, always, fine, disarm},
		"a policy after the exit":         {ending, observation{policy: true}, fine, disarm},
		"the end between two runs":        {course{KillAt: time.Hour, Disarmed: true}, restarting, fine, stop},
		"the end with a silent engine":    {ending, observation{silent: true}, fine, rest},
	} {
		if got := c.next(c.observation, c.moment); got != c.want {
			t.Errorf("%s: got step %d, want %d", name, got, c.want)
		}
	}
}

func TestTheSignalThatBypassesTheEngine(t *testing.T) {
	var (
		fine    = moment{pause: true}
		late    = moment{pause: true, late: true}
		overdue = moment{pause: true, late: true, overdue: true}
		expired = moment{late: true}
		halted  = course{Halted: true}
		ending  = course{KillAt: time.Hour}
		lost    = course{KillAt: time.Hour, Halted: true}
	)
	for name, c := range map[string]struct {
		course
		standing
		moment
		want syscall.Signal
	}{
		"all is well":                     {course{}, standing{}, fine, 0},
		"the engine may still pause it":   {course{}, standing{}, late, 0},
		"the engine has paused it":        {course{Paused: true}, standing{still: true}, overdue, 0},
		"the engine has not answered":     {course{Paused: true}, standing{}, overdue, syscall.SIGSTOP},
		"the engine pauses it late":       {halted, standing{still: true}, overdue, syscall.SIGSTOP},
		"contact":                         {halted, standing{}, fine, syscall.SIGCONT},
		"contact after a late pause":      {course{Halted: true, Paused: true}, standing{still: true}, fine, syscall.SIGCONT},
		"the next deadline has passed":    {halted, standing{}, late, syscall.SIGSTOP},
		"the deadline of a lease":         {course{}, standing{}, expired, syscall.SIGKILL},
		"a lease and a restart policy":    {course{}, standing{policy: true}, expired, syscall.SIGSTOP},
		"an exec":                         {course{}, standing{exec: true}, expired, 0},
		"the end before the deadline":     {ending, standing{}, fine, 0},
		"the deadline during the grace":   {ending, standing{}, late, syscall.SIGKILL},
		"the end of a paused container":   {ending, standing{still: true}, overdue, syscall.SIGKILL},
		"the end and contact":             {lost, standing{}, fine, syscall.SIGKILL},
		"the end, contact, and a restart": {lost, standing{policy: true}, fine, syscall.SIGSTOP},
	} {
		if got := c.bypass(c.standing, c.moment); got != c.want {
			t.Errorf("%s: got signal %d, want %d", name, got, c.want)
		}
	}
}

func TestOnlyTwoEqualSweepsConfirmAStop(t *testing.T) {
	stopped := catch{[]int{7, 8}, true}
	for name, c := range map[string]struct {
		previous, latest catch
		want             bool
	}{
		"all have stayed stopped": {stopped, stopped, true},
		"the first sweep":         {catch{}, stopped, false},
		"one ran, and could fork": {catch{stopped.pids, false}, stopped, false},
		"one runs again":          {stopped, catch{stopped.pids, false}, false},
		"a new process":           {stopped, catch{[]int{7, 8, 9}, true}, false},
		"no process is in sight":  {catch{nil, true}, catch{nil, true}, false},
	} {
		if got := c.latest.confirms(c.previous); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

func TestWhichCgroupsBelongToAContainer(t *testing.T) {
	id := strings.Repeat("0a", 32)
	for cgroups, want := range map[string]string{
		"0::/docker/ID\n": "ID",
		"2:cpu:/docker/ID\n1:pids:/docker/ID\n0::/\n":      "ID",
		"0::/../system.slice/docker-ID.scope/init.scope\n": "ID",
		"0::/user.slice/libpod-ID.scope/container\n":       "ID",
		"0::/db.service/libpod-payload-ID\n":               "ID",
		"0::/user.slice/libpod-conmon-ID.scope\n":          "",
		"0::/system.slice/ID.service\n":                    "",
		"0::/docker/db\n":                                  "",
	} {
		got := strings.Join(containersIn(strings.ReplaceAll(cgroups, "ID", id)), " ")
		if got != strings.ReplaceAll(want, "ID", id) {
			t.Errorf("%q: got %q", cgroups, got)
		}
	}
}

func TestAContainerGetsItsStopSignalOnce(t *testing.T) {
	for _, c := range []struct {
		sig              syscall.Signal
		stop, sent, want string
	}{
		{syscall.SIGTERM, "", "", "SIGTERM"},
		{syscall.SIGTERM, "", "15", ""},
		{syscall.SIGTERM, "", "INT", ""},
		{syscall.SIGTERM, "", "HUP", "SIGTERM"},
		{syscall.SIGTERM, "SIGQUIT", "TERM", "SIGQUIT"},
		{syscall.SIGTERM, "3", "quit", ""},
		{syscall.SIGTERM, "SIGRTMIN+3", "", "SIGRTMIN+3"},
		{syscall.SIGINT, "SIGQUIT", "", "SIGINT"},
	} {
		if got := firstSignal(c.sig, c.stop, c.sent); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
