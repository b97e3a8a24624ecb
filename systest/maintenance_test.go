package systest

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

// These tests type the examples of the guides for maintenance on the hosts that their prompts name.

const (
	batchPage      = "../docs/guides/batch.md"
	hostsPage      = "../docs/guides/hosts.md"
	upgradesPage   = "../docs/guides/upgrades.md"
	operationsPage = "../docs/guides/operations.md"
	backupsPage    = "../docs/guides/backups.md"
)

// A prompted example follows "HOST# " for root, or "HOST$ " for the user of newUserHosts. In its output,
// a line of only "..." stands for any number of lines.
type prompted struct {
	example
	host   string
	asRoot bool
}

// promptedBelow returns the examples in a section of a page.
func promptedBelow(t *testing.T, page, heading string) (list []prompted) {
	t.Helper()
	_, text, _ := strings.Cut(string(must1(os.ReadFile(page))(t)), "\n## "+heading+"\n")
	text, _, _ = strings.Cut(text, "\n## ")
	prompts := regexp.MustCompile(`(?m)^    (\w+)([#$]) (.*)\n`)
	outputs := prompts.Split(text, -1)[1:]
	for i, m := range prompts.FindAllStringSubmatch(text, -1) {
		output := outputPattern(regexp.MustCompile(`^(\n?    .*\n)*`).FindString(outputs[i]))
		output = regexp.MustCompile(`(?m)^\.\*\n`).ReplaceAllString(output, `(?:.*\n)*`)
		list = append(list, prompted{example{m[3], "^" + output + "$"}, m[1], m[2] == "#"})
	}
	if len(list) == 0 {
		t.Fatalf("%s has no examples below %q", page, heading)
	}
	return list
}

// onlyLooks matches the commands that a reader repeats until they show the expected state.
var onlyLooks = regexp.MustCompile(`^(ssh \w+ )?(lockctl (status|locks)|tail|grep) `)

// typeIn runs examples, each of which must succeed and print what the page shows.
func (d *desk) typeIn(list ...prompted) {
	d.t.Helper()
	for _, e := range list {
		script := asAnn(e.host, e.command)
		if e.asRoot {
			script = onHost(e.host, e.command)
		}
		if onlyLooks.MatchString(e.command) {
			d.shell().until(testwait.Pace{Limit: time.Minute, Every: 100 * time.Millisecond}, script, e.output)
		} else {
			d.expect(0, e.output, script)
		}
	}
}

// typeOn is like typeIn, on another host than the prompts name.
func (d *desk) typeOn(host string, list ...prompted) {
	d.t.Helper()
	for _, e := range list {
		e.host = host
		d.typeIn(e)
	}
}

// newLongJob returns hosts with the program long-job, which counts and has a file open.
func newLongJob(t *testing.T) *desk {
	d := newUserHosts(t, "w1 w2")
	if d != nil {
		d.expect(0, "", asAnn("w1", `mkdir data; touch data/input
			printf '#!/bin/sh\nexec 3<data/input\nwhile :; do echo "step $((n += 1)) on $(uname -n)"; sleep 0.1; done\n' >long-job; chmod 755 long-job`))
	}
	return d
}

// expectAllSteps waits until long-job works on a host. Its log must then have each step once.
func (d *desk) expectAllSteps(host string) {
	d.t.Helper()
	d.eventually(`(?s)continues from its checkpoint.*\nstep \d+ on `+host+`\n$`, "cat /run/ann/sim.log")
	log := annsFile("sim.log")
	for i, m := range regexp.MustCompile(`(?m)^step (\d+) `).FindAllStringSubmatch(log, -1) {
		if m[1] != fmt.Sprint(i+1) {
			d.t.Fatalf("the job has lost or repeated step %d:\n%s", i+1, log)
		}
	}
}

func TestGuideMovesAJobAndRecoversFromAFailedMove(t *testing.T) {
	d := newLongJob(t)
	if d == nil {
		return
	}
	move := promptedBelow(t, batchPage, "Move a job to another host")
	d.expect(0, "", onHost("w2", "mount -t tmpfs none /run/ann/data"))
	d.typeIn(move[:len(move)-1]...)
	d.typeIn(promptedBelow(t, batchPage, "Recover from a failed move")...)
	d.expectAllSteps("w1")

	d.expect(0, "", onHost("w2", "umount /run/ann/data"))
	d.typeIn(slices.DeleteFunc(slices.Clone(move[:len(move)-1]), func(e prompted) bool { return e.host != "w2" })...)
	d.typeIn(promptedBelow(t, batchPage, "Cancel the job")...)
	d.eventually("^$", "ps -o stat=,args= -u 4711 | grep -v ^Z; ls /run/ann/ckpt")

	d.expect(0, "", "rm /run/ann/sim.log")
	last := len(move) - 2 // the signal, and the look at the log
	d.typeIn(move[:last]...)
	d.expect(0, "", "chmod 500 /run/ann/ckpt") // so that the first save fails
	d.typeIn(move[last])
	d.eventually(`(?is)permission denied.*\nstep \d+ on w1\n`, "cat /run/ann/sim.log")
	d.expect(0, "", "chmod 700 /run/ann/ckpt")
	d.typeIn(move[last:]...)
	d.expectAllSteps("w2")
}

func TestGuideDrainsAHostAndMovesItsLongJob(t *testing.T) {
	d := newLongJob(t)
	if d == nil {
		return
	}
	d.typeIn(promptedBelow(t, batchPage, "Move a job to another host")[:3]...)
	d.expect(0, "", startAsAnn("w1", "report", `lockersh --lock report -- sh -c 'until grep -q "on w2" sim.log; do sleep 0.1; done'`))
	drain := promptedBelow(t, hostsPage, "Drain a host")
	d.typeIn(drain[0]) // it lists the two jobs
	d.typeIn(promptedBelow(t, batchPage, "Move all jobs of a host")...)
	d.typeIn(drain[1:]...)
	d.expectAllSteps("w2")
	d.expect(0, "^status 0\n$", "cat /run/ann/report.log")
	d.expect(0, "", asAnn("w1", "lockersh --lock report --try true"))
}

// startSite starts the servers lock1 to lock3 and the agent w1, and a job on w1. It returns a check that this job still has its lock.
func (d *desk) startSite() (jobRuns func()) {
	d.t.Helper()
	d.expect(0, "", onHost("desk", `lockctl init lock1 lock2 lock3
		for host in lock1 lock2 lock3; do scp -r lockerd-cluster/server $host:; ssh $host 'sh server/install; rm -r server; systemctl enable --now lockerd'; done
		scp -r lockerd-cluster/agent w1:; ssh w1 'sh agent/install; systemctl enable --now lockerd'`))
	d.eventually(serves, onHost("w1", "lockctl status --addr localhost"))
	job := d.shell().start(onHost("w1", "lockersh --lock kept -- sh -c 'echo $LOCKER_FENCE; exec sleep 600'"))
	job.shows(`^\d+\n`)
	fence, _, _ := strings.Cut(job.output(), "\n")
	return func() {
		d.t.Helper()
		d.eventually(`\nkept +w1_\S+ +`+fence+` +exclusive `, onHost("lock1", "lockctl locks kept"))
		if strings.Contains(job.output(), "lost") {
			d.t.Fatalf("the job has lost its lock:\n%s", job.output())
		}
	}
}

func TestGuideUpgradesTheLastReleaseAndRollsItBack(t *testing.T) {
	old := programsOf(t, lastRelease)
	d := newHosts(t, "lock1 lock2 lock3 w1 desk")
	if d == nil {
		return
	}
	// tar also reads an archive that is not compressed, which saves time.
	d.env = append(d.env, "OLD="+old)
	d.expect(0, "", `cd /run/hosts
		tar -cf lockerd-OLD-linux-amd64.tar.gz -C "$OLD" --transform 's,^,lockerd/bin/,' lockerd
		tar -cf lockerd-NEW-linux-amd64.tar.gz -C "$PROGRAMS" --transform 's,^,lockerd/bin/,' lockerd
		sha256sum lockerd-NEW-* >SHA256SUMS`)
	nodes := []string{"w1", "lock3", "lock2", "lock1"}
	for _, host := range nodes {
		d.expect(0, "", onHost(host, `ln /run/hosts/lockerd-* /run/hosts/SHA256SUMS .; mount -t tmpfs -o mode=755 none /usr/local
			tar -C /usr/local --strip-components=1 -xf lockerd-OLD-*; chmod -R a+rX /usr/local`))
	}
	d.env = append(d.env, "PATH=/usr/local/bin:/run/bin:"+os.Getenv("PATH"))
	jobRuns := d.startSite()

	steps := promptedBelow(t, upgradesPage, "Upgrade the nodes")
	onNode := slices.DeleteFunc(slices.Clone(steps), func(e prompted) bool { return e.host != "w1" })
	last := len(steps) - 1
	d.typeIn(steps[:last]...)
	d.typeOn("lock3", onNode...)
	d.typeOn("lock3", promptedBelow(t, upgradesPage, "Roll back an upgrade")...)
	d.expect(0, "", onHost("lock3", "cmp /proc/$(cat ../lockerd.pid)/exe "+old+"/lockerd"))
	for _, host := range nodes[1:] {
		d.typeOn(host, onNode...)
	}
	d.typeIn(steps[last])
	jobRuns()
}

func TestGuidesMaintainReplaceAndRestoreServers(t *testing.T) {
	d := newHosts(t, "lock1 lock2 lock3 lock4 w1 desk")
	if d == nil {
		return
	}
	jobRuns := d.startSite()
	d.typeIn(promptedBelow(t, hostsPage, "Drain a server")...)
	for _, task := range []string{"Restart a server", "Add a server", "Remove a server", "Replace a server"} {
		d.typeIn(promptedBelow(t, operationsPage, task)...)
	}
	d.expect(0, "", onHost("desk", "sh lockerd-cluster/client/install"))
	d.typeIn(promptedBelow(t, "../docs/guides/permissions.md", "Tokens")...)
	d.expect(1, "revoked", onHost("desk", "lockctl --token-file ann.token pause token-test"))
	for _, task := range []string{"A person joins", "A CI runner", "A laptop is lost", "A person leaves"} {
		d.typeIn(promptedBelow(t, "../docs/guides/access.md", task)...)
	}
	d.expect(0, "", onHost("desk", "LOCKERD_CLIENT_CONFIG=ci-web.toml lockersh --lock hello true"))
	d.expect(69, "revoked", onHost("desk", "LOCKERD_CLIENT_CONFIG=ann.toml lockersh --lock hello true"))
	jobRuns()

	d.typeIn(promptedBelow(t, backupsPage, "Save a backup")...)
	restore := promptedBelow(t, backupsPage, "Restore a backup")
	for _, host := range []string{"lock2", "lock3"} {
		d.typeOn(host, restore[:2]...)
	}
	d.typeIn(restore...)
	d.expect(0, "^3\n$", onHost("lock1", "lockctl status | grep -cE '^lock.* (leader|voter) '"))
	jobRuns()
}
