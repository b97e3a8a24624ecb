package systest

import (
	"fmt"
	"math/big"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// A continuedProgram is a row of TestContinuedJobIsRightOrSaysWhy. It works without a pause until the file "end"
// exists, and adds each step's number and host to NAME.steps. Then it prints "result N VALUE". In an
// undisturbed run, VALUE is 48271 to the power of N, modulo 2147483647. Most rows have a timeout of a day.
type continuedProgram struct{ name, command string }

var continuedPrograms = []continuedProgram{
	{"sh", "timeout 1d sh chain.sh sh"},
	{"threads", "python3 chain.py threads"},
	{"asyncio", "python3 chain.py asyncio"},
	{"multiprocessing", "python3 chain.py multiprocessing"},
	{"sqlite", "python3 chain.py sqlite"},
	{"java", "java Chain"},
	{"go", "./chain"},
	{"xz", "sh chain.sh xz"},
	{"parts", "sh chain-files.sh parts"},
	{"sort", "TMPDIR=/run/ann/disk/tmp sh chain-files.sh sort"},
	{"sort-tmp", "sh chain-files.sh sort-tmp"},
	{"git", "sh chain-files.sh git"},
	{"sem", "sh chain-files.sh sem"},
}

// hardCells are the rows that each column has in a sample.
var hardCells = map[string][]string{
	"dead_ahead":    {"threads", "multiprocessing", "sqlite", "java", "parts"},
	"power_ahead":   {"xz", "sort"},
	"urgent_behind": {"asyncio", "go", "git", "sem"},
}

const month = 30 * 24 * 60 * 60 // seconds

func TestContinuedJobIsRightOrSaysWhy(t *testing.T) {
	for _, program := range []string{"python3", "javac", "xz", "git", "sem", "mkfs.ext4"} {
		testenv.NeedProgram(t, program)
	}
	t.Parallel()
	for _, event := range []string{"dead", "power", "cut", "drain", "urgent"} {
		for clock, uptimes := range map[string][]any{"ahead": {0, month}, "behind": {month, 0}} {
			column := event + "_" + clock
			rows := slices.DeleteFunc(slices.Clone(continuedPrograms), func(p continuedProgram) bool {
				return os.Getenv(jobsEnv) != "all" && !slices.Contains(hardCells[column], p.name)
			})
			if len(rows) == 0 {
				continue
			}
			t.Run(column, func(t *testing.T) {
				d := newUserHosts(t, "w1 w2", "UPTIMES="+fmt.Sprint(uptimes...))
				if d != nil {
					continueAfter(d, event, rows)
				}
			})
		}
	}
}

// continueAfter runs one column: the event moves each program from w1 to w2.
func continueAfter(d *desk, event string, rows []continuedProgram) {
	d.expect(0, "", "install -m 644 testdata/continuing/?hain*.* /run/ann")
	options := "--checkpoint ckpt --checkpoint-every 2"
	if event == "urgent" {
		options += fmt.Sprintf(" --slots cpu=%d --take cpu=1 --preemptible --min-run 0", len(rows))
	}
	for _, p := range rows {
		switch p.name {
		case "java":
			d.expect(0, "", asAnn("w1", "javac Chain.java"))
		case "go":
			must(d.t, testenv.Build("/run/ann", "./testdata/continuing/chain"))
			d.expect(0, "", "chmod 755 /run/ann/chain")
		}
	}
	makeDisk(d, event, rows)
	submit := func(host string) {
		for _, p := range rows {
			d.expect(0, "", startAsAnn(host, p.name+"."+host, "lockersh --lock "+p.name+" "+options+" -- nice env -C disk "+p.command))
		}
	}
	submit("w1")
	for _, p := range rows {
		d.eventually("w1", "tail -1 /run/ann/"+p.name+".steps")
	}
	d.expect(0, "", "touch /run/ann/begun")
	if event != "power" { // in that column, w2 needs the disk first
		submit("w2")
		for _, p := range rows {
			d.eventually(`"ticket"`, onHost("lock1", "lockctl locks --json "+p.name))
		}
	}
	for _, p := range rows {
		if p.name == "sem" {
			d.eventually("warns: checkpoints fail.*"+namesWorkers, onHost("lock1", "lockctl why sem"))
			continue
		}
		if strings.HasPrefix(p.name, "sort") { // it must have closed some temporary files
			d.eventually("(?s)sort.*sort", onHost("w1", "ls "+map[string]string{"sort": "/run/ann/disk/tmp", "sort-tmp": "/tmp/lockersh.tmp-*/tmp"}[p.name]))
			d.expect(0, "", "touch /run/ann/begun")
		}
		d.eventually(`\.ckpt\n`, newCheckpoints(p.name))
	}

	switch event {
	case "dead":
		d.expect(0, "", "ip link set w1 down; kill -KILL $(cat /run/hosts/w1/pid)")
	case "power":
		losePower(d)
		submit("w2")
	case "cut":
		d.expect(0, "", "ip link set w1 down")
		for _, p := range rows {
			d.eventually("checkpoint", "cat /run/ann/"+p.name+".w2.log")
		}
		d.expect(0, "", "ip link set w1 up") // the paused jobs end, and free their file locks
	case "drain":
		d.expect(0, "", onHost("lock1", "lockctl drain w1 --move --wait"))
	case "urgent":
		d.expect(0, "", startAsAnn("w2", "urgent", fmt.Sprintf(
			"lockersh --slots cpu=%d --take cpu=%[1]d --priority 5 'echo urgent; until [ -e calm ]; do sleep 0.1; done'", len(rows))))
		d.eventually("urgent", "cat /run/ann/urgent.log")
		d.expect(0, "", onHost("lock1", "lockctl drain w1; touch /run/ann/calm"))
	}

	for _, p := range rows {
		testwait.Within(d.t, 2*time.Minute, p.name+" to get further on w2, or to end", func() error {
			log, steps := annsFile(p.name+".w2.log"), annsFile(p.name+".steps")
			startedAnew := p.name == "sem" && lastStep(steps, "w2") > 0
			if strings.Contains(log, "\nstatus ") || startedAnew || lastStep(steps, "w2") > lastStep(steps, "w1")+1 {
				return nil
			}
			time.Sleep(100 * time.Millisecond)
			return fmt.Errorf("its log has %q", log)
		})
		checkNamespaces(d, p.name)
		if p.name == "multiprocessing" {
			d.eventually("warns: .*monotonic clock", onHost("lock1", "lockctl why "+p.name))
		}
	}
	// Each job can be saved again. A new JVM removes the files of all JVMs whose pids it does not see.
	if slices.ContainsFunc(rows, func(p continuedProgram) bool { return p.name == "java" }) {
		d.expect(0, "", asAnn("w2", "java -version"))
	}
	for range 2 { // a checkpoint may have begun already
		d.expect(0, "", "touch /run/ann/begun")
		for _, p := range rows {
			d.eventually(`\.ckpt\n|status|`+namesWorkers, newCheckpoints(p.name)+"; grep -e ^status -e workers /run/ann/"+p.name+".w2.log")
		}
	}
	d.expect(0, "", "touch /run/ann/end")
	for _, p := range rows {
		d.eventually(`(?m)^status \d+$`, "cat /run/ann/"+p.name+".w2.log")
		// A continued job goes on writing to the log that it has opened on w1.
		judgeContinued(d.t, event, p.name, annsFile(p.name+".w1.log"), annsFile(p.name+".w2.log"))
	}
}

// namesWorkers is the reason why a job with sem has no checkpoint.
const namesWorkers = `parent has ended.*"sem" \(\d+\)`

// makeDisk makes the jobs' working directory. For a loss of power, it is a disk of its own, so that the flush of
// a checkpoint's file does nothing for it.
func makeDisk(d *desk, event string, rows []continuedProgram) {
	d.expect(0, "", "install -d -o 4711 /run/ann/disk")
	if event == "power" {
		d.expect(0, "", onHost("w1", "truncate -s 1G /run/disk; mkfs.ext4 -q -E root_owner=4711:4711 /run/disk; mount -o loop /run/disk /run/ann/disk"))
	}
	links := "../?hain* ../end"
	for _, p := range rows {
		links += " ../" + p.name + ".steps"
	}
	d.expect(0, "", asAnn("w1", "cd disk; mkdir tmp; ln -s "+links+" .; sync -f ."))
}

// losePower ends w1, drops the pages that it has not written, and gives w2 what is on the disk.
func losePower(d *desk) {
	const shutdown, noLogFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH
	pid := strings.TrimSpace(d.expect(0, "", "cat /run/hosts/w1/pid"))
	disk := must1(os.Open("/proc/" + pid + "/root/run/ann/disk"))(d.t) // this prevents the unmount, which would flush
	defer disk.Close()
	d.expect(0, "", "ip link set w1 down; kill -KILL "+pid)
	d.eventually("^$", "ps -o stat= -u 4711 | grep -v Z || true")
	must(d.t, unix.IoctlSetPointerInt(int(disk.Fd()), shutdown, noLogFlush))
	d.expect(0, "", onHost("w2", "cp /run/disk /run/disk.left; mount -o loop /run/disk.left /run/ann/disk"))
}

// checkNamespaces asserts whether a job that runs on w2 has got namespaces of its own.
func checkNamespaces(d *desk, row string) {
	runners := d.expect(0, "", onHost("w2", `ps -ww -o pidns=,args= -u 4711 | awk '$2 == "lockersh-batch" && /"lock":"`+row+`"/ { print $1 }' | sort -u`))
	got, want := len(strings.Fields(runners)) == 2, row != "multiprocessing" && row != "sem"
	switch {
	case got == want:
	case want: // only a job that has failed may lack its runners
		d.eventually(`\nstatus [1-9]`, "cat /run/ann/"+row+".w2.log")
	default:
		d.t.Errorf("%s has got namespaces", row)
	}
}

// newCheckpoints returns a script that lists a job's checkpoints since the file "begun" was touched.
func newCheckpoints(lock string) string {
	return "find /run/ann/ckpt -maxdepth 1 -newer /run/ann/begun -name '" + lock + ".*.ckpt'"
}

func annsFile(name string) string {
	text, _ := os.ReadFile("/run/ann/" + name) // a missing file is like an empty one
	return string(text)
}

func lastStep(steps, host string) (last int) {
	for line := range strings.Lines(steps) {
		number, found := strings.CutSuffix(line, " "+host+"\n")
		step, _ := strconv.Atoi(number)
		if found {
			last = max(last, step)
		}
	}
	return last
}

func judgeContinued(t *testing.T, event, row, first, second string) {
	right := false
	results := regexp.MustCompile(`(?m)^result ([1-9]\d*) (\d+)$`).FindAllStringSubmatch(first+second, -1)
	if len(results) == 1 {
		rounds, _ := new(big.Int).SetString(results[0][1], 10)
		right = new(big.Int).Exp(big.NewInt(48271), rounds, big.NewInt(2147483647)).String() == results[0][2]
	}
	right = right && strings.Contains(second, "continues from its checkpoint") == (row != "sem") && strings.HasSuffix(second, "status 0\n")
	warned := regexp.MustCompile(`monotonic clock has .* multiprocessing`).MatchString(second)
	ranOn := event == "dead" || event == "power" || event == "cut" // the job has worked after its last checkpoint
	refused := func(file string) bool {
		return regexp.MustCompile(`cannot be restored .*` + file + `.*\nstatus 71\n$`).MatchString(second)
	}
	failed := func(own, ours string) bool {
		return regexp.MustCompile(own).MatchString(first) && strings.Contains(second, ours) && !strings.HasSuffix(second, "status 0\n")
	}
	switch {
	case row == "multiprocessing" && warned:
		t.Logf("%s: warned of the clock; the result is right: %v", row, right)
	case ranOn && (row == "sqlite" && refused(`chain\.db`) || row == "parts" && refused(`part\.tmp`) || row == "git" && refused("/repo/")):
		t.Logf("%s: refused, because a file has changed", row)
	case row == "git" && ranOn && failed("fatal: |error: ", "files do not go back in time"):
		t.Logf("%s: fails with its own message, because its files are ahead", row)
	case row == "sem" && right && regexp.MustCompile(namesWorkers).MatchString(first):
		t.Logf("%s: was never saved, names its workers, and is right after a fresh start", row)
	case right && !strings.Contains(second, "clock"):
		t.Logf("%s: right", row)
	default:
		t.Errorf("%s: want the result of an undisturbed run, or the cause; w1 has\n%s\nand w2 has\n%s", row, first, second)
	}
}
