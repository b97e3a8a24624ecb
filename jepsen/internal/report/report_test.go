package report

import (
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/check"
	"github.com/lockerd/lockerd/jepsen/internal/history"
	"github.com/lockerd/lockerd/jepsen/internal/run"
)

// Each stored history of up to 64 KiB gets a report, and the page shows that the run failed.
func TestStoredHistoriesHaveReports(t *testing.T) {
	dirs, err := filepath.Glob("../../testdata/regressions/*")
	if err != nil || len(dirs) == 0 {
		t.Fatalf("found no stored histories: %v", err)
	}
	for _, dir := range dirs {
		if info, err := os.Stat(filepath.Join(dir, "history.jsonl")); err != nil || info.Size() > 64<<10 {
			continue // large histories would only take more time
		}
		t.Run(filepath.Base(dir), func(t *testing.T) {
			in, err := run.Load(dir)
			if err != nil {
				t.Fatal(err)
			}
			c, err := run.LoadConfig(dir)
			if err != nil {
				t.Fatal(err)
			}
			results := check.All(in)
			out := t.TempDir()
			if err := Write(out, c, run.Summarize(in), in, results); err != nil {
				t.Fatal(err)
			}
			for _, name := range []string{latencyFile, rateFile, timelineFile, leaderFile} {
				checkXML(t, filepath.Join(out, name))
			}
			b, err := os.ReadFile(filepath.Join(out, Index))
			if err != nil || !strings.Contains(string(b), `<h1 class="fail">fail</h1>`) {
				t.Errorf("the page does not show the verdict fail: %v", err)
			}
			if _, err := os.Stat(filepath.Join(out, porcupineFile)); failedModel(results) && err != nil {
				t.Errorf("the porcupine picture is missing: %v", err)
			}
		})
	}
}

// The report has a picture with the offset and rate of each adjustable clock.
func TestClocksAreDrawn(t *testing.T) {
	out := t.TempDir()
	samples := []run.ClockSample{
		{Time: time.Second, Node: "n1", Rate: 1},
		{Time: 2 * time.Second, Node: "n1", Offset: time.Hour, Rate: 4},
		{Time: 2 * time.Second, Node: "n2", Offset: -time.Hour, Rate: 0.25},
	}
	if err := history.WriteLines(filepath.Join(out, "clocks.jsonl"), samples); err != nil {
		t.Fatal(err)
	}
	in := check.Input{Ops: []history.Op{{Process: history.Nemesis, Type: history.Info, F: "leader", Value: "n1 2"}, {Index: 1, Time: 3 * time.Second, Process: history.Nemesis, Type: history.Info, F: "leader"}}}
	if err := Write(out, run.Config{}, run.Summarize(in), in, nil); err != nil {
		t.Fatal(err)
	}
	checkXML(t, filepath.Join(out, clockFile))
	b, err := os.ReadFile(filepath.Join(out, Index))
	if err != nil || !strings.Contains(string(b), clockFile) || !strings.Contains(string(b), leaderFile) {
		t.Errorf("the page lacks the picture of the clocks or of the leaders: %v", err)
	}
	b, err = os.ReadFile(filepath.Join(out, clockFile))
	if n := strings.Count(string(b), "<polyline"); err != nil || n != 4 {
		t.Fatalf("got %d lines in the clock picture, and error %v, want 4 lines: two for each server", n, err)
	}
	// A clock that is ahead is drawn above one that is behind.
	var x, start, ahead, behind float64
	lines := regexp.MustCompile(`points="([^"]*)"`).FindAllStringSubmatch(string(b), -1)
	if _, err := fmt.Sscanf(lines[0][1], "%f,%f %f,%f", &x, &start, &x, &ahead); err != nil {
		t.Fatal(err)
	}
	if _, err := fmt.Sscanf(lines[2][1], "%f,%f", &x, &behind); err != nil {
		t.Fatal(err)
	}
	if ahead >= start || behind <= start {
		t.Errorf("y positions: an hour ahead %v, no offset %v, an hour behind %v; want them in rising order", ahead, start, behind)
	}
}

// pictures writes the report of a run with ten clients and three servers, of which only n2 and n3
// lead. It returns the content of each picture.
func pictures(t *testing.T) map[string]string {
	t.Helper()
	out := t.TempDir()
	samples := []run.ClockSample{{Node: "n1", Rate: 1}, {Node: "n3", Rate: 1}, {Node: "n2", Rate: 1}}
	if err := history.WriteLines(filepath.Join(out, "clocks.jsonl"), samples); err != nil {
		t.Fatal(err)
	}
	var in check.Input
	add := func(op history.Op) {
		op.Index, op.Time = len(in.Ops), time.Duration(len(in.Ops))*time.Second
		in.Ops = append(in.Ops, op)
	}
	add(history.Op{Process: history.Nemesis, Type: history.Info, F: "leader", Value: "n3 2"})
	add(history.Op{Process: history.Nemesis, Type: history.Info, F: "leader", Value: "n2 3"})
	for client := range 10 {
		add(history.Op{Process: client, Type: history.Invoke, F: history.Read, Locks: []string{"l"}})
		add(history.Op{Process: client, Type: history.OK, F: history.Read, Locks: []string{"l"}})
	}
	if err := Write(out, run.Config{}, run.Summarize(in), in, nil); err != nil {
		t.Fatal(err)
	}
	all := map[string]string{}
	for _, name := range []string{latencyFile, rateFile, timelineFile, leaderFile, clockFile} {
		b, err := os.ReadFile(filepath.Join(out, name))
		if err != nil {
			t.Fatal(err)
		}
		all[name] = string(b)
	}
	return all
}

func TestOneRunAlwaysGivesTheSamePictures(t *testing.T) {
	want := pictures(t)
	for range 20 {
		for name, got := range pictures(t) {
			if first, ok := want[name]; ok && got != first {
				t.Errorf("%s differs between two reports of one run", name)
				delete(want, name)
			}
		}
	}
}

func TestServerHasOneColourInAllPictures(t *testing.T) {
	all := pictures(t)
	for _, name := range []string{"n2", "n3"} {
		led := regexp.MustCompile(`fill="(#\w+)"[^>]*><title>` + name + ` led`).FindStringSubmatch(all[leaderFile])
		clock := regexp.MustCompile(`stroke="(#\w+)"[^>]*><title>` + name + `<`).FindStringSubmatch(all[clockFile])
		if led == nil || clock == nil {
			t.Fatalf("%s is missing in a picture", name)
		}
		if led[1] != clock[1] {
			t.Errorf("%s is %s as a leader, but its clock is %s", name, led[1], clock[1])
		}
	}
}

// checkXML checks that a file is well-formed XML.
func checkXML(t *testing.T, path string) {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	d := xml.NewDecoder(f)
	for {
		if _, err := d.Token(); errors.Is(err, io.EOF) {
			return
		} else if err != nil {
			t.Fatalf("%s: %v", path, err)
		}
	}
}
