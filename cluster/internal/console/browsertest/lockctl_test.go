package browsertest

import (
	"bufio"
	"errors"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/chromedp/chromedp"

	"github.com/lockerd/lockerd/cluster/internal/console/consoletest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// lockctl is the real program, connected to the node of a tab.
type lockctl struct {
	b         *tab
	dir, addr string
}

func (b *tab) lockctl() lockctl {
	s := b.Server()
	port := s.Config.Handler
	s.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if b.down.Load() {
			panic(http.ErrAbortHandler)
		}
		port.ServeHTTP(w, r)
	})
	s.Start()
	c := lockctl{b, b.t.TempDir(), s.Listener.Addr().String()}
	build(b.t, c.dir, "lockctl")
	return c
}

func (c lockctl) command(args ...string) *exec.Cmd {
	cmd := exec.CommandContext(c.b.t.Context(), filepath.Join(c.dir, "lockctl"), append([]string{"--addr", c.addr}, args...)...)
	cmd.Env = []string{testenv.NoConfig, "HOME=" + c.dir, "LOCKERD_ADMIN=" + c.dir + "/none"} // never the host's admin socket
	cmd.Stderr = c.b.t.Output()
	return cmd
}

func (c lockctl) output(args ...string) string {
	out, err := c.command(args...).Output()
	if err != nil {
		c.b.t.Fatalf("lockctl %v: %v", args, err)
	}
	return string(out)
}

// console starts lockctl console, and returns its address.
func (c lockctl) console() string {
	cmd := c.command("console", "--no-browser")
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		c.b.t.Fatal(err)
	}
	c.b.t.Cleanup(func() { _ = cmd.Wait() }) // the end of the test's context kills it
	address, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		c.b.t.Fatalf("lockctl console prints no address: %v", err)
	}
	return strings.TrimSuffix(address, "/\n")
}

func (b *tab) takeSlots(owner string, n uint32) {
	b.Apply(schema.Acquire{Owner: owner, Locks: []string{"gpu"}, Block: true, Extras: schema.Extras{Terms: &schema.Terms{Take: n}}})
}

func (b *tab) texts(selector string) []string {
	b.t.Helper()
	return eval[[]string](b, fmt.Sprintf("[...document.querySelectorAll(%q)].map((e) => e.innerText)", selector))
}

func fullPoolAgreesWithLockctl(b *tab) {
	b.Apply(schema.SetSlots{Lock: "gpu", Count: 4, PerUser: 2})
	b.takeSlots("h_1_ann", 2)
	b.takeSlots("h_2_bob", 2)
	b.takeSlots("h_3_ann", 1)
	b.takeSlots("h_4_cyd", 2)
	b.takeSlots("h_5_bob", 1)
	ctl := b.lockctl()
	why, slots := ctl.output("why", "gpu"), ctl.output("slots", "gpu")
	sentences := func(text string) []string {
		return slices.DeleteFunc(strings.Split(text, "\n"), func(line string) bool { return !strings.Contains(line, "per user,") || strings.HasPrefix(line, "gpu ") })
	}
	var queue []string // the owner of each waiter, and its note
	_, table, _ := strings.Cut(why, "WAITED\n")
	for row := range strings.Lines(table) {
		cells := strings.Fields(row)
		queue = append(queue, fmt.Sprint(cells[1], " ", strings.Contains(row, "at the cap")))
	}
	if len(sentences(why)) != 2 || !slices.Equal(queue, []string{"h_3_ann true", "h_4_cyd false", "h_5_bob true"}) {
		b.t.Fatalf("ann and bob are at the cap, but lockctl why says:\n%s", why)
	}
	if !slices.Equal(sentences(slots), sentences(why)) {
		b.t.Errorf("lockctl slots says:\n%s\nbut lockctl why says:\n%s", slots, why)
	}
	for path, rows := range map[string]string{"/console/pools": ".waiting li", "/console/lock?name=gpu": "section:nth-of-type(3) tbody tr"} {
		b.open(path)
		got := eval[[]string](b, fmt.Sprintf(`[...document.querySelectorAll(%q)].map((e) => e.querySelector("b").title + " " + e.innerText.includes("at the cap"))`, rows))
		said := sentences(strings.Join(b.texts("main p"), "\n"))
		if !slices.Equal(got, queue) || !slices.Equal(said, sentences(why)) {
			b.t.Errorf("%s has the queue %q and says %q, but lockctl why says:\n%s", path, got, said, why)
		}
	}
}

func loneWaiterHearsOfNoRoom(b *tab) {
	ctl := b.lockctl()
	check := func(want bool) {
		b.open("/console/pools")
		for text, bob := range map[string]string{b.texts("main")[0]: "bob", ctl.output("why", "gpu"): "h_2_bob", ctl.output("slots", "gpu"): "h_2_bob"} {
			if !strings.Contains(text, "1 idle slot is kept for "+bob) || strings.Contains(text, "later jobs") != want {
				b.t.Errorf("bob has a later job: %v, but he is told:\n%s", want, text)
			}
		}
	}
	b.Apply(schema.SetSlots{Lock: "gpu", Count: 3, PerUser: 2})
	b.takeSlots("h_1_ann", 2)
	b.takeSlots("h_2_bob", 2)
	check(false)
	b.takeSlots("h_3_bob", 1)
	check(true)
}

func reloadedPageRecovers(b *tab) {
	b.Take("alice", "farm1", 1, "nightly")
	recovers := func(fail func(bool)) {
		b.open("/console/lock?name=nightly")
		b.await("alice")
		fail(true)
		b.do(chromedp.Reload())
		b.awaitAcrossLoads("retries by itself")
		fail(false)
		b.awaitAcrossLoads("alice")
	}
	recovers(func(fails bool) {
		b.With(func(f *consoletest.Facts) {
			f.Failure = map[bool]error{true: errors.New("the node is stopping")}[fails]
		})
	})
	testenv.Need(b.t, testenv.SocketDiag)
	b.url = b.lockctl().console()
	recovers(b.down.Store)
}
