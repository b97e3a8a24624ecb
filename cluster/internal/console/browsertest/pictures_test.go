package browsertest

import (
	"bytes"
	"cmp"
	"context"
	"flag"
	"fmt"
	"image"
	"image/color"
	"image/draw"
	"image/png"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/console"
	"github.com/lockerd/lockerd/cluster/internal/console/consoletest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

var pictures = flag.String("pictures", "", "write the pictures for the docs into this `directory`")

// takePictures shows an invented farm to an administrator.
func takePictures(t *testing.T, browser context.Context) {
	n := consoletest.New(t)
	c := console.New(n, n.Access, func(*http.Request) (access.Caller, error) { return access.Caller{Role: keys.Admin, User: "ann"}, nil })
	var counts api.TableCounts
	for i := range 60 {
		busy := 1.2 + math.Sin(float64(i)/7) + float64(i*37%11)/20
		counts.Fence += uint64(300 * busy)
		counts.Ticket += uint64(12 * busy * busy)
		counts.Waits = int(3 * busy)
		sample := counts
		c.Sample(time.Now().Add(time.Duration(i-59)*time.Minute), api.Status{LeaderID: "1", Counts: &sample})
	}
	m := http.NewServeMux()
	c.Register(m)
	s := httptest.NewServer(m)
	defer s.Close()
	defer s.Config.Close()
	c.Attach(s.Config)
	b := &tab{Node: n, t: t, ctx: browser, url: s.URL}
	b.until("the recorder runs", n.Events.Watched)
	n.Backdate(25*time.Hour + 48*time.Minute)
	inventDay(n)
	inventJobs(n)
	inventFarm(n)

	b.picture("console.png", "/", "light", 1000, 1170)
	b.picture("console-jobs.png", "/console/jobs", "light", 1200, 540)
	b.picture("console-phone.png", "/", "dark", 375, 655)
	b.picture("console-lock.png", "/console/lock?name=gpu", "dark", 1000, 860)
	b.picture("console-graph.png", "/console/graph", "light", 1000, 400)
	inventLab(n)
	b.picture("console-pools.png", "/console/pools", "light", 1100, 924)
}

func inventLab(n *consoletest.Node) {
	n.With(func(f *consoletest.Facts) { f.Status.Problems = nil })
	n.Apply(schema.SetSlots{Lock: "matlab", Count: 4})
	n.Apply(schema.SetSlots{Lock: "gpu", Count: 8, Fair: true, MaxHold: 12 * 3_600_000, By: "ann@lock1"})
	n.Reserve("dan", "gpu", 1, "demo", 3*time.Hour)
	n.Reserve("carol", "board3", 0, "flashing", 30*time.Hour)
	// Bob's later jobs are deferred, and the job of ci passes them.
	for i, job := range []struct {
		user  string
		slots uint32
	}{{"alice", 1}, {"bob", 4}, {"bob", 2}, {"bob", 2}, {"bob", 2}, {"ci", 2}} {
		host := fmt.Sprint("farm", i+1)
		n.Apply(schema.Acquire{
			Owner: fmt.Sprint(host, "_", 5100+i, "_", job.user), Locks: []string{"gpu"}, Block: true, Limit: 5_400_000,
			Process: schema.Process{Host: host, PID: int32(5100 + i)},
			Extras:  schema.Extras{Command: "train", Terms: &schema.Terms{Take: job.slots}},
		})
		n.Advance(13 * time.Second)
	}
}

// inventDay runs jobs on a pool for 24 hours.
func inventDay(n *consoletest.Node) {
	n.Apply(schema.SetSlots{Lock: "gpu", Count: 8, By: "ann@lock1"})
	random := rand.New(rand.NewPCG(1, 6))
	users := []string{"alice", "bob", "carol", "ci"}
	for minute := range 24 * 60 {
		if busy := 1.1 - math.Cos(float64(minute)/200); random.Float64() < busy/15 && minute < 23*60 {
			host := fmt.Sprint("farm", 1+random.IntN(6))
			n.Apply(schema.Acquire{
				Owner: fmt.Sprint(host, "_", 1000+minute, "_", users[random.IntN(4)]), Locks: []string{"gpu"}, Block: true, Process: schema.Process{Host: host, PID: int32(1000 + minute)},
				Extras: schema.Extras{Record: true, Command: "python3 train.py", Terms: &schema.Terms{Take: 1 + random.Uint32N(5)/2}},
			})
		}
		n.Advance(time.Minute)
		table, _ := n.Table(context.Background(), true)
		for _, h := range table.Holds {
			if random.IntN(30) == 0 {
				n.Apply(schema.Release{Fence: h.Fence, Exit: schema.Exited(uint8(random.IntN(12) / 11))})
			}
		}
	}
}

// inventJobs runs jobs for an hour. One fails, and one moves to another host.
func inventJobs(n *consoletest.Node) {
	request := func(host, user, lock string) schema.Acquire {
		return schema.Acquire{
			Owner: host + "_3012_" + user, Locks: []string{lock}, Block: true, Process: schema.Process{Host: host, PID: 3012},
			Extras: schema.Extras{Record: true, Command: lock},
		}
	}
	render := request("farm5", "dan", "render")
	render.Failover = 300_000
	n.Apply(render)
	n.Apply(request("farm6", "dan", "render"))
	for i := range 12 {
		host := fmt.Sprint("farm", 1+i%3)
		backup, report := n.Apply(request(host, "ci", "backup")).Fence, n.Apply(request(host, "bob", "report")).Fence
		n.Advance(5 * time.Minute)
		n.Apply(schema.Release{Fence: backup, Exit: schema.Exited(0)})
		n.Apply(schema.Release{Fence: report, Exit: schema.Exited(uint8(i / 11 * 3))})
	}
}

func inventFarm(n *consoletest.Node) {
	n.Take("farm2_977_ci", "farm2", 977, "nightly-build")
	n.Advance(time.Minute)
	n.Take("farm7_4711_alice", "farm7", 4711, "nightly-build")
	n.Advance(9 * time.Minute)
	n.Apply(schema.Break{Locks: []string{"nightly-build"}, By: "ann@lock1"})
	n.Advance(4 * time.Minute)
	n.Take("farm3_812_bob", "farm3", 812, "nightly-build")
	n.Take("db1_2301_carol", "db1", 2301, "db/orders")
	n.Take("db2_1188_dan", "db2", 1188, "db/stock")
	n.Advance(31 * time.Minute)
	n.Take("farm4_90_ci", "farm4", 90, "nightly-build")
	n.Take("db1_2301_carol", "db1", 2301, "db/stock")
	n.Apply(schema.Pause{Scope: schema.ScopeHost, Name: "farm9", By: "ann@lock1", Reason: "new disk"})
	n.Advance(47 * time.Second)
	n.Take("db2_1188_dan", "db2", 1188, "db/orders")
	n.Advance(140 * time.Second)
	left := uint64(42_000)
	n.With(func(f *consoletest.Facts) {
		f.Status.Started = time.Now().Add(-77 * time.Hour)
		f.Status.Problems = []api.Problem{{Severity: api.Warning, Text: "server lock3 is not reachable", Do: "start it; if it is lost for good, run lockctl remove lock3"}}
		f.Status.Servers = []api.ServerStatus{
			{Name: "lock1", ID: "1", Addr: "192.0.2.1:1753", Voter: true, Leader: true, Reachable: true},
			{Name: "lock2", ID: "2", Addr: "192.0.2.2:1753", Voter: true, Reachable: true},
			{Name: "lock3", ID: "3", Addr: "192.0.2.3:1753", Voter: true},
		}
		f.Members = []api.Member{{ID: "1", Host: "lock1.example.com", Version: "1.0.0"}, {ID: "2", Host: "lock2.example.com", Version: "1.0.0"}}
		f.Orders = []api.OrderInfo{{
			ID: 12, Action: "fsfreeze", By: "root@db3", State: api.OrderFrozen, LeftMS: &left, Attached: true,
			Nodes: []api.OrderNode{{Node: "db3", Text: "/srv/postgres"}},
		}}
		f.Commands = map[int32]string{4711: "make -j16 nightly", 812: "make nightly", 2301: "migrate --to 42", 1188: "restock --all"}
	})
}

func (b *tab) picture(name, path, theme string, width, height int64) {
	media := emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: theme}}}
	if _, err := chromedp.Call(b.ctx, emulation.SetEmulatedMedia, media); err != nil {
		b.t.Fatal(err)
	}
	b.do(chromedp.EmulateViewport(width, height))
	b.open(path)
	b.await("Signed in")
	eval[bool](b, `showSession = () => {}, document.getElementById("session").textContent = "Sign out", true`) // the tab has no token
	full, err := png.Decode(bytes.NewReader(run(b, chromedp.CaptureScreenshot())))
	if err != nil {
		b.t.Fatal(err)
	}
	var out bytes.Buffer
	if err := (&png.Encoder{CompressionLevel: png.BestCompression}).Encode(&out, withPalette(full)); err != nil {
		b.t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(*pictures, name), out.Bytes(), 0o644); err != nil {
		b.t.Fatal(err)
	}
}

// withPalette keeps the 256 most frequent colours, which makes the file much smaller.
func withPalette(full image.Image) image.Image {
	area, count := full.Bounds(), make(map[color.Color]int)
	for y := range area.Dy() {
		for x := range area.Dx() {
			count[full.At(x, y)]++
		}
	}
	colors := slices.SortedFunc(maps.Keys(count), func(a, b color.Color) int { return cmp.Compare(count[b], count[a]) })
	small := image.NewPaletted(area, colors[:min(256, len(colors))])
	draw.Draw(small, area, full, image.Point{}, draw.Src)
	return small
}
